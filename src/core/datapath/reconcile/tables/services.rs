//! The part of the BPF maps that is about services: published ports, virtual addresses, and backends.
//!
//! A published port refers to a service. A service and a virtual address refer to Maglev tables, and those refer to
//! backends by slot. This module does not hold the content of Maglev tables, only their regions and the digests that
//! identify the content.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use overlay_api::model::{
    Affinity, EndpointId, MacAddr, Protocol, ServiceId, SourceIp, Unavailable, Vni, Weight,
};

use crate::services::lb::{BackendSlot, Generation, MaglevTable, Region, ServiceSlot};

/// The service tables, either desired or observed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceTables {
    /// The published ports that are open on this node.
    pub ports: BTreeMap<PortKey, PortEntry>,
    /// The clients that may use the ports of services that are not open to all.
    pub clients: BTreeSet<(ServiceSlot, IpNet)>,
    /// The virtual addresses in networks that have a local endpoint.
    pub vips: BTreeMap<(Vni, IpAddr), VipEntry>,
    /// The services that the ports and virtual addresses refer to.
    pub services: BTreeMap<ServiceSlot, ServiceEntry>,
    /// All backends of these services.
    pub backends: BTreeMap<BackendSlot, BackendEntry>,
    /// The slots of the local backends, by network and MAC address.
    pub local_backends: BTreeMap<(Vni, MacAddr), BackendSlot>,
    /// The host's addresses on which published ports are open; empty if no port is published.
    pub addresses: BTreeMap<IpAddr, AddressEntry>,
    /// The lookups that the BPF programs make.
    pub lookups: Lookups,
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

/// One step of a plan. It writes an entry, which may exist already, removes one, or writes a Maglev table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceAction {
    /// Writes a backend.
    PutBackend(BackendSlot, BackendEntry),
    /// Removes a backend, so its slot is free.
    DeleteBackend(BackendSlot),
    /// Writes a Maglev table to a region that is not in use.
    WriteTable(Region, Vec<BackendSlot>),
    /// Writes a service.
    PutService(ServiceSlot, ServiceEntry),
    /// Removes a service, so its slot is free.
    DeleteService(ServiceSlot),
    /// Writes a virtual address.
    PutVip(Vni, IpAddr, VipEntry),
    /// Removes a virtual address.
    DeleteVip(Vni, IpAddr),
    /// Writes a published port.
    PutPort(PortKey, PortEntry),
    /// Removes a published port.
    DeletePort(PortKey),
    /// Lets clients use the ports of a service that is not open to all.
    PutClients(ServiceSlot, IpNet),
    /// No longer lets clients use the ports of such a service.
    DeleteClients(ServiceSlot, IpNet),
    /// Records that a local endpoint is this backend.
    PutLocalBackend(Vni, MacAddr, BackendSlot),
    /// Records that a local endpoint is no longer a backend.
    DeleteLocalBackend(Vni, MacAddr),
    /// Opens the published ports on an address of the host.
    PutAddress(IpAddr, AddressEntry),
    /// Closes the published ports on an address of the host.
    DeleteAddress(IpAddr),
    /// Sets the lookups that the BPF programs make.
    SetLookups(Lookups),
}

impl ServiceTables {
    /// The maximum number of host addresses.
    pub const ADDRESSES_MAX: usize = 4096;
    /// The maximum number of ports that are open on one address only.
    pub const BOUND_PORTS_MAX: usize = 65_536;
    /// The maximum number of networks of clients, of all services.
    pub const CLIENTS_MAX: usize = 65_536;

    /// Applies a step to the tables, with the same result as in the kernel.
    pub fn apply(&mut self, action: &ServiceAction) {
        match *action {
            ServiceAction::PutBackend(slot, entry) => drop(self.backends.insert(slot, entry)),
            ServiceAction::DeleteBackend(slot) => drop(self.backends.remove(&slot)),
            ServiceAction::WriteTable(..) => {}
            ServiceAction::PutService(slot, entry) => drop(self.services.insert(slot, entry)),
            ServiceAction::DeleteService(slot) => drop(self.services.remove(&slot)),
            ServiceAction::PutVip(vni, address, entry) => drop(self.vips.insert((vni, address), entry)),
            ServiceAction::DeleteVip(vni, address) => drop(self.vips.remove(&(vni, address))),
            ServiceAction::PutPort(key, entry) => drop(self.ports.insert(key, entry)),
            ServiceAction::DeletePort(key) => drop(self.ports.remove(&key)),
            ServiceAction::PutClients(service, net) => drop(self.clients.insert((service, net))),
            ServiceAction::DeleteClients(service, net) => drop(self.clients.remove(&(service, net))),
            ServiceAction::PutLocalBackend(vni, mac, slot) => {
                self.local_backends.insert((vni, mac), slot);
            }
            ServiceAction::DeleteLocalBackend(vni, mac) => drop(self.local_backends.remove(&(vni, mac))),
            ServiceAction::PutAddress(address, entry) => drop(self.addresses.insert(address, entry)),
            ServiceAction::DeleteAddress(address) => drop(self.addresses.remove(&address)),
            ServiceAction::SetLookups(lookups) => self.lookups = lookups,
        }
    }

    /// Returns the Maglev tables that the entries refer to. A table may occur several times.
    pub fn maglev(&self) -> impl Iterator<Item = MaglevTable> {
        let services = self.services.values().flat_map(ServiceEntry::maglev);
        services.chain(self.vips.values().filter_map(|vip| vip.table))
    }
}

impl ServiceEntry {
    /// Returns the Maglev tables that the service refers to. A table may occur several times.
    pub fn maglev(&self) -> impl Iterator<Item = MaglevTable> + use<> {
        [self.all.v4, self.all.v6, self.local.v4, self.local.v6].into_iter().flatten()
    }
}
