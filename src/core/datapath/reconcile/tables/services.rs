//! The part of the BPF maps that is about services: published ports, virtual addresses, and backends.
//!
//! A published port refers to a service. A service and a virtual address refer to Maglev tables, and those refer to
//! backends by slot. This module does not hold the content of Maglev tables, only their regions and the digests that
//! identify the content.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use overlay_api::model::{
    Affinity, EndpointId, MacAddr, Protocol, ServiceId, SourceIp, Unavailable, Vni, Weight,
};

use super::table::{Entries, tables};
use crate::services::lb::{BackendSlot, Generation, MaglevTable, Region, ServiceSlot};

tables! {
    /// The service tables, either desired or observed.
    struct ServiceTables {
        /// The lookups that the BPF programs make.
        lookups: Lookups,
    }

    /// One step of a plan. It writes an entry, which may exist already, removes one, or writes a Maglev table.
    enum ServiceAction {
        /// Writes a Maglev table to a region that is not in use.
        WriteTable(region: Region, slots: Vec<BackendSlot>) {
            shows("write a Maglev table to {region}"),
        }
        /// Sets the lookups that the BPF programs make.
        SetLookups(lookups: Lookups) {
            shows("look up {lookups}"),
            sets(lookups = *lookups),
        }
    }

    /// All backends of the services. A slot without an entry is free.
    backends: Backends(slot: BackendSlot) -> backend: BackendEntry {
        PutBackend("write backend {slot}: {backend}"),
        DeleteBackend("remove backend {slot}"),
    }

    /// The slots of the local backends, by network and MAC address. With a floating address, those of the other backends as well.
    local_backends: LocalBackends(vni: Vni, mac: MacAddr) -> slot: BackendSlot {
        PutLocalBackend("write local backend {mac} in network {vni}: backend {slot}"),
        DeleteLocalBackend("remove local backend {mac} in network {vni}"),
    }

    /// The services that the ports and virtual addresses refer to. A slot without an entry is free.
    services: Services(slot: ServiceSlot) -> entry: ServiceEntry {
        PutService(
            "write service {slot} ({:?}): ingress mode with {}; host mode with {}",
            entry.service, entry.all, entry.local
        ),
        DeleteService("remove service {slot}"),
    }

    /// The tables for the clients that would reach a backend on a port on which it is out.
    detours: Detours(backend: BackendSlot, asked: AskedPort) -> tables: TablesByFamily {
        PutDetour("lead {asked} past backend {backend}, to {tables}"),
        DeleteDetour("no longer lead {asked} past backend {backend}"),
    }

    /// The virtual addresses in networks that have a local endpoint.
    vips: Vips(vni: Vni, address: IpAddr) -> entry: VipEntry {
        PutVip(
            "write virtual address {address} in network {vni}: service {} with {}",
            entry.service, TableTarget(entry.table)
        ),
        DeleteVip("remove virtual address {address} in network {vni}"),
    }

    /// The clients that may use the ports of services that are not open to all.
    clients: Clients(service: ServiceSlot, subnet: IpNet) {
        PutClients("let {subnet} use the ports of service {service}"),
        DeleteClients("no longer let {subnet} use the ports of service {service}"),
    }

    /// The published ports that are open on this node.
    ports: Ports(key: PortKey) -> entry: PortEntry {
        PutPort("write {key}: {entry}"),
        DeletePort("remove {key}"),
    }

    /// The host's addresses on which published ports are open; empty if no port is published.
    addresses: Addresses(address: IpAddr) -> entry: AddressEntry {
        PutAddress("open published ports on {address}"),
        DeleteAddress("close published ports on {address}"),
    }
}

/// What the data path knows about an address of the host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AddressEntry {
    /// The interface index of the VPN that has this IPv6 address, if the host's default route leads there. BPF programs may find
    /// another default route: the kernel does not apply IPv6 rules with `suppress_prefixlength` for them.
    pub vpn: Option<u32>,
}

/// Switches for lookups. A BPF program skips a lookup that would find nothing, so services cost no time on a node
/// without them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lookups {
    /// Whether there is a virtual address to look up.
    pub vips: bool,
    /// Whether there is a published port to look up.
    pub ports: bool,
    /// Whether there is a port that is published on one address only.
    pub bound_ports: bool,
    /// Whether to look up ports for clients behind the underlay device.
    pub underlay_clients: bool,
    /// Whether to look up no routes to peers, because the node's address is on a VPN. If that goes, the default route must not
    /// take its place.
    pub vpn_only: bool,
    /// Whether there is a floating address to look up.
    pub floating: bool,
    /// Whether there is a detour to look up.
    pub detours: bool,
    /// Whether to ask the host's firewall about new clients.
    pub screens: bool,
    /// Whether to look up no ports for the host's own processes. The firewall's verdicts arrive on loopback all the same.
    pub no_loopback_clients: bool,
}

/// A port of a service, as its clients ask for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AskedPort {
    /// The protocol.
    pub protocol: Protocol,
    /// The number.
    pub port: u16,
    /// Whether it is a published port, and none of a virtual address.
    pub is_published: bool,
}

/// A published port of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortKey {
    /// The protocol.
    pub protocol: Protocol,
    /// The port that clients connect to.
    pub port: u16,
    /// The address on which the port is open; `None` for all addresses of the host.
    pub address: Option<IpAddr>,
}

