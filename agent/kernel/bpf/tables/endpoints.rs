//! The maps of endpoints, networks and peers.

use std::net::IpAddr;

use anyhow::{Error, Result};
use overlay_abi::endpoint_flag::{FORWARDS, OF_HOST};
use overlay_abi::map::{ENDPOINTS, FDB, NEIGHBOURS, NETWORKS, VTEPS};
use overlay_abi::{self as abi, Neighbour, VtepKey};
use overlay_api::model::{MacAddr, Vni};
use overlay_core::datapath::reconcile::tables::{
    Destination, Entries, Fdb, Neighbours, NetworkEntry, Networks, Source, Sources, Store, VtepEntry, Vteps,
};

use super::{InHashMap, entries};
use crate::bpf::DataPath;
use crate::bpf::encode::{Encode, decode_optional, encode_optional};

impl InHashMap for Networks {
    const MAP: &str = NETWORKS;
}

impl InHashMap for Fdb {
    const MAP: &str = FDB;
}

impl InHashMap for Sources {
    const MAP: &str = ENDPOINTS;
}

impl Store<Neighbours> for DataPath {
    type Error = Error;

    fn read(&self) -> Result<Entries<Neighbours>> {
        entries(&self.ebpf, NEIGHBOURS, Encode::decode, |value: &Neighbour| Encode::decode(&value.mac))
    }

    fn put(&mut self, key: (Vni, IpAddr), mac: MacAddr) -> Result<()> {
        self.insert(NEIGHBOURS, key.encode(), Neighbour { mac: mac.encode(), padding: [0; 2] })
    }

    fn delete(&mut self, key: (Vni, IpAddr)) -> Result<()> {
        self.remove::<_, Neighbour>(NEIGHBOURS, key.encode())
    }
}

impl Store<Vteps> for DataPath {
    type Error = Error;

    fn read(&self) -> Result<Entries<Vteps>> {
        entries(&self.ebpf, VTEPS, |key: &VtepKey| IpAddr::decode(&key.address), VtepEntry::decode)
    }

    fn put(&mut self, address: IpAddr, vtep: VtepEntry) -> Result<()> {
        self.insert(VTEPS, VtepKey { address: address.encode() }, vtep.encode())
    }

    fn delete(&mut self, address: IpAddr) -> Result<()> {
        self.remove::<_, abi::Vtep>(VTEPS, VtepKey { address: address.encode() })
    }
}

impl Encode for NetworkEntry {
    type Raw = abi::Network;

    fn encode(&self) -> abi::Network {
        abi::Network {
            gateway4: encode_optional(self.gateway4),
            gateway6: encode_optional(self.gateway6),
            mtu: self.mtu,
            internal: self.internal.into(),
            metadata: self.metadata.into(),
        }
    }

    fn decode(raw: &abi::Network) -> Result<Self> {
        Ok(Self {
            mtu: raw.mtu,
            gateway4: decode_optional(raw.gateway4)?,
            gateway6: decode_optional(raw.gateway6)?,
            internal: raw.internal != 0,
            metadata: raw.metadata != 0,
        })
    }
}

impl Encode for Destination {
    type Raw = abi::Destination;

    fn encode(&self) -> abi::Destination {
        match *self {
            Self::Local { ifindex } => abi::Destination::local(ifindex),
            Self::Remote { vtep, forward } => abi::Destination::remote(vtep.encode(), forward),
        }
    }

    fn decode(raw: &abi::Destination) -> Result<Self> {
        Ok(match raw.ifindex {
            0 => Self::Remote { vtep: IpAddr::decode(&raw.vtep)?, forward: raw.forward != 0 },
            ifindex => Self::Local { ifindex },
        })
    }
}

impl Encode for VtepEntry {
    type Raw = abi::Vtep;

    fn encode(&self) -> abi::Vtep {
        abi::Vtep {
            mtu: self.mtu,
            may_route_directly: self.may_route_directly.into(),
            padding: 0,
            vpn: self.vpn.unwrap_or(0),
        }
    }

    fn decode(raw: &abi::Vtep) -> Result<Self> {
        Ok(Self {
            mtu: raw.mtu,
            vpn: (raw.vpn != 0).then_some(raw.vpn),
            may_route_directly: raw.may_route_directly != 0,
        })
    }
}

impl Encode for Source {
    type Raw = abi::LocalEndpoint;

    fn encode(&self) -> abi::LocalEndpoint {
        abi::LocalEndpoint {
            vni: self.vni.encode(),
            mac: self.mac.encode(),
            flags: (u8::from(self.forward) * FORWARDS) | (u8::from(self.is_host) * OF_HOST),
            serves: self.serves.into(),
            ip4: encode_optional(self.ip4),
            ip6: encode_optional(self.ip6),
        }
    }

    fn decode(raw: &abi::LocalEndpoint) -> Result<Self> {
        Ok(Self {
            vni: Vni::decode(&raw.vni)?,
            mac: MacAddr::decode(&raw.mac)?,
            ip4: decode_optional(raw.ip4)?,
            ip6: decode_optional(raw.ip6)?,
            forward: raw.flags & FORWARDS != 0,
            is_host: raw.flags & OF_HOST != 0,
            serves: raw.serves != 0,
        })
    }
}
