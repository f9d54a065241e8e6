//! Translates Docker's calls into steps of a container's life. The agent decides and stores each of them: see
//! [`overlay_core::containers::life`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use overlay_api::model::{IFNAME_PREFIX_LABEL, ImageLabels, NetworkId, by_family};
use overlay_api::text::Hinted;
use overlay_api::{
    ContainerAdmit, ContainerJoin, ContainerOffer, ContainerSpec, ContainerStep, DockerStatus, EndpointLocal,
    EndpointRow,
};
use overlay_core::containers::{docker_ports, life};
use overlayd_kernel::netns;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::api::{Agent, Dockerd, is_transient};
use super::calls::{CreateEndpoint, Join, OfConnection, RequestAddress};
use super::containers::{self, Container};
use super::follower::Follower;
use super::hosts::HostsFile;
use super::removal::Removals;
use super::{processes, restarts};

/// How long a container that stops waits for the agent, and one that joins for a Docker that may be starting itself.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The same for `CreateEndpoint`. All other containers of the network wait meanwhile.
const LOCKED_TIMEOUT: Duration = Duration::from_millis(200);

pub(crate) struct Driver {
    pub(crate) agent: Agent,
    pub(crate) dockerd: Dockerd,
    pub(crate) removals: Removals,
    pub(crate) memory: Mutex<Memory>,
    pub(crate) has_waiters: Notify,
    follower: Arc<Follower>,
}

/// What the driver remembers between calls. No address depends on it, so the driver may crash at any time.
#[derive(Default)]
pub(crate) struct Memory {
    /// Unknown until the driver has compared Docker's networks with the cluster's.
    pub(crate) status: Option<DockerStatus>,
    /// The cluster's networks by Docker's ids.
    pub(crate) networks: BTreeMap<String, NetworkId>,
    /// The next update of these networks drops them when it has ended.
    pub(crate) waiters: Vec<oneshot::Sender<()>>,
    /// Whether no start has failed for lack of the agent since [`restarts::resume`] has run.
    pub(crate) has_resumed: bool,
    /// The option of the cluster with which the running containers were last described.
    image_labels: Option<ImageLabels>,
    /// For whom Docker has last asked for an address in each network, if it tells that.
    askers: BTreeMap<NetworkId, String>,
    /// The connections that have joined, by Docker's ids.
    joined: BTreeMap<String, Joined>,
    /// The connections that have ended, until the agent knows.
    ended: BTreeSet<String>,
}

#[derive(Default)]
struct Joined {
    hosts: Option<HostsFile>,
    is_handed_over: bool,
}

impl Memory {
    /// Also forgets the askers in networks that have gone.
    fn note_asker(&mut self, network: NetworkId, name: &str) {
        let present = BTreeSet::from_iter(self.networks.values());
        self.askers.retain(|network, _| present.contains(network));
        self.askers.insert(network, name.to_owned());
    }
}

impl Driver {
    pub(crate) fn new(agent: Agent, dockerd: Dockerd, follower: Arc<Follower>) -> Self {
        let (removals, memory, has_waiters) = Default::default();
        Self { agent, dockerd, removals, memory, has_waiters, follower }
    }

    /// Has Docker's networks updated at once, and waits for that, unless Docker is stopped or starting.
    pub(crate) async fn update_networks(&self) {
        if self.follower.hears_docker() {
            let (waiter, updated) = oneshot::channel();
            self.memory.lock().waiters.push(waiter);
            self.has_waiters.notify_one();
            drop(updated.await);
        }
    }

    pub(crate) fn status(&self) -> DockerStatus {
        let status = self.memory.lock().status.clone();
        status.unwrap_or_else(|| DockerStatus::Incomplete("the driver has just started".to_owned()))
    }

    pub(crate) async fn request_address(&self, request: RequestAddress) -> Result<Value> {
        let (network, ipv6) = request.pool()?;
        if request.is_for_gateway() {
            return self.gateway(network, ipv6).await;
        }
        // The container may have stopped just now.
        self.report_ends().await?;
        let mut offer = ContainerOffer::new(network, ipv6);
        (offer.chosen, offer.name) = (request.chosen(), request.name().map(str::to_owned));
        match &offer.name {
            Some(name) => self.memory.lock().note_asker(network, name),
            None => {
                self.memory.lock().askers.remove(&network);
                offer.candidates = processes::starting()?;
                let names = self.ask_docker(containers::not_running(&self.dockerd), LOCKED_TIMEOUT).await;
                offer.candidate_names = names.unwrap_or_default();
                offer.candidate_names.retain(|id, _| offer.candidates.contains(id));
            }
        }
        match self.agent.step(&ContainerStep::Offer(offer)).await {
            Ok(row) => {
                let addresses =
                    row.and_then(|row| row.local).map(|local| local.addresses).unwrap_or_default();
                let address = addresses.iter().find(|address| address.addr().is_ipv6() == ipv6);
                Ok(
                    json!({"Address": address.context("the agent reserved no address of this subnet")?, "Data": {}}),
                )
            }
            Err(error) => Err(self.cancel(Some(network), error).await),
        }
    }

