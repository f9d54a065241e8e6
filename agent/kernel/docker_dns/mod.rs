//! Lets containers on Docker's networks find the cluster's names.
//!
//! Such a container asks 127.0.0.11. There, dockerd answers inside the container's own network namespace, and it knows
//! only the containers of its own host. Rules in the namespace send these queries to the gateway, which asks Docker's
//! resolver, and then those of the host, for all names that the cluster does not have.
//!
//! The rules are `stateless` where that is possible, and use NAT elsewhere.

mod stateless;

use std::fs;
use std::net::Ipv4Addr;

use overlay_abi::gateway_port;
use overlay_core::cluster::model::NetnsRef;
use tracing::{debug, info};

use super::firewall::nft;
use super::netns::{self, Follower, NetnsRules, RulesByNetns};

/// The address of Docker's resolver.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// The name of the table with the rules.
const TABLE: &str = "overlay_dns";

/// How the queries of a container reach a gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The container's network namespace.
    pub netns: NetnsRef,
    /// The interface inside the namespace that leads to the gateway.
    pub ifname: String,
    /// The container's address on that interface.
    pub address: Ipv4Addr,
    /// The gateway.
    pub gateway: Ipv4Addr,
}

/// The way to a gateway for each container.
pub type Routes = RulesByNetns<Route>;

/// The rules in the network namespaces of this node's containers. A container that started before its own are there would get its
/// first answers from Docker alone.
pub type DockerDns = Follower<Route>;

impl NetnsRules for Route {
    const PURPOSE: &str = "change who answers the container's DNS queries";

    fn netns(&self) -> &NetnsRef {
        &self.netns
    }

    async fn apply(&self) -> anyhow::Result<()> {
        redirect(self.clone()).await
    }

    async fn remove(&self) -> anyhow::Result<()> {
        remove(&self.netns).await
    }
}

/// Sends the queries for Docker's resolver to the gateway, if the namespace has such a resolver.
async fn redirect(route: Route) -> anyhow::Result<()> {
    let netns = route.netns.clone();
    netns::run_in(&netns, move || {
        let Route { netns, gateway, .. } = &route;
        // Docker starts its resolver after its driver has attached the container.
        if !netns.is_of_docker() && !has_docker_dns()? {
            return Ok(());
        }
        let path = netns.path.display();
        let is_stateless = netns.is_of_docker()
            && stateless::suits(netns.id)
            && stateless::apply(&route).inspect_err(|error| debug!(netns = %path, "{error:#}")).is_ok();
        if !is_stateless {
            redirect_by_nat(&route)?;
        }
        info!(netns = %path, %gateway, is_stateless, "the container's DNS queries go to the gateway first");
        Ok(())
    })
    .await
}

fn redirect_by_nat(Route { ifname, gateway, .. }: &Route) -> anyhow::Result<()> {
    // The container's packets to 127.0.0.11 have a source address that only loopback devices may send otherwise.
    fs::write(format!("/proc/sys/net/ipv4/conf/{ifname}/route_localnet"), "1")?;
    // Docker's own rules have priority -100. The gateway's queries come from 127.0.0.11 and so reach Docker.
    nft::apply(&format!(
        "table ip {TABLE}
        delete table ip {TABLE}
        table ip {TABLE} {{
            chain output {{
                type nat hook output priority -110
                ip saddr != {ADDRESS} ip daddr {ADDRESS} meta l4proto {{ tcp, udp }} th dport 53 dnat to {gateway}:{port}
            }}
            chain postrouting {{
                type nat hook postrouting priority 90
                ip saddr 127.0.0.0/8 ip daddr {gateway} masquerade
            }}
        }}",
        port = gateway_port::DOCKER_DNS,
    ))
}

/// Leaves the container's queries to Docker again.
///
/// # Errors
/// The namespace is gone, or the rules cannot be removed.
pub async fn remove(netns: &NetnsRef) -> anyhow::Result<()> {
    netns::run_in(netns, || {
        if !has_docker_dns()? {
            return Ok(());
        }
        nft::apply(&format!("table ip {TABLE}\ndelete table ip {TABLE}"))
    })
    .await
}

/// Whether Docker's resolver runs in the calling thread's network namespace.
fn has_docker_dns() -> anyhow::Result<bool> {
    // The kernel shows addresses as numbers of its own byte order (proc_pid_net(5)).
    let address = format!(" {:08X}:", u32::from_ne_bytes(ADDRESS.octets()));
    Ok(fs::read_to_string("/proc/thread-self/net/udp")?.contains(&address))
}
