//! The ports of a service. Overlay publishes them on all hosts, but for those that make sense only on the container's own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use overlay_api::model::{PortRange, Protocol, Publish, PublishMode};
use overlay_core::services::families::{self, Families};
use serde_json::Value;

use super::networks::host_binding;
use super::{ComposeService, ProjectNetwork};
use crate::compose::ComposeError;
use crate::compose::json::{entries, items, text};
use overlay_core::cluster::intent::MAX_PUBLISHED;

/// The number of consecutive ports that become a range again, since Compose lists each. Fewer keep their own health checks.
const MIN_RANGE: usize = 5;

#[derive(Debug, Clone, Default)]
pub(crate) struct Ports {
    /// The ports that are open on all hosts, including those of the user's label.
    pub(crate) everywhere: Vec<Publish>,
    /// The address families for which each of them is open.
    pub(crate) families: BTreeMap<Publish, Families>,
    /// Whether an entry has no address.
    pub(crate) lacks_address: bool,
    /// Whether a port is only for IPv6, which the service's own networks lack.
    pub(crate) needs_nat64: bool,
    /// The entries that stay Docker's.
    pub(crate) own_host: Vec<Value>,
    /// The TCP ports on which the file says that the container listens.
    pub(crate) listed: BTreeSet<u16>,
}

impl Ports {
    /// Reads the ports of a service that is in these networks.
    pub(super) fn read(
        service: &str,
        settings: &Value,
        networks: &[&ProjectNetwork],
    ) -> Result<Self, ComposeError> {
        let own = networks.iter().filter_map(|network| match network {
            ProjectNetwork::Own { network, .. } => Some(network).filter(|it| !it.options.internal),
            _ => None,
        });
        let has_ipv6 = own.clone().flat_map(|it| &it.subnets).any(|subnet| subnet.addr().is_ipv6());
        let can_publish =
            own.count() > 0 || networks.iter().any(|it| matches!(it, ProjectNetwork::External(_)));
        let mut ports = Self::default();
        let mut single = BTreeMap::new();
        for entry in items(&settings["ports"]) {
            let target =
                entry["target"].as_u64().and_then(|port| u16::try_from(port).ok()).unwrap_or_default();
            let protocol = entry["protocol"].as_str().unwrap_or("tcp").parse().ok();
            ports.listed.extend((protocol == Some(Protocol::Tcp)).then_some(target));
            ports.lacks_address |= text(&entry["host_ip"]).is_empty();
            let open = Families::of_address(text(&entry["host_ip"]));
            let is_for_all = can_publish && entry["mode"] != "host" && address(entry).is_none();
            match protocol.zip(fixed_port(entry)).filter(|_| is_for_all) {
                Some((protocol, published)) => add(&mut single, (protocol, published, target), open),
                None => ports.own_host.push(entry.clone()),
            }
        }
        let exposed = items(&settings["expose"]).iter().map(|port| text(port).trim_end_matches("/tcp"));
        ports.listed.extend(exposed.filter_map(|port| port.parse::<u16>().ok()));
        let refuse = |key, cause: String, hint: &str| ComposeError::of_service(service, key, cause, hint);
        let single = Vec::from_iter(single);
        let follows = |(one, open): &((Protocol, u16, u16), Families),
                       (next, same): &((Protocol, u16, u16), Families)| {
            open == same
                && (one.0, one.1.checked_add(1), one.2.checked_add(1)) == (next.0, Some(next.1), Some(next.2))
        };
        for run in single
            .chunk_by(follows)
            .flat_map(|run| run.chunks(if run.len() < MIN_RANGE { 1 } else { run.len() }))
        {
            let ((protocol, first, target), open) = run[0];
            let ((_, last, _), _) = run[run.len() - 1];
            let publish = PortRange::new(first, last)
                .and_then(|range| Publish::new(range, target, protocol, PublishMode::Ingress));
            ports.publish(
                publish.map_err(|error| refuse("ports", error.to_string(), "correct the port"))?,
                open,
            );
        }
        let label = text(&settings["labels"]["overlay.publish"]);
        for word in overlay_api::text::items(label) {
            let hint = "write ports as in 8080:80,53:53/udp";
            let invalid = |_| refuse("labels", format!("overlay.publish has {word:?}"), hint);
            let (publish, open) = families::parse(word).map_err(invalid)?;
            ports.publish(publish, open);
        }
        ports.needs_nat64 = !has_ipv6 && ports.families.values().any(|open| *open == Families::Ipv6);
        if ports.everywhere.len() > MAX_PUBLISHED {
            let cause = format!("a service publishes at most {MAX_PUBLISHED} ports or ranges on all hosts");
            return Err(refuse("ports", cause, "use ranges, or give some ports `mode: host`"));
        }
        Ok(ports)
    }

    fn publish(&mut self, port: Publish, open: Families) {
        if !self.families.contains_key(&port) {
            self.everywhere.push(port);
        }
        add(&mut self.families, port, open);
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

    /// Whether one of these ports shall be open only at one address.
    pub(crate) fn confines(&self, ports: &Publish) -> bool {
        let has_protocol = |it: &&Value| (it["protocol"] == "udp") == (ports.protocol() == Protocol::Udp);
        let bound = self.own_host.iter().filter(has_protocol).filter(|it| address(it).is_some());
        bound.filter_map(fixed_port).any(|port| ports.published().contains(port))
            && !self.everywhere.contains(ports)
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

/// Opens a port for further families.
fn add<Port: Ord>(ports: &mut BTreeMap<Port, Families>, port: Port, open: Families) {
    let before = ports.entry(port).or_insert(open);
    if *before != open {
        *before = Families::Both;
    }
}

/// Gives the ports without an address that of their service's networks, as a bridge with `host_binding_ipv4` does. Which bridge
/// publishes a port depends on Docker's version, so any of the networks counts.
pub(super) fn bind_to_networks(document: &mut Value) -> Result<(), ComposeError> {
    let networks = document["networks"].clone();
    for (name, settings) in document["services"].as_object_mut().into_iter().flatten() {
        let addresses = BTreeSet::from_iter(
            entries(&settings["networks"]).filter_map(|(key, _)| host_binding(&networks[key])),
        );
        let Some(address) = addresses.first() else { continue };
        let ports = settings.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten();
        for port in ports.filter(|it| text(&it["host_ip"]).is_empty()).filter_map(Value::as_object_mut) {
            if addresses.len() > 1 {
                let cause = "its networks bind ports to different addresses";
                return Err(ComposeError::of_service(name, "ports", cause, "give each port its address"));
            }
            port.insert("host_ip".to_owned(), (*address).into());
        }
    }
    Ok(())
}

/// Moves the ports of a service that have one of these addresses into its label `overlay.publish`.
pub(super) fn move_to_label(settings: &mut Value, addresses: &BTreeSet<IpAddr>) {
    let mut words = Vec::new();
    let Some(entries) = settings.get_mut("ports").and_then(Value::as_array_mut) else { return };
    entries.retain(|entry| {
        let Some((at, port)) = address(entry).filter(|at| addresses.contains(at)).zip(fixed_port(entry))
        else {
            return true;
        };
        let protocol = entry["protocol"].as_str().unwrap_or("tcp");
        words.push(format!("{}:{}/{protocol}", SocketAddr::new(at, port), entry["target"]));
        false
    });
    if !words.is_empty() {
        let label = &mut settings["labels"]["overlay.publish"];
        *label = format!("{},{}", text(label), words.join(",")).into();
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
                return Err(service.error("ports", cause, hint));
            }
            taken.push((service, *port));
        }
    }
    Ok(())
}
