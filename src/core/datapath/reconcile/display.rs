//! Descriptions of plan steps, for logs and `overlayctl status`.

use std::fmt;

use super::links::LinkAction;
use super::tables::{
    BackendEntry, BackendLocation, Destination, PortKey, Program, ServiceAction, TableAction, TablesByFamily,
};
use crate::services::lb::{MaglevTable, Region};

impl fmt::Display for LinkAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateVxlan(vxlan) => {
                write!(f, "create the VXLAN device {} on port {}", vxlan.name, vxlan.port)
            }
            Self::CreateGateway(name) => write!(f, "create the gateway device {name}"),
            Self::CreateVeth(veth) => {
                write!(
                    f,
                    "create veth {} with {} in {}",
                    veth.host_ifname,
                    veth.ifname,
                    veth.netns.path.display()
                )
            }
            Self::SetMtu(veth) => write!(
                f,
                "set the MTU of {} and of {} in {} to {}",
                veth.host_ifname,
                veth.ifname,
                veth.netns.path.display(),
                veth.mtu
            ),
            Self::SetGsoMaxSize(veth) => {
                write!(f, "set gso_max_size of both ends of {} to {}", veth.host_ifname, veth.gso_max_size)
            }
            Self::CompleteVeth(veth) => {
                write!(f, "complete {} of {} in {}", veth.ifname, veth.host_ifname, veth.netns.path.display())
            }
            Self::RepairVeth(veth) => write!(f, "repair veth {}", veth.host_ifname),
            Self::RouteUdpReplies(veth) => {
                write!(
                    f,
                    "route the replies of published UDP ports through {} in {}",
                    veth.ifname,
                    veth.netns.path.display()
                )
            }
            Self::SetUp(name) => write!(f, "set {name} up"),
            Self::Delete(name) => write!(f, "remove the device {name}"),
        }
    }
}

impl fmt::Display for TableAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PutNode(node) => write!(
                f,
                "write this node's VTEP {} on device {} with data port {}",
                node.vtep, node.underlay_ifindex, node.data_port
            ),
            Self::PutNetwork(vni, entry) => write!(f, "write network {vni} with MTU {}", entry.mtu),
            Self::DeleteNetwork(vni) => write!(f, "remove network {vni}"),
            Self::PutFdb(vni, mac, to) => write!(f, "write FDB entry {mac} in network {vni}: {to}"),
            Self::DeleteFdb(vni, mac) => write!(f, "remove FDB entry {mac} in network {vni}"),
            Self::PutNeighbour(vni, address, mac) => {
                write!(f, "write neighbour {address} in network {vni}: {mac}")
            }
            Self::DeleteNeighbour(vni, address) => write!(f, "remove neighbour {address} in network {vni}"),
            Self::PutVtep(vtep, entry) => write!(f, "write peer {vtep} with MTU {}", entry.mtu),
            Self::DeleteVtep(vtep) => write!(f, "remove peer {vtep}"),
            Self::PutSource(ifindex, source) => {
                write!(f, "allow device {ifindex} to send as {} in network {}", source.mac, source.vni)
            }
            Self::DeleteSource(ifindex) => write!(f, "no longer allow device {ifindex} to send"),
        }
    }
}

