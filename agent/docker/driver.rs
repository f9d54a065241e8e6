//! Attaches containers to networks. The agent creates the interface, and Docker moves it into the container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use ipnet::IpNet;
use overlay_api::model::{
    CONNECTION_LABEL, CONTAINER_LABEL, ContainerInfo, ContainerState, DefaultRoute, EndpointId, HealthState,
    Name, Network, NetworkId, Publish, by_family,
};
use overlay_api::{DockerStatus, EndpointAttach, EndpointRow, EndpointUpdate, ServiceRow};
use overlayd_kernel::netns;
use parking_lot::{Mutex, MutexGuard};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::api::{Agent, Dockerd};
use super::follower::Follower;
use super::hosts::HostsFiles;
use super::removal::Removals;
use super::way_out::{self, FIRST_LABEL, Options};
use super::{DRIVER, NETWORK_OPTION, containers};

/// The label of endpoints that lists the addresses which the user has chosen with `--ip` and `--ip6`, separated by commas.
pub(super) const STATIC_LABEL: &str = "docker.static-addresses";

/// Who has chosen an address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChosenBy {
    User,
    Driver,
}

/// How long a container that stops waits for the agent, and one that is known waits for Docker's API when it starts again.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Driver {
    pub(super) agent: Agent,
    pub(super) dockerd: Dockerd,
    pub(super) removals: Removals,
    follower: Arc<Follower>,
    hosts: HostsFiles,
    status: Mutex<DockerStatus>,
    /// The cluster's networks by Docker's ids.
    networks: Mutex<BTreeMap<String, NetworkId>>,
    /// The addresses that Docker will give to containers, by Docker's ids of the connections.
    connections: Mutex<BTreeMap<String, Interface>>,
    /// The endpoints whose interfaces Docker is about to move, by Docker's ids of the connections.
    handovers: Mutex<BTreeMap<String, EndpointId>>,
    /// Docker's ids of the connections that have ended, until their endpoints are reservations.
    ended: Mutex<BTreeSet<String>>,
    /// Addresses that Docker has, but no container yet.
    promised: Mutex<BTreeMap<(NetworkId, IpAddr), ChosenBy>>,
    /// Held by whoever makes or removes reservations.
    pub(super) reserving: tokio::sync::Mutex<()>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CreateNetwork {
    #[serde(rename = "NetworkID")]
    network: String,
    #[serde(default)]
    options: Value,
    #[serde(rename = "IPv4Data", default)]
    pools: Vec<Pool>,
    #[serde(rename = "IPv6Data", default)]
    pools6: Vec<Pool>,
}

