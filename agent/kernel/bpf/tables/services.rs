//! The maps of services, of their virtual addresses, and of their Maglev tables.

use std::num::NonZeroU32;

use anyhow::{Context as _, Error, Result};
use aya::Ebpf;
use overlay_abi::map::{Group, MAGLEV, MAGLEV_SIZE, SERVICES, SERVICES_SIZE, VIPS};
use overlay_abi::services::{self as abi, Service, service_flag};
use overlay_api::model::{Affinity, ServiceId, SourceIp, Unavailable};
use overlay_core::datapath::reconcile::tables::{
    Entries, ServiceEntry, Services, Set, Store, TablesByFamily, VipEntry, Vips,
};
use overlay_core::services::lb::{BackendSlot, MaglevTable, Region, ServiceSlot, Slot as _};

use super::{InHashMap, counters, data, elements, get, map, set};
use crate::bpf::encode::{Encode, decode_slot, flag, source_ip};
use crate::bpf::{DataPath, mmap};

/// The core's limits fit the maps.
const _: () = {
    assert!(ServiceSlot::MAX < SERVICES_SIZE);
    assert!(BackendSlot::MAX <= u16::MAX as u32);
    assert!(Region::CAPACITY <= MAGLEV_SIZE * abi::SLOTS_PER_ELEMENT);
};

impl InHashMap for Vips {
    const MAP: &str = VIPS;
}

impl Store<Services> for DataPath {
    type Error = Error;

    fn read(&self) -> Result<Entries<Services>> {
        elements(data(map(&self.ebpf, SERVICES)?)?, SERVICES, is_present, decode_slot, Encode::decode)
    }

    fn put(&mut self, slot: ServiceSlot, service: ServiceEntry) -> Result<()> {
        if service.affinity != Affinity::None {
            self.grow(Group::Affinity)?;
        }
        let flows_follow = self.needs_handover();
        self.write_or_grow(SERVICES, |ebpf| put_service(ebpf, slot.get(), &service.encode(), flows_follow))
    }

    fn delete(&mut self, slot: ServiceSlot) -> Result<()> {
        self.write_or_grow(SERVICES, |ebpf| set(ebpf, SERVICES, slot.get(), Service::default()))
    }
}

impl Set<(Region, Vec<BackendSlot>)> for DataPath {
    type Error = Error;

    fn set(&mut self, (region, slots): (Region, Vec<BackendSlot>)) -> Result<()> {
        self.write_or_grow(MAGLEV, |ebpf| write_table(ebpf, region, &slots))
    }
}

/// Writes a service's slot. If another service had the slot before, its drop counters and the verdicts of bans are reset.
/// `flows_follow` says that flows are still to be carried over from former maps.
fn put_service(ebpf: &mut Ebpf, slot: u32, service: &Service, flows_follow: bool) -> Result<()> {
    let former: Service = get(ebpf, SERVICES, slot)?;
    let is_new = former.id != service.id;
    if is_new {
        counters::reset_service_drops(ebpf, slot)?;
    }
    let had_snat = if is_new { flows_follow } else { former.flags & service_flag::NEVER_SNAT == 0 };
    let never_snat =
        if had_snat || service.flags & service_flag::SNAT != 0 { 0 } else { service_flag::NEVER_SNAT };
    set(ebpf, SERVICES, slot, Service { flags: service.flags | never_snat, ..*service })?;
    if is_new { super::bans::forget_verdicts(ebpf) } else { Ok(()) }
}

pub(in crate::bpf) const fn is_present(service: &Service) -> bool {
    service.flags & service_flag::PRESENT != 0
}

fn write_table(ebpf: &Ebpf, region: Region, slots: &[BackendSlot]) -> Result<()> {
    mmap::write(data(map(ebpf, MAGLEV)?)?, region.offset() as usize * SLOT_SIZE, &table_bytes(slots)?)
        .context("writing to the BPF map MAGLEV")
}

pub(in crate::bpf) fn holds_table(ebpf: &Ebpf, region: Region, slots: &[BackendSlot]) -> Result<bool> {
    mmap::holds(data(map(ebpf, MAGLEV)?)?, region.offset() as usize * SLOT_SIZE, &table_bytes(slots)?)
        .context("reading the BPF map MAGLEV")
}

fn table_bytes(slots: &[BackendSlot]) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(slots.len() * SLOT_SIZE);
    for slot in slots {
        bytes.extend(u16::try_from(slot.get())?.to_ne_bytes());
    }
    Ok(bytes)
}

/// The size of one slot of a Maglev table, in bytes.
const SLOT_SIZE: usize = size_of::<abi::MaglevElement>() / abi::SLOTS_PER_ELEMENT as usize;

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
    type Raw = Service;

    fn encode(&self) -> Service {
        let mut tables = [abi::Table::default(); 4];
        for (of_family, local) in [(self.all, false), (self.local, true)] {
            tables[Service::table(false, local)] = of_family.v4.encode();
            tables[Service::table(true, local)] = of_family.v6.encode();
        }
        Service {
            tables,
            id: *self.service.as_bytes(),
            affinity: self.affinity.seconds(),
            flags: service_flag::PRESENT
                | flag(self.source_ip == SourceIp::Snat, service_flag::SNAT)
                | flag(self.unavailable == Unavailable::Drop, service_flag::DROP)
                | flag(self.replies_directly, service_flag::DIRECT)
                | flag(self.ignores_firewall, service_flag::IGNORES_FIREWALL)
                | u32::from(self.accepting) << service_flag::ACCEPTING_SHIFT,
        }
    }

    fn decode(raw: &Service) -> Result<Self> {
        let table = |v6, local| Encode::decode(&raw.tables[Service::table(v6, local)]);
        let of_family =
            |local| -> Result<_> { Ok(TablesByFamily { v4: table(false, local)?, v6: table(true, local)? }) };
        Ok(Self {
            service: ServiceId::from_bytes(raw.id),
            all: of_family(false)?,
            local: of_family(true)?,
            affinity: NonZeroU32::new(raw.affinity).map_or(Affinity::None, Affinity::ClientIp),
            source_ip: source_ip(raw.flags & service_flag::SNAT != 0),
            replies_directly: raw.flags & service_flag::DIRECT != 0,
            ignores_firewall: raw.flags & service_flag::IGNORES_FIREWALL != 0,
            unavailable: match raw.flags & service_flag::DROP {
                0 => Unavailable::Reject,
                _ => Unavailable::Drop,
            },
            accepting: raw.accepting().try_into()?,
        })
    }
}
