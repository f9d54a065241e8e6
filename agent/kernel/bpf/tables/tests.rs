use std::net::IpAddr;
use std::num::NonZeroU32;

use ipnet::IpNet;
use overlay_abi::{self as abi, Address};
use overlay_api::model::{EndpointId, MacAddr, ServiceId, SourceIp, Unavailable, Vni, Weight};
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::reconcile::tables::*;
use overlay_core::services::lb::{Generation, MaglevTable, Region, ServiceSlot, Slot as _};

use crate::bpf::encode::Encode;

fn assert_round_trip<T: Encode + PartialEq + std::fmt::Debug>(value: &T) {
    assert_eq!(&T::decode(&value.encode()).unwrap(), value);
}

#[test]
fn decoding_returns_the_encoded_entry() {
    let vni = Vni::new(0x01_02_03).unwrap();
    let mac: MacAddr = "02:00:00:00:00:01".parse().unwrap();
    for vtep in ["192.0.2.1", "2001:db8::1"].map(|text| text.parse::<IpAddr>().unwrap()) {
        for vxlan_ifindex in [None, NonZeroU32::new(4)] {
            assert_round_trip(&NodeEntry {
                underlay_ifindex: 3,
                vxlan_ifindex,
                gateway_ifindex: vxlan_ifindex,
                vtep,
                data_port: 4789,
                mark: 0x6f76,
                xdp_tx: vxlan_ifindex.is_some(),
                xdp_vlan: None,
                ipsec: vxlan_ifindex.is_none(),
                direct_routing: vxlan_ifindex.is_some(),
                uplinks: [5, 0, 0, 0],
                idle: FlowTimeouts {
                    tcp_syn: 1,
                    tcp_established: 2,
                    tcp_fin: 3,
                    tcp_rst: 4,
                    udp: 5,
                    udp_stream: 6,
                },
                tunnel: None,
            });
        }
        for forward in [false, true] {
            assert_round_trip(&Destination::Remote { vtep, forward });
        }
        assert_round_trip(&(vni, vtep));
    }
    assert_round_trip(&(vni, mac));
    assert_round_trip(&Destination::Local { ifindex: 7 });
    assert_round_trip(&VtepEntry { mtu: 1450, vpn: Some(7), may_route_directly: true });
    let (ip4, ip6) = ("10.1.0.1".parse().ok(), "fd00::1".parse().ok());
    for (ip4, ip6) in [(ip4, ip6), (ip4, None), (None, ip6), (None, None)] {
        for internal in [false, true] {
            assert_round_trip(&NetworkEntry {
                mtu: 1450,
                gateway4: ip4,
                gateway6: ip6,
                internal,
                metadata: !internal,
            });
        }
        for (forward, serves) in [(false, true), (true, false)] {
            assert_round_trip(&Source { vni, mac, ip4, ip6, forward, serves, is_host: serves });
        }
    }
}

#[test]
fn invalid_values_are_refused() {
    assert!(Vni::decode(&0).is_err());
    assert!(MacAddr::decode(&[0xff; 6]).is_err());
    let swapped = abi::Network {
        gateway4: Address([0xfd; 16]),
        gateway6: Address::NONE,
        mtu: 1450,
        internal: 0,
        metadata: 0,
    };
    assert!(NetworkEntry::decode(&swapped).is_err());
}

#[test]
fn the_core_and_the_programs_derive_the_same_gateway_mac() {
    let vni = Vni::new(0x01_02_03).unwrap();
    assert_eq!(abi::gateway_mac(vni.get()), MacAddr::gateway(vni).bytes());
}

fn table(digest: u64, offset: u32) -> Option<MaglevTable> {
    Some(MaglevTable { region: Region::new(offset, 251).unwrap(), digest })
}

#[test]
fn decoding_returns_the_encoded_entry_of_a_service() {
    let service = ServiceSlot::new(ServiceSlot::MAX).unwrap();
    for source_ip in [SourceIp::Preserve, SourceIp::Snat] {
        for local_only in [false, true] {
            let snat = source_ip == SourceIp::Snat;
            let own_tables = ServiceSlot::new(PortEntry::OWN_TABLES_MAX).filter(|_| snat);
            let entry =
                PortEntry { service, target: 80, source_ip, local_only, restricted: !local_only, own_tables };
            assert_round_trip(&entry);
            let (vips, ports, bound_ports) = (snat, local_only, !snat);
            assert_round_trip(&Lookups {
                vips,
                ports,
                bound_ports,
                underlay_clients: !local_only,
                vpn_only: local_only,
                floating: local_only,
                detours: snat,
                screens: snat,
                no_loopback_clients: local_only,
            });
        }
        for (affinity, unavailable) in [("none", Unavailable::Reject), ("client-ip:10800", Unavailable::Drop)]
        {
            assert_round_trip(&ServiceEntry {
                service: ServiceId::from_bytes([7; 16]),
                all: TablesByFamily { v4: table(1, 0), v6: table(2, 251) },
                local: TablesByFamily { v4: table(3, 502), v6: None },
                affinity: affinity.parse().unwrap(),
                source_ip,
                replies_directly: false,
                ignores_firewall: false,
                unavailable,
                accepting: 2,
            });
        }
    }
    for subnet in ["10.1.0.0/16", "0.0.0.0/0", "192.0.2.1/32", "2001:db8::/32", "::/0"] {
        assert_round_trip(&(service, subnet.parse::<IpNet>().unwrap()));
    }
    for table in [table(1, Region::CAPACITY - 251), None] {
        assert_round_trip(&VipEntry { service, table });
    }
    let vtep = "2001:db8::1".parse().unwrap();
    for location in
        [BackendLocation::Local { ifindex: 7 }, BackendLocation::Remote { vtep, mtu: 1430, returns: true }]
    {
        for (accepts, vip_only) in [(false, false), (true, false), (true, true)] {
            let endpoint = EndpointId::from_bytes([9; 16]);
            assert_round_trip(&BackendEntry {
                service,
                endpoint,
                generation: Generation::of(ServiceId::from_bytes([7; 16]), endpoint),
                vni: Vni::new(4097).unwrap(),
                mac: "02:00:00:00:00:01".parse().unwrap(),
                ip4: "10.1.0.1".parse().ok(),
                ip6: "fd00::1".parse().ok(),
                location,
                weight: Weight::new(1000).unwrap(),
                accepts,
                vip_only,
            });
        }
    }
}

#[test]
fn invalid_values_of_services_are_refused() {
    assert!(
        PortEntry::decode(&abi::services::Port { service: ServiceSlot::MAX + 1, target: 1, flags: 0 })
            .is_err()
    );
    let beyond = abi::services::Table { digest: 0, offset: Region::CAPACITY, size: 1 };
    assert!(Option::<MaglevTable>::decode(&beyond).is_err());
    assert!(BackendEntry::decode(&abi::services::Backend { generation: 1, ..Default::default() }).is_err());
}