/// Where Docker takes a network's addresses from.
#[derive(Deserialize)]
struct Pool {
    #[serde(rename = "AddressSpace", default)]
    space: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CreateEndpoint {
    #[serde(rename = "EndpointID")]
    connection: String,
    #[serde(default)]
    interface: Option<Interface>,
    #[serde(default)]
    options: Option<Options>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Interface {
    #[serde(rename = "Address")]
    address: String,
    #[serde(rename = "AddressIPv6")]
    address6: String,
    #[serde(rename = "MacAddress")]
    mac: String,
}

#[derive(Deserialize)]
pub(super) struct Join {
    #[serde(rename = "NetworkID")]
    network: String,
    #[serde(rename = "EndpointID")]
    connection: String,
    #[serde(rename = "SandboxKey")]
    sandbox: String,
    #[serde(rename = "Options", default)]
    options: Option<Options>,
}

/// What is known about a container when it joins a network.
struct Joiner {
    name: Name,
    info: ContainerInfo,
    /// See [`way_out::is_first`].
    is_first_network: bool,
}

/// A call that only names a connection.
#[derive(Deserialize)]
pub(super) struct OfConnection {
    #[serde(rename = "EndpointID")]
    connection: String,
}

impl Driver {
    pub(super) fn new(agent: Agent, dockerd: Dockerd, follower: Arc<Follower>) -> Self {
        let status = Mutex::new(DockerStatus::Incomplete("the driver has just started".to_owned()));
        let (networks, connections, handovers, ended, promised, reserving) = Default::default();
        Self {
            agent,
            dockerd,
            removals: Removals::default(),
            follower,
            hosts: HostsFiles::default(),
            status,
            networks,
            connections,
            handovers,
            ended,
            promised,
            reserving,
        }
    }

    pub(super) fn status(&self) -> DockerStatus {
        self.status.lock().clone()
    }

    pub(super) fn set_status(&self, status: DockerStatus) {
        *self.status.lock() = status;
    }

    /// The cluster's network with this id.
    pub(super) async fn network(&self, id: &str) -> Result<Network> {
        let networks = self.agent.networks().await?;
        let network = networks.into_iter().find(|network| network.id.to_string() == id);
        network.context(
            "the cluster does not have this network; hint: run `overlayctl network create NAME`, and Docker has it on \
             every host",
        )
    }

    pub(super) async fn create_network(&self, request: CreateNetwork) -> Result<Value> {
        let id = request.options["com.docker.network.generic"][NETWORK_OPTION].as_str();
        let is_foreign = |pool: &Pool| pool.space != DRIVER;
        let (Some(id), false) = (id, request.pools.iter().chain(&request.pools6).any(is_foreign)) else {
            bail!(
                "Docker cannot choose the addresses of this network, because they must differ on all hosts; hint: run \
                 `overlayctl network create NAME`, and Docker has the network on every host"
            );
        };
        let network = self.network(id).await?;
        self.networks.lock().insert(request.network, network.id);
        Ok(json!({}))
    }

    /// Docker's networks, as their list shows them.
    pub(super) fn set_networks(&self, networks: BTreeMap<String, NetworkId>) {
        *self.networks.lock() = networks;
    }

    pub(super) async fn create_endpoint(&self, request: CreateEndpoint) -> Result<Value> {
        self.check_ports(&request.options.unwrap_or_default().host_ports()).await?;
        self.connections.lock().insert(request.connection, request.interface.unwrap_or_default());
        Ok(json!({"Interface": {}}))
    }

    /// Refuses ports that a service publishes: it would get their clients.
    async fn check_ports(&self, ports: &[Publish]) -> Result<()> {
        if ports.is_empty() {
            return Ok(());
        }
        for ServiceRow { service, .. } in self.agent.services().await? {
            if let Some(port) = Publish::first_shared(ports, &service.publish) {
                bail!(
                    "the service {} publishes port {port}; hint: publish another port with -p, or none if the container \
                     is a backend of the service",
                    service.name
                );
            }
        }
        Ok(())
    }

    pub(super) async fn join(&self, request: Join) -> Result<Value> {
        let interface = self.connections.lock().remove(&request.connection).unwrap_or_default();
        let namespace = netns::resolve(&request.sandbox)
            .map_err(|error| anyhow!("{}; hint: this driver needs Docker 28 or newer", error.error))?;
        let (id, process) = containers::in_netns(namespace.id)?;
        let addresses = [&interface.address, &interface.address6].into_iter();
        let addresses: Vec<_> =
            addresses.filter_map(|text| Some(text.parse::<IpNet>().ok()?.addr())).collect();
        let network = self.networks.lock().get(&request.network).copied();
        let network = network.or_else(|| self.network_of(&addresses)).context("an unknown network")?;
        let mut rows = self.agent.endpoints().await?;
        rows.retain(|row| row.endpoint.labels.get(CONTAINER_LABEL) == Some(&id));
        let former =
            rows.iter().filter(|row| containers::joined(row).is_some() && row.endpoint.network == network);
        let former = former.max_by_key(|row| row.endpoint.addresses().any(|own| addresses.contains(&own)));
        let Joiner { name, info, is_first_network } =
            self.introduce(&id, network, former, &addresses).await?;
        let handover = way_out::allows_handover(rows.iter().filter(|row| !row.is_reserved()));
        let default_route = match handover {
            true => request.options.unwrap_or_default().default_route(is_first_network),
            false => DefaultRoute::Fallback,
        };
        let (ip, ip6) = by_family(&addresses);
        let attach = EndpointAttach {
            ip,
            ip6,
            mac: interface.mac.parse().ok(),
            labels: [(CONTAINER_LABEL, &id), (CONNECTION_LABEL, &request.connection)]
                .map(|(key, value)| (key.to_owned(), value.clone()))
                .into_iter()
                .chain(self.static_label(network, &addresses))
                .chain(handover.then(|| (FIRST_LABEL.to_owned(), is_first_network.to_string())))
                .collect(),
            // Its names, and whether it has a health check, are known only when it runs.
            container_info: Some(ContainerInfo {
                state: ContainerState::Running,
                health: Some(HealthState::Starting),
                dns_names: Vec::new(),
                ..info
            }),
            handover,
            default_route,
            ..EndpointAttach::new(request.sandbox, network.to_string(), name)
        };
        let row = self.agent.attach(&attach).await?;
        self.keep_promise(&row);
        self.hosts.join(&request.connection, &id, &process, &addresses);
        self.handovers.lock().insert(request.connection, row.endpoint.id);
        self.follower.joined(&id);
        Ok(way_out::join_answer(row.local.as_ref(), &attach.default_route))
    }

    /// Docker asks for the ports of a connection as soon as it has moved the interface, and before the container's program
    /// starts. No other call comes at that moment.
    pub(super) async fn complete(&self, request: OfConnection) -> Result<Value> {
        self.hosts.correct(&request.connection);
        let endpoint = self.handovers.lock().remove(&request.connection);
        if let Some(endpoint) = endpoint {
            self.agent
                .update(endpoint, &EndpointUpdate { handed_over: true, ..EndpointUpdate::default() })
                .await?;
        }
        Ok(json!({"Value": {}}))
    }

    /// The interface stays until [`Driver::delete_endpoint`].
    pub(super) fn leave(&self, request: &OfConnection) -> Value {
        self.hosts.leave(&request.connection);
        json!({})
    }

    /// The [`STATIC_LABEL`] of an endpoint with these addresses, if it needs one.
    fn static_label(&self, network: NetworkId, addresses: &[IpAddr]) -> Option<(String, String)> {
        let is_static =
            |address: &&IpAddr| self.promised().get(&(network, **address)) == Some(&ChosenBy::User);
        let listed: Vec<_> = addresses.iter().filter(is_static).map(ToString::to_string).collect();
        (!listed.is_empty()).then(|| (STATIC_LABEL.to_owned(), listed.join(",")))
    }

    /// The network in which these addresses were promised. Docker cannot be asked about its networks while it starts.
    fn network_of(&self, addresses: &[IpAddr]) -> Option<NetworkId> {
        let promised = self.promised();
        promised.keys().find(|(_, address)| addresses.contains(address)).map(|(network, _)| *network)
    }

    /// Finds out about a container that joins a network with these addresses. Docker does not answer while it is starting itself.
    /// Then the container's `former` endpoint in the network must do, and without one the rest follows when the container runs.
    async fn introduce(
        &self,
        id: &str,
        network: NetworkId,
        former: Option<&EndpointRow>,
        addresses: &[IpAddr],
    ) -> Result<Joiner> {
        let former = former.map(|row| &row.endpoint);
        let info = former.and_then(|former| former.container_info.clone());
        let was_first = former.and_then(|former| former.labels.get(FIRST_LABEL)?.parse().ok());
        let same = former.filter(|former| former.addresses().any(|own| addresses.contains(&own)));
        let mut joiner = Joiner {
            name: same.map_or_else(|| Name::fit(&id[..12]), |same| same.name.clone()),
            info: info.unwrap_or_else(|| ContainerInfo { id: id.to_owned(), ..ContainerInfo::default() }),
            is_first_network: was_first.unwrap_or(false),
        };
        let container = match former {
            Some(_) => {
                timeout(SHORT_TIMEOUT, containers::find(&self.dockerd, id)).await.ok().and_then(Result::ok)
            }
            None => containers::find(&self.dockerd, id).await.ok(),
        };
        let Some(container) = container else { return Ok(joiner) };
        let all = self.agent.networks().await?;
        let network = all.iter().find(|it| it.id == network).context("the network was removed")?;
        if same.is_none() {
            joiner.name = container.endpoint_name();
        }
        joiner.info.declaration = container.declaration(&network.name)?;
        joiner.is_first_network = way_out::is_first(&container, network, &all);
        Ok(joiner)
    }

    /// Detaches the container, but keeps its name and addresses for its next start. Docker needs the interface until this call, to
    /// move it out again. It does not wait for an agent that is away: it has locked the container.
    pub(super) async fn delete_endpoint(self: &Arc<Self>, request: OfConnection) -> Result<Value> {
        self.connections.lock().remove(&request.connection);
        self.handovers.lock().remove(&request.connection);
        self.ended.lock().insert(request.connection);
        let driver = Arc::clone(self);
        let kept = tokio::spawn(async move { driver.keep_ended().await });
        drop(timeout(SHORT_TIMEOUT, kept).await);
        Ok(json!({}))
    }

    async fn keep_ended(&self) -> Result<()> {
        let _one_at_a_time = self.reserving.lock().await;
        self.reserve_ended().await
    }

    /// Makes reservations of the endpoints whose connections have ended.
    pub(super) async fn reserve_ended(&self) -> Result<()> {
        let ended = self.ended.lock().clone();
        if ended.is_empty() {
            return Ok(());
        }
        let rows = self.agent.endpoints().await?;
        let has_ended = |row: &&EndpointRow| {
            let connection = row.endpoint.labels.get(CONNECTION_LABEL);
            connection.is_some_and(|connection| ended.contains(connection)) && !row.is_reserved()
        };
        for EndpointRow { endpoint, .. } in rows.iter().filter(has_ended) {
            self.agent.detach(endpoint.id).await?;
            let reservation = EndpointAttach {
                ip: endpoint.ip4,
                ip6: endpoint.ip6,
                labels: endpoint.labels.clone(),
                container_info: endpoint.container_info.clone(),
                ..EndpointAttach::new("", endpoint.network.to_string(), endpoint.name.clone())
            };
            self.agent.attach(&reservation).await?;
            // It may go on running in other networks.
            endpoint.labels.get(CONTAINER_LABEL).into_iter().for_each(|id| self.follower.update(id));
        }
        self.ended.lock().retain(|connection| !ended.contains(connection));
        Ok(())
    }

    /// Gives up the reservations of containers that were removed or have left the network, and of starts that have failed.
    pub(super) async fn release(&self) -> Result<()> {
        let _no_new_ones = self.reserving.lock().await;
        self.reserve_ended().await?;
        let rows = self.agent.endpoints().await?;
        let is_ours = |row: &&EndpointRow| {
            row.is_reserved() && row.endpoint.labels.contains_key(CONNECTION_LABEL) && !self.is_promised(row)
        };
        let reserved: Vec<_> = rows.iter().filter(is_ours).collect();
        if reserved.is_empty() {
            return Ok(());
        }
        let containers = containers::all(&self.dockerd).await?;
        for row in reserved {
            let networks = row.endpoint.labels.get(CONTAINER_LABEL).and_then(|id| containers.get(id));
            if !networks.is_some_and(|networks| networks.contains(row.network_name.as_str())) {
                self.agent.detach(row.endpoint.id).await?;
            }
        }
        Ok(())
    }

    fn is_promised(&self, row: &EndpointRow) -> bool {
        let promised = self.promised();
        row.endpoint.addresses().any(|address| promised.contains_key(&(row.endpoint.network, address)))
    }

    /// Forgets the promises for the endpoint's addresses: the container has them now.
    fn keep_promise(&self, row: &EndpointRow) {
        let mut promised = self.promised();
        for address in row.endpoint.addresses() {
            promised.remove(&(row.endpoint.network, address));
        }
    }

    pub(super) fn promised(&self) -> MutexGuard<'_, BTreeMap<(NetworkId, IpAddr), ChosenBy>> {
        self.promised.lock()
    }
}
