//! Converts the entries of the service tables.

use std::net::IpAddr;
use std::num::NonZeroU32;

use anyhow::{Context as _, Result};
use aya::maps::lpm_trie::Key;
use ipnet::IpNet;
use overlay_abi::services::{self as abi, accepts, node_flag, port_flag, service_flag};
use overlay_abi::{Address, map};
use overlay_api::model::{Affinity, EndpointId, MacAddr, ServiceId, SourceIp, Unavailable, Vni, Weight};
use overlay_core::datapath::reconcile::tables::{
    BackendEntry, BackendLocation, Lookups, PortEntry, ServiceEntry, ServiceTables, TablesByFamily, VipEntry,
};
use overlay_core::services::lb::{BackendSlot, Generation, MaglevTable, Region, ServiceSlot, Slot};

use super::{Encode, decode_optional, encode_optional};

/// The core's limits fit the sizes of the maps.
const _: () = {
    assert!(ServiceSlot::MAX < map::SERVICES_SIZE);
    assert!(PortEntry::OWN_TABLES_MAX <= (u16::MAX >> port_flag::OWN_TABLES_SHIFT) as u32);
    assert!(BackendSlot::MAX < map::BACKENDS_SIZE);
    assert!(BackendSlot::MAX <= u16::MAX as u32);
    assert!(Region::CAPACITY <= map::MAGLEV_SIZE * abi::SLOTS_PER_ELEMENT);
    assert!(ServiceTables::ADDRESSES_MAX <= map::HOST_ADDRESSES_SIZE as usize);
    // New entries are written before old ones are removed.
    assert!(2 * ServiceTables::BOUND_PORTS_MAX <= map::BOUND_PORTS_SIZE as usize);
    assert!(2 * ServiceTables::CLIENTS_MAX <= map::CLIENTS_SIZE as usize);
};

impl Encode for Lookups {
    type Raw = u16;

    fn encode(&self) -> u16 {
        flag(self.vips, node_flag::VIPS)
            | flag(self.ports, node_flag::MESH)
            | flag(self.bound_ports, node_flag::BOUND_PORTS)
            | flag(self.underlay_clients, node_flag::UNDERLAY_CLIENTS)
            | flag(self.vpn_only, node_flag::VPN_ONLY)
    }

    fn decode(raw: &u16) -> Result<Self> {
        Ok(Self {
            vips: raw & node_flag::VIPS != 0,
            ports: raw & node_flag::MESH != 0,
            bound_ports: raw & node_flag::BOUND_PORTS != 0,
            underlay_clients: raw & node_flag::UNDERLAY_CLIENTS != 0,
            vpn_only: raw & node_flag::VPN_ONLY != 0,
        })
    }
}

impl Encode for PortEntry {
    type Raw = abi::Port;

    fn encode(&self) -> abi::Port {
        abi::Port {
            service: self.service.get(),
            target: self.target,
            flags: flag(self.source_ip == SourceIp::Snat, port_flag::SNAT)
                | flag(self.local_only, port_flag::LOCAL_ONLY)
                | flag(self.restricted, port_flag::RESTRICTED)
                | self.own_tables.map_or(0, |slot| (slot.get() as u16) << port_flag::OWN_TABLES_SHIFT),
        }
    }

    fn decode(raw: &abi::Port) -> Result<Self> {
        Ok(Self {
            service: decode_slot(raw.service)?,
            target: raw.target,
            source_ip: source_ip(raw.flags & port_flag::SNAT != 0),
            local_only: raw.flags & port_flag::LOCAL_ONLY != 0,
            restricted: raw.flags & port_flag::RESTRICTED != 0,
            own_tables: ServiceSlot::new((raw.flags >> port_flag::OWN_TABLES_SHIFT).into()),
        })
    }
}

/// The bits in front of a client's address in the key of an LPM trie: those of the service.
const SERVICE_BITS: u32 = u32::BITS;
/// The bits in front of an IPv4 address in an [`Address`].
const V4_BITS: u32 = 96;

/// A subnet of clients of a service, as an entry of the LPM trie.
impl Encode for (ServiceSlot, IpNet) {
    type Raw = Key<abi::ClientKey>;