    /// This is the last call whose failure leaves a container of Docker 29 in its network.
    pub(crate) async fn create_endpoint(&self, request: CreateEndpoint) -> Result<Value> {
        let network = self.memory.lock().networks.get(&request.network).copied();
        if let Err(error) = self.admit(&request, network).await {
            // Docker does not end a connection that it could not create, but the agent may have stored the step.
            self.memory.lock().ended.insert(request.connection);
            return Err(self.cancel(network, error).await);
        }
        Ok(json!({"Interface": {}}))
    }

    async fn admit(&self, request: &CreateEndpoint, network: Option<NetworkId>) -> Result<()> {
        // The ports are those of `docker_gwbridge`, which knows nothing of this network's address.
        if request.has_port_without_address() {
            let networks = self.agent.networks().await?;
            let own = networks.iter().find(|it| Some(it.id) == network);
            if let Some(address) = own.and_then(|it| it.labels.get(docker_ports::HOST_BINDING)) {
                let cause = format!(
                    "the network binds ports to {address}, and Docker would open this one on all addresses"
                );
                bail!(Hinted::new(cause, format!("give the port an address, as in -p {address}:8080:80")));
            }
        }
        let mut admit = ContainerAdmit::new(request.connection.clone(), request.addresses());
        (admit.network, admit.mac, admit.host_ports) = (network, request.mac(), request.host_ports());
        (admit.ifname, admit.without_ipv6) = (request.ifname(), request.is_without_ipv6());
        let name = network.and_then(|network| self.memory.lock().askers.get(&network).cloned());
        if let Some(name) = name {
            let container = self.ask_docker(containers::named(&self.dockerd, &name), LOCKED_TIMEOUT).await;
            admit.spec = self.spec(container, LOCKED_TIMEOUT).await?.transpose()?;
        }
        self.agent.step(&ContainerStep::Admit(admit)).await.map(drop)
    }

    /// Takes the offer back after `error`, while Docker still has the network locked. If that fails, its lease runs out.
    async fn cancel(&self, network: Option<NetworkId>, error: anyhow::Error) -> anyhow::Error {
        if let Some(network) = network {
            let step = ContainerStep::Cancel { network };
            match is_transient(&error) {
                true => drop(timeout(SHORT_TIMEOUT, self.agent.step(&step)).await),
                false => drop(self.agent.step(&step).await),
            }
        }
        error
    }

    /// While Docker starts itself, it starts its containers and answers nobody.
    async fn ask_docker<T>(&self, find: impl Future<Output = Result<T>>, limit: Duration) -> Option<T> {
        if self.follower.hears_docker() { find.await.ok() } else { timeout(limit, find).await.ok()?.ok() }
    }

    /// What the agent needs to know about a container, or what is wrong with its labels. There is neither if Docker does not tell
    /// which labels are the image's.
    async fn spec(
        &self,
        container: Option<Container>,
        limit: Duration,
    ) -> Result<Option<Result<ContainerSpec, Hinted>>> {
        let Some(container) = container else { return Ok(None) };
        let labels = self.dockerd.labels(&container.labels, &container.image);
        let Some(labels) = self.ask_docker(labels, limit).await else { return Ok(None) };
        let networks = container.networks().map(String::as_str);
        let declared = labels.read(container.name(), networks, self.agent.image_labels().await?);
        Ok(Some(declared.map(|declared| container.spec(declared))))
    }

    /// Lets the running containers follow a change of the cluster's option.
    pub(crate) async fn follow_image_labels(&self) -> Result<()> {
        let now = Some(self.agent.image_labels().await?);
        if self.memory.lock().image_labels != now {
            self.follower.update_all().await?;
            self.memory.lock().image_labels = now;
        }
        Ok(())
    }

    pub(crate) async fn join(&self, request: Join) -> Result<Value> {
        // Docker 29 is the first to tell names, and the first to forget a network that a container could not join.
        let forgets_network = !self.memory.lock().askers.is_empty();
        let joined = self.attach(&request, forgets_network).await;
        joined.map_err(|error| restarts::of_join(error, &request.network, forgets_network))
    }

