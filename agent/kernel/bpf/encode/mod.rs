//! Converts between the core's types and the types that the BPF maps hold. These are the parts that several maps have. The entries
//! of a table are converted where it is [read and written](super::tables).

mod flows;

pub(super) use flows::{decode_flow, liveness};

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use overlay_abi::{self as abi, Address};
use overlay_api::model::{MacAddr, SourceIp, Vni};
use overlay_core::services::lb::Slot;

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

/// An interface index.
impl Encode for u32 {
    type Raw = Self;

    fn encode(&self) -> Self {
        *self
    }

    fn decode(raw: &Self) -> Result<Self> {
        Ok(*raw)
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

pub(super) fn encode_optional(address: Option<impl Into<IpAddr>>) -> Address {
    address.map_or(Address::NONE, |address| address.into().encode())
}

/// Decodes an address that may be missing. An address of the other family is an error.
pub(super) fn decode_optional<T: FromAddress>(raw: Address) -> Result<Option<T>> {
    if raw.is_none() {
        return Ok(None);
    }
    let address = IpAddr::decode(&raw)?;
    T::from_address(address)
        .map(Some)
        .with_context(|| format!("a map holds {address} where an address of the other family belongs"))
}

pub(super) trait FromAddress: Sized {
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

/// Decodes the number of a slot.
pub(super) fn decode_slot<S: Slot>(number: u32) -> Result<S> {
    S::new(number).with_context(|| format!("a map holds the invalid slot {number}"))
}

pub(super) fn flag<T: Default>(set: bool, flag: T) -> T {
    if set { flag } else { T::default() }
}

pub(super) const fn source_ip(snat: bool) -> SourceIp {
    if snat { SourceIp::Snat } else { SourceIp::Preserve }
}