    fn encode(&self) -> Key<abi::ClientKey> {
        let (service, subnet) = self;
        let family_bits = if subnet.addr().is_ipv4() { V4_BITS } else { 0 };
        let bits = SERVICE_BITS + family_bits + u32::from(subnet.prefix_len());
        Key::new(bits, abi::ClientKey { service: service.get(), client: subnet.addr().encode() })
    }

    fn decode(raw: &Key<abi::ClientKey>) -> Result<Self> {
        let abi::ClientKey { service, client } = raw.data();
        let address = IpAddr::decode(&client)?;
        let family_bits = if address.is_ipv4() { V4_BITS } else { 0 };
        let bits = raw.prefix_len().checked_sub(SERVICE_BITS + family_bits);
        let subnet = bits.and_then(|bits| IpNet::new(address, bits.try_into().ok()?).ok());
        Ok((decode_slot(service)?, subnet.context("a map holds an invalid subnet")?))
    }
}

impl Encode for Option<MaglevTable> {
    type Raw = abi::Table;

    fn encode(&self) -> abi::Table {
        self.map_or_else(abi::Table::default, |MaglevTable { region, digest }| abi::Table {
            digest,
            offset: region.offset(),
            size: region.size(),
        })
    }

    fn decode(raw: &abi::Table) -> Result<Self> {
        if raw.size == 0 {
            return Ok(None);
        }
        let region = Region::new(raw.offset, raw.size)
            .context("a map holds a Maglev table that ends beyond the array")?;
        Ok(Some(MaglevTable { region, digest: raw.digest }))
    }
}

impl Encode for VipEntry {
    type Raw = abi::Vip;

    fn encode(&self) -> abi::Vip {
        abi::Vip { table: self.table.encode(), service: self.service.get(), padding: 0 }
    }

    fn decode(raw: &abi::Vip) -> Result<Self> {
        Ok(Self { service: decode_slot(raw.service)?, table: Encode::decode(&raw.table)? })
    }
}

impl Encode for ServiceEntry {
    type Raw = abi::Service;

    fn encode(&self) -> abi::Service {
        let mut tables = [abi::Table::default(); 4];
        for (of_family, local) in [(self.all, false), (self.local, true)] {
            tables[abi::Service::table(false, local)] = of_family.v4.encode();
            tables[abi::Service::table(true, local)] = of_family.v6.encode();
        }
        abi::Service {
            tables,
            id: *self.service.as_bytes(),
            affinity: self.affinity.seconds(),
            flags: service_flag::PRESENT
                | flag(self.source_ip == SourceIp::Snat, service_flag::SNAT)
                | flag(self.unavailable == Unavailable::Drop, service_flag::DROP)
                | u32::from(self.accepting) << service_flag::ACCEPTING_SHIFT,
        }
    }

    fn decode(raw: &abi::Service) -> Result<Self> {
        let table = |v6, local| Encode::decode(&raw.tables[abi::Service::table(v6, local)]);
        let of_family =
            |local| -> Result<_> { Ok(TablesByFamily { v4: table(false, local)?, v6: table(true, local)? }) };
        Ok(Self {
            service: ServiceId::from_bytes(raw.id),
            all: of_family(false)?,
            local: of_family(true)?,
            affinity: NonZeroU32::new(raw.affinity).map_or(Affinity::None, Affinity::ClientIp),
            source_ip: source_ip(raw.flags & service_flag::SNAT != 0),
            unavailable: match raw.flags & service_flag::DROP {
                0 => Unavailable::Reject,
                _ => Unavailable::Drop,
            },
            accepting: raw.accepting().try_into()?,
        })
    }
}

impl Encode for BackendEntry {
    type Raw = abi::Backend;

    fn encode(&self) -> abi::Backend {
        let (ifindex, vtep, mtu, returns) = match self.location {
            BackendLocation::Local { ifindex } => (ifindex, Address::NONE, 0, false),
            BackendLocation::Remote { vtep, mtu, returns } => (0, vtep.encode(), mtu, returns),
        };
        abi::Backend {
            generation: self.generation.number(),
            service: self.service.get(),
            vni: self.vni.encode(),
            ifindex,
            vtep,
            ip4: encode_optional(self.ip4),
            ip6: encode_optional(self.ip6),
            endpoint: *self.endpoint.as_bytes(),
            mac: self.mac.encode(),
            mtu,
            weight: self.weight.get(),
            accepts: if self.vip_only { accepts::VIP } else { flag(self.accepts, accepts::ALL) },
            returns: returns.into(),
        }
    }

