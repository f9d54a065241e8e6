//! Converts between the core's types and the types that the BPF maps hold. No other module knows both.

mod flows;
mod services;

pub(super) use flows::decode_flow;
pub(super) use services::decode_slot;

use std::net::IpAddr;
use std::num::NonZeroU32;

use anyhow::{Context as _, Result};
use overlay_abi::services::node_flag;
use overlay_abi::{self as abi, Address};
use overlay_api::model::{MacAddr, TunnelStage, Vni};
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::reconcile::tables::{
    Destination, NetworkEntry, NodeEntry, Source, TunnelEntry, VtepEntry,
};

/// Converts a core type to and from its raw representation in a BPF map.
pub(super) trait Encode: Sized {
    /// The representation in the map, which the BPF programs read.
    type Raw;

    /// Converts the value for the map.
    fn encode(&self) -> Self::Raw;

    /// Converts a value from the map. A value that [`Encode::encode`] never returns is an error.
    fn decode(raw: &Self::Raw) -> Result<Self>;
}

impl Encode for IpAddr {
    type Raw = Address;

    fn encode(&self) -> Address {
        (*self).into()
    }

    fn decode(raw: &Address) -> Result<Self> {
        Ok((*raw).into())
    }
}

impl Encode for MacAddr {
    type Raw = abi::Mac;

    fn encode(&self) -> abi::Mac {
        self.bytes()
    }

    fn decode(raw: &abi::Mac) -> Result<Self> {
        Self::new(*raw).context("a map holds an invalid MAC address")
    }
}

impl Encode for Vni {
    type Raw = u32;

    fn encode(&self) -> u32 {
        self.get()
    }

    fn decode(raw: &u32) -> Result<Self> {
        Self::new(*raw).context("a map holds an invalid VNI")
    }
}

/// Of the tunnel, it has only the flags. The rest is in a map of its own.
impl Encode for NodeEntry {
    type Raw = abi::Node;

    fn encode(&self) -> abi::Node {
        abi::Node {
            underlay_ifindex: self.underlay_ifindex,
            mark: self.mark,
            vtep: self.vtep.encode(),
            data_port: self.data_port,
            flags: match self.tunnel.map(|tunnel| tunnel.stage).unwrap_or_default() {
                TunnelStage::Off | TunnelStage::Receiving => 0,
                TunnelStage::Sending => node_flag::TUNNEL_SENDS,
                TunnelStage::Exclusive => node_flag::TUNNEL,
            },
            vxlan_ifindex: self.vxlan_ifindex.map_or(0, NonZeroU32::get),
            idle: self.idle.encode(),
            gateway_ifindex: self.gateway_ifindex.map_or(0, NonZeroU32::get),
            xdp_tx: self.xdp_tx.into(),
            ipsec: self.ipsec.into(),
            uplinks: self.uplinks,
        }
    }

    fn decode(raw: &abi::Node) -> Result<Self> {
        Ok(Self {
            underlay_ifindex: raw.underlay_ifindex,
            vxlan_ifindex: NonZeroU32::new(raw.vxlan_ifindex),
            gateway_ifindex: NonZeroU32::new(raw.gateway_ifindex),
            vtep: IpAddr::decode(&raw.vtep)?,
            data_port: raw.data_port,
            mark: raw.mark,
            xdp_tx: raw.xdp_tx != 0,
            ipsec: raw.ipsec != 0,
            uplinks: raw.uplinks,
            idle: FlowTimeouts::decode(&raw.idle)?,
            tunnel: None,
        })
    }
}

pub(super) fn encode_tunnel(tunnel: Option<TunnelEntry>) -> abi::Tunnel {
    tunnel.map_or_else(abi::Tunnel::default, |tunnel| abi::Tunnel {
        ifindex: tunnel.ifindex.map_or(0, NonZeroU32::get),
        address: tunnel.address.encode(),
        gossip_port: tunnel.gossip_port,
        api_port: tunnel.api_port,
    })
}

