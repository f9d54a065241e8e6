//! Finds the ports that the host's firewall closes, and the commands that open them.

use anyhow::Result;
use overlay_api::model::Protocol::{self, Tcp, Udp};
use overlay_api::model::{PortRange, Publish};
use overlay_api::text::{Hinted, list};
use overlay_core::config::Config;
use overlay_core::datapath::firewall::{Arrival, Closure, Family, ShutPort};

use super::table::{Table, TableOwner};
use super::{firewalld, ruleset};

/// Names the agent's closed ports, and how to open them. In a cluster, the other nodes try them instead. `outside` are the devices that
/// lead to the outside, for IPv4 and for IPv6. Blocks.
///
/// # Errors
/// The rules cannot be read.
pub fn closed_ports(config: &Config, outside: &[Option<String>; 2]) -> Result<Vec<Hinted>> {
    let (family, device) = match outside {
        [Some(device), _] => (Family::V4, device),
        [None, Some(device)] => (Family::V6, device),
        [None, None] => return Ok(Vec::new()),
    };
    let of_table = |table: &Table| {
        let is_closed =
            |&(protocol, port): &_| table.rules.closes(Arrival { device, family, protocol, port });
        // Containers' packets need either the tunnel's port or the data port.
        let tunnel = is_closed(&(Udp, config.data_port)).then_some((Udp, config.tunnel_port));
        let ports = [(Tcp, config.api_port), (Tcp, config.gossip_port), (Udp, config.gossip_port)];
        let closed: Vec<_> = ports.into_iter().chain(tunnel).filter(is_closed).collect();
        (!closed.is_empty()).then(|| describe(table, &closed, config))
    };
    let tables = ruleset::read(&config.vxlan_device, &mut Vec::new())?;
    Ok(tables
        .iter()
        .filter(|table| table.family.is_none_or(|it| it == family))
        .filter_map(of_table)
        .collect())
}

fn describe(table: &Table, closed: &[(Protocol, u16)], config: &Config) -> Hinted {
    let ranges =
        closed.iter().filter_map(|(protocol, port)| Some((*protocol, PortRange::new(*port, *port).ok()?)));
    let cure = match Frontend::of(table) {
        Some(frontend) => format!("run `{}`", frontend.opening(&Vec::from_iter(ranges))),
        None => "accept these ports there, at least from the other nodes".to_owned(),
    };
    let in_clear = closed.contains(&(Udp, config.tunnel_port)).then(|| {
        format!(
            "; a cluster without encryption needs {}/udp in place of {}/udp",
            config.data_port, config.tunnel_port
        )
    });
    let ports = Vec::from_iter(closed.iter().map(|(protocol, port)| format!("{port}/{protocol}")));
    let ports = list(&ports, closed.len());
    Hinted::new(format!("{} drops {ports}", table.name()), cure + &in_clear.unwrap_or_default())
}

/// Tells for each of these published ports what the strictest table does to it, if anything. `outside` is as for [`closed_ports`]. Blocks.
///
/// # Errors
/// The rules cannot be read.
pub fn shut_ports(ports: &[Publish], outside: &[Option<String>; 2]) -> Result<Vec<ShutPort>> {
    // The agent's own rules are in forward chains, which do not matter here.
    let tables = if ports.is_empty() { Vec::new() } else { ruleset::read("", &mut Vec::new())? };
    let [v4, v6] = outside.each_ref().map(Option::as_deref);
    let in_family = |port: &Publish, family: Family| {
        let own = if family == Family::V4 { v4 } else { v6 };
        let (device, protocol) = (own.or(v4).or(v6).unwrap_or_default(), port.protocol());
        let arrival = Arrival { device, family, protocol, port: port.published().first() };
        let tables = tables.iter().filter(|table| table.family.is_none_or(|it| it == family));
        tables.filter_map(|table| shut_port(table, port, arrival)).max_by_key(|shut| shut.closure)
    };
    let strictest = |port: &Publish| {
        let (public, in_lan) = match (port.address(), v4, v6) {
            (Some(address), ..) => return in_family(port, Family::of(address)),
            (_, Some(_), Some(_)) => {
                return ShutPort::of_both_families(
                    [Family::V4, Family::V6].map(|family| in_family(port, family)),
                );
            }
            (_, None, Some(_)) => (Family::V6, Family::V4),
            (.., None) => (Family::V4, Family::V6),
        };
        // A family without a default route may have clients in the LAN, and these must not get past `DOCKER-USER`.
        in_family(port, in_lan)
            .filter(|shut| shut.closure == Closure::Unasked)
            .or_else(|| in_family(port, public))
    };
    Ok(ports.iter().filter_map(strictest).collect())
}

fn shut_port(table: &Table, port: &Publish, arrival: Arrival<'_>) -> Option<ShutPort> {
    let (closure, chain) = table.rules.closure(arrival, port.targets().first())?;
    let (protocol, range) = (port.protocol(), port.published());
    let frontend = Frontend::of(table).filter(|_| closure != Closure::Unasked);
    let command = match (frontend, &table.source) {
        (Some(frontend), _) => frontend.opening(&[(protocol, range)]),
        (None, TableOwner::Iptables(it)) => {
            let target = if closure == Closure::Unasked { "DOCKER-USER" } else { "ACCEPT" };
            format!(
                "{} -t {} -I {chain} -p {protocol} --dport {} -j {target}",
                it.program,
                it.name,
                with_colon(range)
            )
        }
        (None, TableOwner::Nftables { name, .. }) => {
            format!("nft insert rule {name} {chain} {protocol} dport {range} accept")
        }
    };
    let firewall =
        frontend.map_or_else(|| format!("the firewall ({})", table.name()), |it| it.name().to_owned());
    Some(ShutPort { port: *port, closure, firewall, command })
}

/// A program that writes a firewall's rules.
#[derive(Clone, Copy)]
enum Frontend {
    Firewalld,
    Ufw,
}

impl Frontend {
    fn of(table: &Table) -> Option<Self> {
        let has_any = |chains: &[&str]| chains.iter().any(|chain| table.rules.has_chain(chain));
        match &table.source {
            TableOwner::Nftables { name, .. } if firewalld::is_its_table(name) => Some(Self::Firewalld),
            _ if has_any(&["INPUT_ZONES"]) => Some(Self::Firewalld),
            _ => has_any(&["ufw-user-input", "ufw6-user-input"]).then_some(Self::Ufw),
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Firewalld => "firewalld",
            Self::Ufw => "ufw",
        }
    }

    /// The command that opens these ports to everybody.
    fn opening(self, ports: &[(Protocol, PortRange)]) -> String {
        let ports = ports.iter();
        match self {
            Self::Firewalld => {
                let flags = String::from_iter(
                    ports.map(|(protocol, range)| format!(" --add-port={range}/{protocol}")),
                );
                format!("firewall-cmd --permanent{flags} && firewall-cmd --reload")
            }
            Self::Ufw => {
                let rule =
                    |(protocol, range): &(_, _)| format!("ufw allow {}/{protocol}", with_colon(*range));
                Vec::from_iter(ports.map(rule)).join(" && ")
            }
        }
    }
}

fn with_colon(range: PortRange) -> String {
    range.to_string().replace('-', ":")
}
