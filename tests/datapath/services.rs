//! Services for the golden tests. The tables are written through the same API that the agent uses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use overlay_api::model::{Affinity, EndpointId, Protocol, ServiceId, SourceIp, Unavailable, Weight};
use overlay_core::datapath::reconcile::floating::FloatingEntry;
use overlay_core::datapath::reconcile::tables::{
    AddressEntry, BackendEntry, BackendLocation, Destination, Lookups, PortEntry, PortKey, ServiceAction,
    ServiceEntry, Source, TableAction, TablesByFamily, VipEntry,
};
use overlay_core::services::lb::{BackendSlot, Generation, MaglevTable, Region, ServiceSlot, Slot as _};

use crate::lab::{self, address, ip};
use crate::node::TestNode;

const LOOKUPS: Lookups = Lookups {
    vips: true,
    ports: true,
    bound_ports: true,
    underlay_clients: true,
    vpn_only: false,
    floating: false,
    detours: false,
    screens: false,
    no_loopback_clients: false,
};

/// The virtual address of a service in network 100.
pub(crate) fn vip(service: u8, v6: bool) -> IpAddr {
    if v6 { ip(&format!("fd00:1::{service}:0")) } else { ip(&format!("10.1.1.{service}")) }
}

/// A node whose tables have services.
pub(crate) struct TestServices {
    pub(crate) node: TestNode,
    /// Whether the ports that a test publishes from now on use SNAT.
    pub(crate) source_ip: SourceIp,
    /// Whether these ports are open to some clients only.
    pub(crate) restricted: bool,
    /// The address on which these ports are open; `None` for all.
    pub(crate) address: Option<IpAddr>,
    /// The number of Maglev tables written so far.
    tables: u32,
}

impl TestServices {
    /// Creates the node of [`TestNode::new`] without services. Here, endpoint 1 has an IPv6 address too.
    pub(crate) fn new(v6: bool) -> Self {
        Self::on(TestNode::new(v6))
    }

    /// The same with the node of [`TestNode::growing`]. The first service with affinity makes a map grow.
    pub(crate) fn growing() -> Self {
        Self::on(TestNode::growing(false))
    }

    fn on(mut node: TestNode) -> Self {
        let (ip4, ip6) = endpoint_addresses(1);
        let source = Source {
            vni: lab::vni(),
            mac: lab::mac(1),
            ip4,
            ip6,
            forward: false,
            serves: true,
            is_host: false,
        };
        node.data_path.apply(&TableAction::PutSource(node.netns.ifindex("ep1"), source)).unwrap();
        let mut services =
            Self { node, source_ip: SourceIp::Preserve, restricted: false, address: None, tables: 0 };
        services.apply(&ServiceAction::SetLookups(LOOKUPS));
        services
    }

    pub(crate) fn apply(&mut self, action: &ServiceAction) {
        self.node.data_path.apply_service(action).unwrap();
    }

    /// Adds a service with these endpoints as backends, and with its virtual addresses.
    pub(crate) fn add_service(&mut self, service: u8, endpoints: &[usize], affinity: Affinity) {
        for endpoint in endpoints {
            self.set_backend(service, *endpoint);
        }
        let entry = ServiceEntry { affinity, ..service_entry(service) };
        self.apply(&ServiceAction::PutService(service_slot(service), entry));
        self.set_vip_backends(service, endpoints);
    }

    /// Makes a service drop packets silently while it has no backend.
    pub(crate) fn drop_without_backend(&mut self, service: u8) {
        let entry = ServiceEntry { unavailable: Unavailable::Drop, ..service_entry(service) };
        self.apply(&ServiceAction::PutService(service_slot(service), entry));
    }

    /// Gives a service's slot to another service, which has no backend.
    pub(crate) fn pass_slot(&mut self, from: u8, to: u8) {
        self.apply(&ServiceAction::PutService(service_slot(from), service_entry(to)));
    }

