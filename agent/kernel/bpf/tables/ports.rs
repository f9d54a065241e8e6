//! The maps of published ports: the ports, the host's addresses on which they are open, and the clients that may use them.

use std::net::IpAddr;

use anyhow::{Context as _, Error, Result};
use aya::Ebpf;
use aya::maps::lpm_trie::Key;
use aya::maps::{LpmTrie, MapData};
use ipnet::IpNet;
use overlay_abi::VtepKey;
use overlay_abi::map::{
    BOUND_PORTS, BOUND_PORTS_SIZE, CLIENTS, CLIENTS_SIZE, HOST_ADDRESSES, HOST_ADDRESSES_SIZE, PORTS,
};
use overlay_abi::services::{self as abi, BoundPortKey, Port, port_flag, port_index};
use overlay_api::model::{Protocol, SourceIp};
use overlay_core::datapath::reconcile::tables::{
    AddressEntry, Addresses, Clients, Entries, PortEntry, PortKey, Ports, ServiceTables, Store,
};
use overlay_core::services::lb::{ServiceSlot, Slot as _};

use super::{data, elements, entries, map, set, unless_missing};
use crate::bpf::DataPath;
use crate::bpf::encode::{Encode, decode_slot, flag, source_ip};

/// The core's limits fit the maps.
const _: () = {
    assert!(PortEntry::OWN_TABLES_MAX <= (u16::MAX >> port_flag::OWN_TABLES_SHIFT) as u32);
    assert!(ServiceTables::ADDRESSES_MAX <= HOST_ADDRESSES_SIZE as usize);
    // New entries are written before old ones are removed.
    assert!(2 * ServiceTables::BOUND_PORTS_MAX <= BOUND_PORTS_SIZE as usize);
    assert!(2 * ServiceTables::CLIENTS_MAX <= CLIENTS_SIZE as usize);
};

impl Store<Ports> for DataPath {
    type Error = Error;

    fn read(&self) -> Result<Entries<Ports>> {
        let is_used = |port: &Port| port.service != 0;
        let mut ports = elements(data(map(&self.ebpf, PORTS)?)?, PORTS, is_used, port_of, Encode::decode)?;
        let key = |key: &BoundPortKey| {
            Ok(PortKey { address: Some(Encode::decode(&key.address)?), ..port_of(key.port)? })
        };
        ports.extend(entries(&self.ebpf, BOUND_PORTS, key, Encode::decode)?);
        Ok(ports)
    }

    fn put(&mut self, key: PortKey, entry: PortEntry) -> Result<()> {
        match bound_port(&key) {
            Some(bound) => self.insert(BOUND_PORTS, bound, entry.encode()),
            None => set(&mut self.ebpf.change(), PORTS, port_map_index(&key), entry.encode()),
        }
    }

    fn delete(&mut self, key: PortKey) -> Result<()> {
        match bound_port(&key) {
            Some(bound) => self.remove::<_, Port>(BOUND_PORTS, bound),
            None => set(&mut self.ebpf.change(), PORTS, port_map_index(&key), Port::default()),
        }
    }
}

impl Store<Addresses> for DataPath {
    type Error = Error;

    fn read(&self) -> Result<Entries<Addresses>> {
        let entry = |vpn: &u32| Ok(AddressEntry { vpn: (*vpn != 0).then_some(*vpn) });
        entries(&self.ebpf, HOST_ADDRESSES, |key: &VtepKey| Encode::decode(&key.address), entry)
    }

    fn put(&mut self, address: IpAddr, entry: AddressEntry) -> Result<()> {
        self.insert(HOST_ADDRESSES, VtepKey { address: address.encode() }, entry.vpn.unwrap_or(0))
    }

    fn delete(&mut self, address: IpAddr) -> Result<()> {
        self.remove::<_, u32>(HOST_ADDRESSES, VtepKey { address: address.encode() })
    }
}

impl Store<Clients> for DataPath {
    type Error = Error;

    fn read(&self) -> Result<Entries<Clients>> {
        let clients: LpmTrie<_, abi::ClientKey, u32> = LpmTrie::try_from(map(&self.ebpf, CLIENTS)?)?;
        let clients = clients.keys().map(|key| Ok((Encode::decode(&key?)?, ()))).collect::<Result<_>>();
        clients.context("reading the BPF map CLIENTS")
    }

    fn put(&mut self, key: (ServiceSlot, IpNet), (): ()) -> Result<()> {
        clients(&mut self.ebpf.change())?
            .insert(&key.encode(), 1, 0)
            .context("writing to the BPF map CLIENTS")
    }

    fn delete(&mut self, key: (ServiceSlot, IpNet)) -> Result<()> {
        unless_missing(clients(&mut self.ebpf.change())?.remove(&key.encode()))
            .context("removing from the BPF map CLIENTS")
    }
}

fn clients(ebpf: &mut Ebpf) -> Result<LpmTrie<&mut MapData, abi::ClientKey, u32>> {
    Ok(LpmTrie::try_from(ebpf.map_mut(CLIENTS).context("the BPF object has no map CLIENTS")?)?)
}

const fn port_map_index(key: &PortKey) -> u32 {
    port_index(matches!(key.protocol, Protocol::Udp), key.port)
}

/// Returns the key of a port that is open on one address.
fn bound_port(key: &PortKey) -> Option<BoundPortKey> {
    key.address.map(|address| BoundPortKey { address: address.encode(), port: port_map_index(key) })
}

/// Returns the port with an index in the map of ports.
fn port_of(index: u32) -> Result<PortKey> {
    let port = (index & u32::from(u16::MAX)) as u16;
    let keys = [Protocol::Tcp, Protocol::Udp].map(|protocol| PortKey { protocol, port, address: None });
    let key = keys.into_iter().find(|key| port_map_index(key) == index);
    key.context("a map holds a port without a protocol")
}

impl Encode for PortEntry {
    type Raw = Port;

    fn encode(&self) -> Port {
        Port {
            service: self.service.get(),
            target: self.target,
            flags: flag(self.source_ip == SourceIp::Snat, port_flag::SNAT)
                | flag(self.local_only, port_flag::LOCAL_ONLY)
                | flag(self.restricted, port_flag::RESTRICTED)
                | self.own_tables.map_or(0, |slot| (slot.get() as u16) << port_flag::OWN_TABLES_SHIFT),
        }
    }

    fn decode(raw: &Port) -> Result<Self> {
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