impl fmt::Display for ServiceAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PutBackend(slot, backend) => write!(f, "write backend {slot}: {backend}"),
            Self::DeleteBackend(slot) => write!(f, "remove backend {slot}"),
            Self::WriteTable(region, _) => write!(f, "write a Maglev table to {region}"),
            Self::PutService(slot, entry) => write!(
                f,
                "write service {slot} ({:?}): ingress mode with {}; host mode with {}",
                entry.service, entry.all, entry.local
            ),
            Self::DeleteService(slot) => write!(f, "remove service {slot}"),
            Self::PutVip(vni, address, entry) => write!(
                f,
                "write virtual address {address} in network {vni}: service {} with {}",
                entry.service,
                TableTarget(entry.table)
            ),
            Self::DeleteVip(vni, address) => write!(f, "remove virtual address {address} in network {vni}"),
            Self::PutPort(key, entry) => {
                let backends = if entry.local_only { ", only local backends" } else { "" };
                let clients = if entry.restricted { ", not open to all clients" } else { "" };
                let tables =
                    entry.own_tables.map(|slot| format!(", with the tables of {slot}")).unwrap_or_default();
                write!(
                    f,
                    "write {key}: port {} of service {}{backends}{clients}{tables}",
                    entry.target, entry.service
                )
            }
            Self::DeletePort(key) => write!(f, "remove {key}"),
            Self::PutClients(service, net) => write!(f, "let {net} use the ports of service {service}"),
            Self::DeleteClients(service, net) => {
                write!(f, "no longer let {net} use the ports of service {service}")
            }
            Self::PutLocalBackend(vni, mac, slot) => {
                write!(f, "write local backend {mac} in network {vni}: backend {slot}")
            }
            Self::DeleteLocalBackend(vni, mac) => {
                write!(f, "remove local backend {mac} in network {vni}")
            }
            Self::PutAddress(address, _) => write!(f, "open published ports on {address}"),
            Self::DeleteAddress(address) => write!(f, "close published ports on {address}"),
            Self::SetLookups(lookups) => f.write_str(match (lookups.vips, lookups.ports) {
                (false, false) => "look up no services",
                (true, false) => "look up virtual addresses",
                (false, true) => "look up published ports",
                (true, true) => "look up virtual addresses and published ports",
            }),
        }
    }
}

impl fmt::Display for PortKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} port {}", self.protocol, self.port)?;
        self.address.map_or(Ok(()), |address| write!(f, " on {address}"))
    }
}

impl fmt::Display for BackendEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let drained = if self.accepts { "" } else { " (drained)" };
        write!(f, "{:?} of service {}{drained} ", self.endpoint, self.service)?;
        match self.location {
            BackendLocation::Local { ifindex } => write!(f, "on local device {ifindex}"),
            BackendLocation::Remote { vtep, mtu, returns } => {
                let returns = if returns { ", replies return here" } else { "" };
                write!(f, "on peer {vtep} with MTU {mtu}{returns}")
            }
        }
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entries {} to {}", self.offset(), self.end() - 1)
    }
}

impl fmt::Display for TablesByFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} for IPv4 and {} for IPv6", TableTarget(self.v4), TableTarget(self.v6))
    }
}

/// The Maglev table that an entry refers to, or none.
struct TableTarget(Option<MaglevTable>);

impl fmt::Display for TableTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(table) => write!(f, "{}", table.region),
            None => f.write_str("no table"),
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local { ifindex } => write!(f, "on local device {ifindex}"),
            Self::Remote { vtep, forward: false } => write!(f, "on peer {vtep}"),
            Self::Remote { vtep, forward: true } => write!(f, "on peer {vtep}, forwards packets"),
        }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TcEndpoint => "tc_endpoint",
            Self::TcUnderlay => "tc_underlay",
            Self::TcOverlay => "tc_overlay",
            Self::TcVpnGuard => "tc_vpn_guard",
            Self::TcGateway => "tc_gateway",
            Self::TcGuard => "tc_guard",
            Self::TcHost => "tc_host",
            Self::TcClient => "tc_client",
            Self::TcEthernet => "tc_ethernet",
            Self::XdpUnderlay => "xdp_underlay",
        })
    }
}

impl Program {
    /// Describes where the program is attached, as in "tc_guard on the egress of eth0".
    pub fn on(self, ifname: &str) -> String {
        let direction = match self {
            Self::TcEndpoint
            | Self::TcUnderlay
            | Self::TcOverlay
            | Self::TcClient
            | Self::TcEthernet
            | Self::TcGateway => "ingress",
            Self::TcGuard | Self::TcHost | Self::TcVpnGuard => "egress",
            Self::XdpUnderlay => "XDP",
        };
        format!("{self} on the {direction} of {ifname}")
    }
}
