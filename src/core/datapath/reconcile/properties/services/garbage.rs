//! Random tables that no plan would write.

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Affinity, EndpointId, Protocol, ServiceId, SourceIp, Unavailable, Vni, Weight};
use proptest::prelude::*;

use crate::datapath::reconcile::properties::mac;
use crate::datapath::reconcile::tables::{
    AddressEntry, BackendEntry, BackendLocation, Lookups, PortEntry, PortKey, ServiceEntry, ServiceTables,
    TablesByFamily, VipEntry,
};
use crate::services::lb::{BackendSlot, Generation, MaglevTable, Region, ServiceSlot, Slot as _};

/// Service tables with arbitrary entries, as if other software had written them.
pub(super) fn garbage() -> impl Strategy<Value = ServiceTables> {
    let slots = || 1u32..6;
    let services = || slots().prop_map(|slot| ServiceSlot::new(slot).unwrap());
    let backends = || slots().prop_map(|slot| BackendSlot::new(slot).unwrap());
    let table = || {
        let region =
            (0u32..4, 1u32..4).prop_map(|(offset, size)| Region::new(offset * 100, size * 100).unwrap());
        prop::option::of((region, 0u64..3).prop_map(|(region, digest)| MaglevTable { region, digest }))
    };
    let vni = || (4096u32..4100).prop_map(|vni| Vni::new(vni).unwrap());
    let port = (services(), any::<bool>()).prop_map(|(service, restricted)| PortEntry {
        service,
        target: 80,
        source_ip: SourceIp::Snat,
        local_only: false,
        restricted,
        own_tables: None,
    });
    let address = prop::option::of((1u8..4).prop_map(|n| IpAddr::from([192, 0, 2, n])));
    let port_key =
        (1u16..8, address).prop_map(|(port, address)| PortKey { protocol: Protocol::Tcp, port, address });
    let subnet = (0u8..4).prop_map(|n| IpNet::from(IpAddr::from([198, 51, 100, n])));
    let vip = (services(), table()).prop_map(|(service, table)| VipEntry { service, table });
    let service = (1u8..4, table(), table()).prop_map(|(id, v4, v6)| ServiceEntry {
        service: ServiceId::from_bytes([id; 16]),
        all: TablesByFamily { v4, v6 },
        local: TablesByFamily::default(),
        affinity: Affinity::None,
        source_ip: SourceIp::Preserve,
        replies_directly: false,
        ignores_firewall: false,
        unavailable: Unavailable::Drop,
        accepting: 0,
    });
    let backend =
        (services(), 10u8..20, 1u8..4, vni(), any::<bool>()).prop_map(|(slot, n, id, vni, here)| {
            let endpoint = EndpointId::from_bytes([n; 16]);
            BackendEntry {
                service: slot,
                endpoint,
                generation: Generation::of(ServiceId::from_bytes([id; 16]), endpoint),
                vni,
                mac: mac(n),
                ip4: None,
                ip6: None,
                location: match here {
                    true => BackendLocation::Local { ifindex: 1 },
                    false => BackendLocation::Remote {
                        vtep: IpAddr::from([192, 0, 2, 9]),
                        mtu: 1450,
                        returns: false,
                    },
                },
                weight: Weight::default(),
                accepts: true,
                vip_only: false,
            }
        });
    (
        prop::collection::btree_map(port_key, port, 0..6),
        prop::collection::btree_map((services(), subnet), Just(()), 0..4),
        prop::collection::btree_map((vni(), Just(IpAddr::from([10, 1, 0, 101]))), vip, 0..3),
        prop::collection::btree_map(services(), service, 0..6),
        prop::collection::btree_map(backends(), backend, 0..6),
        prop::collection::btree_map((vni(), (10u8..13).prop_map(mac)), backends(), 0..3),
        prop::collection::btree_map(
            (1u8..4).prop_map(|n| IpAddr::from([192, 0, 2, n])),
            prop::option::of(2u32..4).prop_map(|vpn| AddressEntry { vpn }),
            0..3,
        ),
        any::<[bool; 6]>().prop_map(|[vips, ports, bound_ports, underlay_clients, vpn_only, floating]| {
            Lookups {
                floating,
                vips,
                ports,
                bound_ports,
                underlay_clients,
                vpn_only,
                screens: false,
                no_loopback_clients: false,
                detours: vips,
            }
        }),
    )
        .prop_map(|(ports, clients, vips, services, backends, local_backends, addresses, lookups)| {
            #[allow(
                clippy::needless_update,
                reason = "all tables are compared alike, so a new one may stay empty"
            )]
            ServiceTables {
                ports,
                clients,
                vips,
                services,
                backends,
                local_backends,
                addresses,
                lookups,
                ..Default::default()
            }
        })
}