    /// Publishes an existing service on `port` for TCP and UDP.
    pub(crate) fn publish(&mut self, service: u8, endpoints: &[usize], port: u16, target: u16) {
        let table = self.write_table(endpoints);
        let all = TablesByFamily { v4: table, v6: table };
        self.apply(&ServiceAction::PutService(
            service_slot(service),
            ServiceEntry { all, source_ip: self.source_ip, ..service_entry(service) },
        ));
        let source_ip = self.source_ip;
        let (local_only, restricted) = (false, self.restricted);
        let entry = PortEntry {
            service: service_slot(service),
            target,
            source_ip,
            local_only,
            restricted,
            own_tables: None,
        };
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            self.apply(&ServiceAction::PutPort(PortKey { protocol, port, address: self.address }, entry));
        }
        let tables = self.node.data_path.observe().unwrap();
        for endpoint in endpoints {
            let (vni, mac) = (lab::vni(), lab::mac(*endpoint));
            if matches!(tables.fdb[&(vni, mac)], Destination::Local { .. }) {
                self.apply(&ServiceAction::PutLocalBackend(vni, mac, backend_slot(*endpoint)));
            }
        }
    }

    /// Publishes one service for each of the first `endpoints` endpoints, which is its only backend. The first service
    /// gets the port `first_port`, and each following one the next port.
    pub(crate) fn publish_service_per_endpoint(&mut self, endpoints: usize, first_port: u16, target: u16) {
        for endpoint in 0..endpoints {
            let service = endpoint as u8 + 1;
            self.add_service(service, &[endpoint], Affinity::None);
            self.publish(service, &[endpoint], first_port + endpoint as u16, target);
        }
    }

    /// Adds an address of the host, at which clients reach published ports.
    pub(crate) fn add_host_address(&mut self, address: IpAddr) {
        self.apply(&ServiceAction::PutAddress(address, AddressEntry::default()));
    }

    /// Makes an address of the host a floating address.
    pub(crate) fn float(&mut self, address: IpAddr) {
        self.node.data_path.set_floating(address, Some(FloatingEntry::default())).unwrap();
        self.apply(&ServiceAction::SetLookups(Lookups { floating: true, ..LOOKUPS }));
    }

    /// Writes an endpoint's backend entry, which says that it belongs to this service. New flows go to it only when the
    /// service's Maglev table contains it.
    pub(crate) fn set_backend(&mut self, service: u8, endpoint: usize) {
        let tables = self.node.data_path.observe().unwrap();
        let location = match tables.fdb[&(lab::vni(), lab::mac(endpoint))] {
            Destination::Local { ifindex } => BackendLocation::Local { ifindex },
            Destination::Remote { vtep, .. } => {
                BackendLocation::Remote { vtep, mtu: tables.vteps[&vtep].mtu, returns: false }
            }
        };
        let (ip4, ip6) = endpoint_addresses(endpoint);
        let endpoint_id = EndpointId::from_bytes([endpoint as u8; 16]);
        let entry = BackendEntry {
            service: service_slot(service),
            endpoint: endpoint_id,
            generation: Generation::of(service_id(service), endpoint_id),
            vni: lab::vni(),
            mac: lab::mac(endpoint),
            ip4,
            ip6,
            location,
            weight: Weight::default(),
            accepts: true,
            vip_only: false,
        };
        self.apply(&ServiceAction::PutBackend(backend_slot(endpoint), entry));
    }

    /// Makes these endpoints the backends of new flows to the service's virtual addresses. They share the Maglev table
    /// evenly.
    pub(crate) fn set_vip_backends(&mut self, service: u8, endpoints: &[usize]) {
        let table = self.write_table(endpoints);
        for v6 in [false, true] {
            let entry = VipEntry { service: service_slot(service), table };
            self.apply(&ServiceAction::PutVip(lab::vni(), vip(service, v6), entry));
        }
    }

    /// Writes a new Maglev table that these endpoints share evenly. Without endpoints, there is no table.
    fn write_table(&mut self, endpoints: &[usize]) -> Option<MaglevTable> {
        if endpoints.is_empty() {
            return None;
        }
        let region = Region::new(self.tables * 251, 251).unwrap();
        self.tables += 1;
        let slots = endpoints.iter().cycle().take(251).map(|endpoint| backend_slot(*endpoint));
        self.apply(&ServiceAction::WriteTable(region, slots.collect()));
        Some(MaglevTable { region, digest: u64::from(self.tables) })
    }
}

/// The entry of a service without a backend.
fn service_entry(service: u8) -> ServiceEntry {
    ServiceEntry {
        service: service_id(service),
        all: TablesByFamily::default(),
        local: TablesByFamily::default(),
        affinity: Affinity::None,
        source_ip: SourceIp::Preserve,
        replies_directly: false,
        ignores_firewall: false,
        unavailable: Unavailable::Reject,
        accepting: 0,
    }
}

/// The addresses of an endpoint.
fn endpoint_addresses(endpoint: usize) -> (Option<Ipv4Addr>, Option<Ipv6Addr>) {
    match (address(endpoint, false), address(endpoint, true)) {
        (IpAddr::V4(ip4), IpAddr::V6(ip6)) => (Some(ip4), Some(ip6)),
        mixed => unreachable!("an endpoint has one address of each family: {mixed:?}"),
    }
}

fn service_id(service: u8) -> ServiceId {
    ServiceId::from_bytes([service; 16])
}

pub(crate) fn service_slot(service: u8) -> ServiceSlot {
    ServiceSlot::new(service.into()).unwrap()
}

/// The slot of an endpoint's backend entry.
pub(crate) fn backend_slot(endpoint: usize) -> BackendSlot {
    BackendSlot::new(endpoint as u32 + 1).unwrap()
}