    fn decode(raw: &abi::Backend) -> Result<Self> {
        Ok(Self {
            service: decode_slot(raw.service)?,
            endpoint: EndpointId::from_bytes(raw.endpoint),
            generation: Generation::from_number(raw.generation)
                .context("a map holds a backend without a generation")?,
            vni: Vni::decode(&raw.vni)?,
            mac: MacAddr::decode(&raw.mac)?,
            ip4: decode_optional(raw.ip4)?,
            ip6: decode_optional(raw.ip6)?,
            location: match raw.ifindex {
                0 => BackendLocation::Remote {
                    vtep: IpAddr::decode(&raw.vtep)?,
                    mtu: raw.mtu,
                    returns: raw.returns != 0,
                },
                ifindex => BackendLocation::Local { ifindex },
            },
            weight: Weight::new(raw.weight).context("a map holds an invalid weight")?,
            accepts: raw.accepts != 0,
            vip_only: raw.accepts == accepts::VIP,
        })
    }
}

/// Decodes the number of a slot.
pub(in crate::bpf) fn decode_slot<S: Slot>(number: u32) -> Result<S> {
    S::new(number).with_context(|| format!("a map holds the invalid slot {number}"))
}

fn flag<T: Default>(set: bool, flag: T) -> T {
    if set { flag } else { T::default() }
}

const fn source_ip(snat: bool) -> SourceIp {
    if snat { SourceIp::Snat } else { SourceIp::Preserve }
}

#[cfg(test)]
mod tests {
    use super::super::tests::assert_round_trip;
    use super::*;

    fn table(digest: u64, offset: u32) -> Option<MaglevTable> {
        Some(MaglevTable { region: Region::new(offset, 251).unwrap(), digest })
    }

    #[test]
    fn decoding_returns_the_encoded_entry() {
        let service = ServiceSlot::new(ServiceSlot::MAX).unwrap();
        for source_ip in [SourceIp::Preserve, SourceIp::Snat] {
            for local_only in [false, true] {
                let snat = source_ip == SourceIp::Snat;
                let own_tables = ServiceSlot::new(PortEntry::OWN_TABLES_MAX).filter(|_| snat);
                let entry = PortEntry {
                    service,
                    target: 80,
                    source_ip,
                    local_only,
                    restricted: !local_only,
                    own_tables,
                };
                assert_round_trip(&entry);
                let (vips, ports, bound_ports) = (snat, local_only, !snat);
                assert_round_trip(&Lookups {
                    vips,
                    ports,
                    bound_ports,
                    underlay_clients: !local_only,
                    vpn_only: local_only,
                });
            }
            for (affinity, unavailable) in
                [("none", Unavailable::Reject), ("client-ip:10800", Unavailable::Drop)]
            {
                assert_round_trip(&ServiceEntry {
                    service: ServiceId::from_bytes([7; 16]),
                    all: TablesByFamily { v4: table(1, 0), v6: table(2, 251) },
                    local: TablesByFamily { v4: table(3, 502), v6: None },
                    affinity: affinity.parse().unwrap(),
                    source_ip,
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
        for location in [
            BackendLocation::Local { ifindex: 7 },
            BackendLocation::Remote { vtep, mtu: 1430, returns: true },
        ] {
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
    fn invalid_values_are_refused() {
        assert!(
            PortEntry::decode(&abi::Port { service: ServiceSlot::MAX + 1, target: 1, flags: 0 }).is_err()
        );
        let beyond = abi::Table { digest: 0, offset: Region::CAPACITY, size: 1 };
        assert!(Option::<MaglevTable>::decode(&beyond).is_err());
        assert!(BackendEntry::decode(&abi::Backend { generation: 1, ..Default::default() }).is_err());
    }
}