pub(super) fn decode_tunnel(node: &abi::Node, raw: &abi::Tunnel) -> Option<TunnelEntry> {
    let stage = match (node.sends_into_tunnel(), node.refuses_clear()) {
        (_, true) => TunnelStage::Exclusive,
        (true, false) => TunnelStage::Sending,
        (false, false) if *raw == abi::Tunnel::default() => return None,
        (false, false) => TunnelStage::Receiving,
    };
    let abi::Tunnel { ifindex, address, gossip_port, api_port } = *raw;
    Some(TunnelEntry {
        stage,
        ifindex: NonZeroU32::new(ifindex),
        address: address.into(),
        gossip_port,
        api_port,
    })
}

impl Encode for FlowTimeouts {
    type Raw = abi::Idle;

    fn encode(&self) -> abi::Idle {
        abi::Idle {
            syn: self.tcp_syn,
            established: self.tcp_established,
            fin: self.tcp_fin,
            rst: self.tcp_rst,
            single: self.udp,
            stream: self.udp_stream,
        }
    }

    fn decode(raw: &abi::Idle) -> Result<Self> {
        Ok(Self {
            tcp_syn: raw.syn,
            tcp_established: raw.established,
            tcp_fin: raw.fin,
            tcp_rst: raw.rst,
            udp: raw.single,
            udp_stream: raw.stream,
        })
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

/// The peer's VPN is in a map of its own.
impl Encode for VtepEntry {
    type Raw = abi::Vtep;

    fn encode(&self) -> abi::Vtep {
        abi::Vtep { mtu: self.mtu, padding: [0; 2] }
    }

    fn decode(raw: &abi::Vtep) -> Result<Self> {
        Ok(Self { mtu: raw.mtu, vpn: None })
    }
}

impl Encode for Source {
    type Raw = abi::LocalEndpoint;

    fn encode(&self) -> abi::LocalEndpoint {
        abi::LocalEndpoint {
            vni: self.vni.encode(),
            mac: self.mac.encode(),
            forward: self.forward.into(),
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
            forward: raw.forward != 0,
            serves: raw.serves != 0,
        })
    }
}

impl Encode for (Vni, MacAddr) {
    type Raw = abi::FdbKey;

    fn encode(&self) -> abi::FdbKey {
        abi::FdbKey::new(self.0.encode(), self.1.encode())
    }

    fn decode(raw: &abi::FdbKey) -> Result<Self> {
        Ok((Vni::decode(&raw.vni)?, MacAddr::decode(&raw.mac)?))
    }
}

impl Encode for (Vni, IpAddr) {
    type Raw = abi::NeighbourKey;

    fn encode(&self) -> abi::NeighbourKey {
        abi::NeighbourKey::new(self.0.encode(), self.1.encode())
    }

    fn decode(raw: &abi::NeighbourKey) -> Result<Self> {
        Ok((Vni::decode(&raw.vni)?, IpAddr::decode(&raw.address)?))
    }
}

fn encode_optional(address: Option<impl Into<IpAddr>>) -> Address {
    address.map_or(Address::NONE, |address| address.into().encode())
}

/// Decodes an address that may be missing. An address of the other family is an error.
fn decode_optional<T: FromAddress>(raw: Address) -> Result<Option<T>> {
    if raw.is_none() {
        return Ok(None);
    }
    let address = IpAddr::decode(&raw)?;
    T::from_address(address)
        .map(Some)
        .with_context(|| format!("a map holds {address} where an address of the other family belongs"))
}

trait FromAddress: Sized {
    fn from_address(address: IpAddr) -> Option<Self>;
}

impl FromAddress for std::net::Ipv4Addr {
    fn from_address(address: IpAddr) -> Option<Self> {
        match address {
            IpAddr::V4(v4) => Some(v4),
            IpAddr::V6(_) => None,
        }
    }
}

impl FromAddress for std::net::Ipv6Addr {
    fn from_address(address: IpAddr) -> Option<Self> {
        match address {
            IpAddr::V6(v6) => Some(v6),
            IpAddr::V4(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn assert_round_trip<T: Encode + PartialEq + std::fmt::Debug>(value: &T) {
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
                    ipsec: vxlan_ifindex.is_none(),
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
        assert_round_trip(&VtepEntry { mtu: 1450, vpn: None });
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
                assert_round_trip(&Source { vni, mac, ip4, ip6, forward, serves });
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
}
