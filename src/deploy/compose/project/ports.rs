//! The ports of a service. Overlay publishes them on all hosts, but for those that make sense only on the container's own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{PortRange, Protocol, Publish, PublishMode};
use serde_json::Value;

use super::ComposeService;
use crate::compose::ComposeError;
use crate::compose::json::{items, text};
use overlay_core::cluster::intent::MAX_PUBLISHED;

/// The number of consecutive ports that become a range again, since Compose lists each. Fewer keep their own health checks.
const MIN_RANGE: usize = 5;

#[derive(Debug, Clone, Default)]
pub(crate) struct Ports {
    /// The ports that are open on all hosts, including those of the user's label.
    pub(crate) everywhere: Vec<Publish>,
    /// The entries that stay Docker's.
    pub(crate) own_host: Vec<Value>,
    /// The TCP ports on which the file says that the container listens.
    pub(crate) listed: BTreeSet<u16>,
}

impl Ports {
    /// Reads a service's ports. `can_publish` says whether it is in a network of the cluster that leads to the outside.
    pub(super) fn read(service: &str, settings: &Value, can_publish: bool) -> Result<Self, ComposeError> {
        let mut ports = Self::default();
        let mut single = BTreeSet::new();
        for entry in items(&settings["ports"]) {
            let target =
                entry["target"].as_u64().and_then(|port| u16::try_from(port).ok()).unwrap_or_default();
            let protocol = entry["protocol"].as_str().unwrap_or("tcp").parse().ok();
            ports.listed.extend((protocol == Some(Protocol::Tcp)).then_some(target));
            let is_for_all = can_publish && entry["mode"] != "host" && address(entry).is_none();
            match protocol.zip(fixed_port(entry)).filter(|_| is_for_all) {
                Some((protocol, published)) => drop(single.insert((protocol, published, target))),
                None => ports.own_host.push(entry.clone()),
            }
        }
        let exposed = items(&settings["expose"]).iter().map(|port| text(port).trim_end_matches("/tcp"));
        ports.listed.extend(exposed.filter_map(|port| port.parse::<u16>().ok()));
        let refuse = |key, cause: String, hint: &str| ComposeError::of_service(service, key, cause, hint);
        let single = Vec::from_iter(single);
        let follows = |one: &(Protocol, u16, u16), next: &(Protocol, u16, u16)| {
            (one.0, one.1.checked_add(1), one.2.checked_add(1)) == (next.0, Some(next.1), Some(next.2))
        };
        for run in single
            .chunk_by(follows)
            .flat_map(|run| run.chunks(if run.len() < MIN_RANGE { 1 } else { run.len() }))
        {
            let (protocol, first, target) = run[0];
            let (_, last, _) = run[run.len() - 1];
            let publish = PortRange::new(first, last)
                .and_then(|range| Publish::new(range, target, protocol, PublishMode::Ingress));
            ports
                .everywhere
                .push(publish.map_err(|error| refuse("ports", error.to_string(), "correct the port"))?);
        }
        let label = text(&settings["labels"]["overlay.publish"]);
        for word in label.split(|it: char| it == ',' || it.is_whitespace()).filter(|word| !word.is_empty()) {
            let invalid = |_| {
                refuse(
                    "labels",
                    format!("overlay.publish has {word:?}"),
                    "write ports as in 8080:80,53:53/udp",
                )
            };
            let publish = word.parse().map_err(invalid)?;
            ports.everywhere.extend((!ports.everywhere.contains(&publish)).then_some(publish));
        }
        if ports.everywhere.len() > MAX_PUBLISHED {
            let cause = format!("a service publishes at most {MAX_PUBLISHED} ports or ranges on all hosts");
            return Err(refuse("ports", cause, "use ranges, or give some ports `mode: host`"));
        }
        Ok(ports)
    }

    /// A port of its host that only one container can have.
    pub(crate) fn fixed_on_host(&self) -> Option<u16> {
        self.own_host.iter().find_map(fixed_port)
    }

    /// Whether one of these ports collides with a port that Docker has opened on a host, at an address or at all of them.
    pub(crate) fn collides_with(&self, at: &str, port: &str, protocol: &str) -> bool {
        let at = at.parse().ok().filter(|address: &IpAddr| !address.is_unspecified());
        let Some(port) = port.parse().ok().filter(|port| *port != 0) else { return false };
        let meets = |own: Option<IpAddr>| own.zip(at).is_none_or(|(own, at)| own == at);
        let is_on_host = |entry: &Value| {
            fixed_port(entry) == Some(port)
                && entry["protocol"].as_str().unwrap_or("tcp") == protocol
                && meets(address(entry))
        };
        let is_everywhere = |it: &Publish| {
            it.published().contains(port) && it.protocol().to_string() == protocol && meets(it.address())
        };
        self.own_host.iter().any(is_on_host) || self.everywhere.iter().any(is_everywhere)
    }

    /// The first of these ports that shall be open on the container's own host, and at an address that they have too.
    pub(crate) fn first_on_host(&self, ports: &Publish) -> Option<u16> {
        let meets = |at: IpAddr| ports.address().map_or(!at.is_loopback(), |theirs| theirs == at);
        let entries = self.own_host.iter().filter(|entry| {
            entry["protocol"].as_str().unwrap_or("tcp") == ports.protocol().to_string()
                && address(entry).is_none_or(meets)
        });
        entries.filter_map(fixed_port).find(|port| ports.published().contains(*port))
    }

    /// The addresses of a host at which ports shall be open.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.own_host.iter().filter_map(address)
    }

    /// The entries of `own_host` as users write them.
    pub(crate) fn own_host_texts(&self) -> Vec<String> {
        let describe = |entry: &Value| {
            let address =
                address(entry).map(|it| if it.is_ipv6() { format!("[{it}]:") } else { format!("{it}:") });
            let published =
                Some(text(&entry["published"])).filter(|it| !it.is_empty()).map(|it| format!("{it}:"));
            let address = address.unwrap_or_default();
            let published = published.unwrap_or_default();
            format!("{address}{published}{}/{}", entry["target"], entry["protocol"].as_str().unwrap_or("tcp"))
        };
        self.own_host.iter().map(describe).collect()
    }
}

fn address(entry: &Value) -> Option<IpAddr> {
    text(&entry["host_ip"]).parse().ok().filter(|address: &IpAddr| !address.is_unspecified())
}

/// Returns an entry's fixed host port. Without a port, or with a range, Docker chooses one that is free.
fn fixed_port(entry: &Value) -> Option<u16> {
    text(&entry["published"]).parse().ok().filter(|port| *port != 0)
}

/// Checks that each port on all hosts leads to one target.
pub(super) fn check_unique(services: &BTreeMap<String, ComposeService>) -> Result<(), ComposeError> {
    let mut taken: Vec<(&ComposeService, Publish)> = Vec::new();
    for service in services.values() {
        for port in &service.ports.everywhere {
            // Two services of the file may be backends of one service of the cluster.
            let is_shared = |(other, theirs): &&(&ComposeService, Publish)| {
                other.cluster_service == service.cluster_service && theirs == port
            };
            let mut others = taken.iter().filter(|it| !is_shared(it));
            if let Some((other, number)) =
                others.find_map(|(other, theirs)| Some((other, theirs.shared_port(port)?)))
            {
                let cause = format!("{} publishes port {number}/{} too", other.name, port.protocol());
                let hint =
                    "choose another port, or give both `mode: host` and constraints that keep them apart";
                return Err(ComposeError::of_service(&service.name, "ports", cause, hint));
            }
            taken.push((service, *port));
        }
    }
    Ok(())
}