    async fn attach(&self, request: &Join, forgets_network: bool) -> Result<Value> {
        let namespace = netns::resolve(&request.sandbox)
            .map_err(|error| Hinted::new(error.error, "this driver needs Docker 28 or newer"))?;
        let (id, process) = processes::in_netns(namespace.id)?;
        let mut join = ContainerJoin::new(request.connection.clone(), id.clone(), request.sandbox.clone());
        join.runtime_udp_ports = request.runtime_udp_ports();
        let container = self.ask_docker(containers::find(&self.dockerd, &id), SHORT_TIMEOUT).await;
        join.spec = match self.spec(container, SHORT_TIMEOUT).await?.transpose() {
            // The follower reports the wrong label.
            Err(_) if forgets_network => None,
            spec => spec?,
        };
        join.labels.extend(request.ports_label());
        let has_ports = join.runtime_udp_ports.is_some();
        let Some(EndpointRow { endpoint, local, .. }) = self.agent.step(&ContainerStep::Join(join)).await?
        else {
            bail!("the network was removed");
        };
        let hosts = endpoint.ip4.and_then(|address| HostsFile::find(&id, &process, address));
        self.memory.lock().joined.insert(request.connection.clone(), Joined { hosts, is_handed_over: false });
        self.follower.joined(&id);
        let Some(EndpointLocal { handover_ifname: Some(ifname), gateways, .. }) = local else {
            return Ok(json!({}));
        };
        // Docker publishes ports only for a container without a gateway.
        let (gateway, gateway6) = if has_ports { (None, None) } else { by_family(&gateways) };
        let prefix =
            endpoint.labels.get(IFNAME_PREFIX_LABEL).map_or(life::DEFAULT_IFNAME_PREFIX, String::as_str);
        Ok(json!({
            "InterfaceName": {"SrcName": ifname, "DstPrefix": prefix},
            "Gateway": gateway,
            "GatewayIPv6": gateway6,
        }))
    }

    /// Docker asks for the ports of a connection as soon as it has moved the interface, and before the container's program
    /// starts. No other call comes at that moment. Docker asks again for each further network.
    pub(crate) async fn hand_over(&self, OfConnection { connection }: OfConnection) -> Result<Value> {
        let was_handed_over = {
            let mut memory = self.memory.lock();
            let joined = memory.joined.entry(connection.clone()).or_default();
            joined.hosts.iter_mut().for_each(HostsFile::correct);
            std::mem::replace(&mut joined.is_handed_over, true)
        };
        if !was_handed_over {
            self.agent.step(&ContainerStep::HandOver { connection }).await?;
        }
        Ok(json!({"Value": {}}))
    }

    /// Docker needs the interface until [`Driver::delete_endpoint`], to move it out again.
    pub(crate) fn leave(&self, request: &OfConnection) -> Value {
        let hosts =
            self.memory.lock().joined.get_mut(&request.connection).and_then(|joined| joined.hosts.take());
        hosts.iter().for_each(HostsFile::restore);
        json!({})
    }

    /// Docker has locked the container, so this does not wait for an agent that is away.
    pub(crate) async fn delete_endpoint(self: &Arc<Self>, request: OfConnection) -> Result<Value> {
        {
            let mut memory = self.memory.lock();
            memory.joined.remove(&request.connection);
            memory.ended.insert(request.connection);
        }
        let driver = Arc::clone(self);
        drop(timeout(SHORT_TIMEOUT, tokio::spawn(async move { driver.report_ends().await })).await);
        Ok(json!({}))
    }

    async fn report_ends(&self) -> Result<()> {
        let ended = self.memory.lock().ended.clone();
        for connection in ended {
            let row = self.agent.step(&ContainerStep::Disconnect { connection: connection.clone() }).await?;
            self.memory.lock().ended.remove(&connection);
            // The container may go on running in other networks.
            row.iter().filter_map(containers::joined).for_each(|id| self.follower.update(id));
        }
        Ok(())
    }

    /// Gives up the reservations of containers that were removed or have left the network, and of starts that have failed.
    pub(crate) async fn sweep(&self) -> Result<()> {
        self.report_ends().await?;
        let mut rows = self.agent.endpoints().await?;
        // Docker is asked only if there are reservations.
        rows.retain(|row| life::is_abandoned(row, &BTreeMap::new()));
        if !rows.is_empty() {
            let containers = containers::all(&self.dockerd).await?;
            rows.retain(|row| life::is_abandoned(row, &containers));
        }
        if !rows.is_empty() {
            let endpoints = rows.iter().map(|row| row.endpoint.id).collect();
            self.agent.step(&ContainerStep::Forget { endpoints }).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_askers_of_removed_networks_are_forgotten() {
        let id = |n| NetworkId::from_bytes([n; 16]);
        let mut memory = Memory { networks: [("docker".to_owned(), id(0))].into(), ..Memory::default() };
        (0..100).for_each(|n| memory.note_asker(id(n), "job"));
        assert_eq!(Vec::from_iter(memory.askers.into_keys()), [id(0), id(99)]);
    }
}
