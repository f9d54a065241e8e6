//! The maps of backends.

use std::net::IpAddr;

use anyhow::{Context as _, Error, Result};
use aya::Ebpf;
use overlay_abi::Address;
use overlay_abi::map::{BACKENDS, BACKENDS_SIZE, LOCAL_BACKENDS};
use overlay_abi::services::{Backend, accepts};
use overlay_api::model::{EndpointId, MacAddr, Vni, Weight};
use overlay_core::datapath::reconcile::tables::{
    BackendEntry, BackendLocation, Backends, Entries, LocalBackends, Store,
};
use overlay_core::services::lb::{BackendSlot, Generation, Slot as _};

use super::{InHashMap, counters, data, elements, get, map, set};
use crate::bpf::DataPath;
use crate::bpf::encode::{Encode, decode_optional, decode_slot, encode_optional, flag};

/// The core's limits fit the map.
const _: () = assert!(BackendSlot::MAX < BACKENDS_SIZE);

impl InHashMap for LocalBackends {
    const MAP: &str = LOCAL_BACKENDS;
}

impl Store<Backends> for DataPath {
    type Error = Error;

    fn read(&self) -> Result<Entries<Backends>> {
        elements(data(map(&self.ebpf, BACKENDS)?)?, BACKENDS, is_backend, decode_slot, Encode::decode)
    }

    fn put(&mut self, slot: BackendSlot, backend: BackendEntry) -> Result<()> {
        self.write_or_grow(BACKENDS, |ebpf| put_backend(ebpf, slot.get(), &backend.encode()))
    }

    fn delete(&mut self, slot: BackendSlot) -> Result<()> {
        self.write_or_grow(BACKENDS, |ebpf| set(ebpf, BACKENDS, slot.get(), Backend::default()))
    }
}

/// Writes a backend's slot. If another backend had the slot before, its counters are reset first.
fn put_backend(ebpf: &mut Ebpf, slot: u32, backend: &Backend) -> Result<()> {
    if get::<Backend>(ebpf, BACKENDS, slot)?.generation != backend.generation {
        counters::reset_backend_counters(ebpf, slot)?;
    }
    set(ebpf, BACKENDS, slot, *backend)
}

pub(in crate::bpf) const fn is_backend(backend: &Backend) -> bool {
    backend.generation != 0
}

impl Encode for BackendSlot {
    type Raw = u32;

    fn encode(&self) -> u32 {
        self.get()
    }

    fn decode(raw: &u32) -> Result<Self> {
        decode_slot(*raw)
    }
}

impl Encode for BackendEntry {
    type Raw = Backend;

    fn encode(&self) -> Backend {
        let (ifindex, vtep, mtu, returns) = match self.location {
            BackendLocation::Local { ifindex } => (ifindex, Address::NONE, 0, false),
            BackendLocation::Remote { vtep, mtu, returns } => (0, vtep.encode(), mtu, returns),
        };
        Backend {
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

    fn decode(raw: &Backend) -> Result<Self> {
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
