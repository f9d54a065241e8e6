//! The description of this node that the managers store.

use std::net::IpAddr;

use overlay_api::hex;
use overlay_api::model::{Availability, Labels, NodeId};
use overlay_core::cluster::model::Node;
use overlay_core::config::Config;
use overlayd_cluster::gossip::FactsKey;
use overlayd_cluster::version;
use overlayd_kernel::netlink::Netlink;

/// The node's name for people: the configured one, or the machine's host name.
pub fn hostname(config: &Config) -> String {
    let own = || {
        nix::unistd::gethostname().map_or_else(|_| "localhost".into(), |name| name.to_string_lossy().into())
    };
    config.hostname.clone().unwrap_or_else(own)
}

/// Describes this node. The managers keep their own values of the fields that a node does not decide itself, such as its
/// availability.
pub async fn describe_node(
    config: &Config,
    id: NodeId,
    addr: IpAddr,
    manager: bool,
    facts_key: &FactsKey,
) -> anyhow::Result<Node> {
    let netlink = Netlink::open()?;
    Ok(Node {
        id,
        hostname: hostname(config),
        addr,
        gossip_port: config.gossip_port,
        api_port: config.api_port,
        data_port: config.data_port,
        manager,
        underlay: netlink.subnets(config).await?,
        version: version::current().to_owned(),
        facts_key: hex::encode(facts_key),
        availability: Availability::Active,
        drained_at: 0,
        labels: Labels::new(),
        ca_generation: 0,
        key: String::new(),
        tunnel: None,
        ephemeral: None,
        unknown: None,
    })
}