/// A published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortEntry {
    /// The slot of the port's service.
    pub service: ServiceSlot,
    /// The port on the backends.
    pub target: u16,
    /// The source address that the backends see.
    pub source_ip: SourceIp,
    /// Whether only local backends serve the port. Then [`ServiceEntry::local`] has the Maglev table.
    pub local_only: bool,
    /// Whether only the clients in [`ServiceTables::clients`] may use the port.
    pub restricted: bool,
    /// The slot whose Maglev tables apply in place of the service's, because the port has other backends than the rest. It is
    /// at most [`PortEntry::OWN_TABLES_MAX`].
    pub own_tables: Option<ServiceSlot>,
}

impl PortEntry {
    /// The highest slot that an entry has room for in [`PortEntry::own_tables`].
    pub const OWN_TABLES_MAX: u32 = 8191;
}

/// A service's virtual address in one network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VipEntry {
    /// The slot of the service.
    pub service: ServiceSlot,
    /// The Maglev table of the backends that are in this network and have an address of the same family.
    pub table: Option<MaglevTable>,
}

/// The parameters of a service for its published ports. If a table is missing, no backend takes new flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServiceEntry {
    /// The service's id.
    pub service: ServiceId,
    /// The tables of all backends, if the service has ports in ingress mode.
    pub all: TablesByFamily,
    /// The tables of the local backends, if the service has ports in host mode.
    pub local: TablesByFamily,
    /// Whether all flows of a client go to the same backend.
    pub affinity: Affinity,
    /// The source address that backends see on published ports.
    pub source_ip: SourceIp,
    /// Whether replies take the direct way without a proof that they reach clients behind a router.
    pub replies_directly: bool,
    /// Whether the host's firewall is not asked about its clients.
    pub ignores_firewall: bool,
    /// How the data path answers clients if there is no table.
    pub unavailable: Unavailable,
    /// The number of containers that take new flows, up to 2. If one refuses a client, the data path lets it try another.
    pub accepting: u8,
}

/// The Maglev tables for IPv4 and IPv6 clients. They are the same table if the backends are the same.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TablesByFamily {
    /// The table of the backends with an IPv4 address.
    pub v4: Option<MaglevTable>,
    /// The table of the backends with an IPv6 address.
    pub v6: Option<MaglevTable>,
}

/// A backend. A drained backend keeps its entry, so its existing flows continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackendEntry {
    /// The slot of the backend's service.
    pub service: ServiceSlot,
    /// The endpoint's id.
    pub endpoint: EndpointId,
    /// Distinguishes the backend from earlier ones in the same slot.
    pub generation: Generation,
    /// The endpoint's network.
    pub vni: Vni,
    /// The endpoint's MAC address.
    pub mac: MacAddr,
    /// The endpoint's IPv4 address.
    pub ip4: Option<Ipv4Addr>,
    /// The endpoint's IPv6 address.
    pub ip6: Option<Ipv6Addr>,
    /// The endpoint's location.
    pub location: BackendLocation,
    /// The backend's share of new flows.
    pub weight: Weight,
    /// Whether the backend takes new flows.
    pub accepts: bool,
    /// Whether it takes them only for its virtual address, and not for published ports. It is false unless it `accepts`.
    pub vip_only: bool,
}

/// The location of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackendLocation {
    /// The backend is on this node.
    Local {
        /// The interface index of the veth pair's host end.
        ifindex: u32,
    },
    /// The backend is on a peer.
    Remote {
        /// The address of the peer's VTEP.
        vtep: IpAddr,
        /// The size in bytes of the largest inner IP packet that can reach the peer.
        mtu: u16,
        /// Whether the backend's replies to clients outside must return through this node.
        returns: bool,
    },
}

impl ServiceTables {
    /// The maximum number of host addresses.
    pub const ADDRESSES_MAX: usize = 4096;
    /// The maximum number of ports that are open on one address only.
    pub const BOUND_PORTS_MAX: usize = 65_536;
    /// The maximum number of networks of clients, of all services.
    pub const CLIENTS_MAX: usize = 65_536;
    /// The maximum number of detours.
    pub const DETOURS_MAX: usize = 4096;

    /// Returns the Maglev tables that the entries refer to. A table may occur several times.
    pub fn maglev(&self) -> impl Iterator<Item = MaglevTable> {
        let services = self.services.values().flat_map(ServiceEntry::maglev);
        let detours = self.detours.values().flat_map(|tables| [tables.v4, tables.v6]).flatten();
        services.chain(detours).chain(self.vips.values().filter_map(|vip| vip.table))
    }
}

impl ServiceEntry {
    /// Returns the Maglev tables that the service refers to. A table may occur several times.
    pub fn maglev(&self) -> impl Iterator<Item = MaglevTable> + use<> {
        [self.all.v4, self.all.v6, self.local.v4, self.local.v6].into_iter().flatten()
    }
}

impl fmt::Display for Lookups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.vips, self.ports) {
            (false, false) => "no services",
            (true, false) => "virtual addresses",
            (false, true) => "published ports",
            (true, true) => "virtual addresses and published ports",
        })
    }
}

impl fmt::Display for AskedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_published { "published" } else { "virtual" };
        write!(f, "the {kind} port {}/{}", self.port, self.protocol)
    }
}

impl fmt::Display for PortEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let backends = if self.local_only { ", only local backends" } else { "" };
        let clients = if self.restricted { ", not open to all clients" } else { "" };
        write!(f, "port {} of service {}{backends}{clients}", self.target, self.service)?;
        self.own_tables.map_or(Ok(()), |slot| write!(f, ", with the tables of {slot}"))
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
