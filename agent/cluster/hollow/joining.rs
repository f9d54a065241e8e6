//! Makes hollow members: they join, get addresses for their endpoints, and answer other nodes' requests.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use overlay_api::hex;
use overlay_api::model::{Availability, Endpoint, EndpointId, Labels, NodeId, ServiceMembership, Weight};
use overlay_core::cluster::intent::{Command, GrantBlock, Intent, Reply};
use overlay_core::cluster::model::Node;
use overlay_core::config::Config;

use super::FleetConfig;
use super::cluster::Cluster;
use super::host::Host;
use crate::follower::{Follower, IntentLog as _, NewMembership, join};
use crate::gossip::hollow::HollowGossip;
use crate::gossip::{GossipPeer, Signer};
use crate::identity::Credentials;
use crate::limits::rates::RateLimits;
use crate::peers::access::Gate;
use crate::peers::client::post;
use crate::peers::table::{APPLIED, EXAMINE, PROPOSE, REPORT, TRAFFIC};
use crate::peers::wire::Examined;
use crate::peers::{Answers, Server, add_common_answers};
use crate::store::Store;

/// The time that an agent typically needs to examine itself.
const EXAMINATION: Duration = Duration::from_secs(2);

const RETRIES: usize = 50;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl Cluster {
    /// Lets the first member join. All nodes that it finds are real.
    pub(super) async fn enter(config: FleetConfig) -> Result<(Arc<Self>, Arc<Host>)> {
        let (membership, signer) = ask_to_join(&config, 0).await?;
        let NewMembership { identity, intent } = &membership;
        let store = Store::open(&config.state_dir)?;
        membership.save(&store)?;
        let follower = Follower::start(store, Credentials::new(identity.clone())?, vec![config.manager])?;
        let mut peers = GossipPeer::all_of(intent);
        peers.retain(|peer| peer.node != identity.node);
        let agents =
            peers.iter().map(|it| SocketAddr::new(it.addr.ip(), intent.nodes[&it.node].data_port)).collect();
        let gossip = HollowGossip::start(intent, peers).context("the intent has no gossip keys")?;
        let cluster = Arc::new(Self { config, follower, gossip, agents });
        Ok((Arc::clone(&cluster), cluster.start(0, membership, signer).await?))
    }

    pub(super) async fn join(self: Arc<Self>, number: usize) -> Result<Arc<Host>> {
        let (membership, signer) = ask_to_join(&self.config, number).await?;
        self.start(number, membership, signer).await
    }

    async fn start(
        self: Arc<Self>,
        number: usize,
        NewMembership { identity, intent }: NewMembership,
        signer: Signer,
    ) -> Result<Arc<Host>> {
        let node = intent.nodes[&identity.node].clone();
        let credentials = Credentials::new(identity)?;
        let endpoints = self.endpoints(number, node.id, &intent, &credentials).await?;
        let gate = Gate {
            me: node.id,
            intent: self.follower.watch(),
            limits: Arc::new(RateLimits::new("a hollow member")),
            is_in_raft_group: Box::new(|_| false),
        };
        let server = Server::start(node.api_addr(), Arc::clone(&credentials), answers(), gate).await?;
        let host = Host::start(node, Arc::clone(&credentials), server, &self)?;
        self.gossip.add(&host.node, signer, &credentials, endpoints)?;
        Ok(host)
    }

    async fn endpoints(
        &self,
        number: usize,
        node: NodeId,
        intent: &Intent,
        credentials: &Credentials,
    ) -> Result<Vec<Endpoint>> {
        let network = intent
            .networks
            .values()
            .find(|it| it.name.as_str() == self.config.network)
            .context("no such network")?;
        let grant = Command::GrantBlock(GrantBlock {
            network: network.id,
            node,
            subnet: network.subnets[0].net,
            address: None,
        });
        let (tls, mut addresses) = (credentials.client_config(), Vec::new());
        while addresses.len() < self.config.endpoints {
            match retry(|| post(self.config.manager, &tls, PROPOSE, &grant)).await??.reply {
                Reply::Block(block) => addresses.extend(block.addresses()),
                other => bail!("the managers have granted {other:?}"),
            }
        }
        let services = Vec::from_iter(intent.services_in(network.id));
        ensure!(!services.is_empty(), "the network has no service");
        let endpoint = |(index, address): (usize, IpAddr)| {
            let IpAddr::V4(ip4) = address else { bail!("the network's first subnet is not of IPv4") };
            Ok(Endpoint {
                id: EndpointId::new(rand::random(), network.id, address),
                network: network.id,
                name: format!("endpoint-{index}").parse()?,
                mac: network.derived_mac(address).context("the address has no MAC address")?,
                ip4: Some(ip4),
                ip6: None,
                aliases: Vec::new(),
                labels: Labels::new(),
                forward: false,
                container_info: None,
                service: Some(ServiceMembership::new(
                    services[index % services.len()].name.clone(),
                    Weight::default(),
                )),
            })
        };
        (number * self.config.endpoints..).zip(addresses).take(self.config.endpoints).map(endpoint).collect()
    }
}

async fn ask_to_join(config: &FleetConfig, number: usize) -> Result<(NewMembership, Signer)> {
    let signer = Signer::new(&rand::random());
    let Config { gossip_port, api_port, data_port, .. } = Config::default();
    let node = Node {
        id: NodeId::default(),
        hostname: format!("hollow-{number}"),
        addr: Ipv4Addr::from_bits(config.first_address.to_bits() + number as u32).into(),
        gossip_port,
        api_port,
        data_port,
        manager: false,
        underlay: Vec::new(),
        version: config.version.clone(),
        facts_key: hex::encode(&signer.public_key()),
        availability: Availability::Active,
        drained_at: 0,
        labels: Labels::new(),
        ca_generation: 0,
        key: String::new(),
        tunnel: None,
        ephemeral: None,
        unknown: None,
    };
    Ok((retry(|| join(&config.token, config.manager, node.clone())).await?, signer))
}

/// A manager may be busy, or not know a member yet that has just joined.
async fn retry<T, E, F: Future<Output = Result<T, E>>>(request: impl Fn() -> F) -> Result<T, E> {
    for _ in 0..RETRIES {
        if let Ok(answer) = request().await {
            return Ok(answer);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    request().await
}

/// The answers of a healthy node without traffic.
fn answers() -> Answers {
    let mut answers = Answers::default();
    add_common_answers(&mut answers);
    answers.add(APPLIED, &(), |(), request, _| async move { Ok(request.version) });
    answers.add(TRAFFIC, &(), |(), (), _| async { Ok(Default::default()) });
    answers.add(REPORT, &(), |(), (), _| async { Ok(Default::default()) });
    answers.add(EXAMINE, &(), |(), _, _| async {
        tokio::time::sleep(EXAMINATION).await;
        Ok(Examined::default())
    });
    answers
}
