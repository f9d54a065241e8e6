//! The allocation of services and backends in the data path's arrays. A slot is an index, starting at 1.
//!
//! Maglev tables and flows refer to backends by slot. So a plan never replaces the object in a slot by another one. A
//! slot that was in use when a plan was made is not allocated in that plan. Once it has been emptied, the next plan can
//! use it.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::Range;

use overlay_api::model::{EndpointId, Publish, ServiceId};

use super::FreeRanges;
use super::hash::{HashDomain, hash};

/// An index of an array whose first index is 1.
pub trait Slot: Copy + Ord {
    /// The largest slot, which is also the number of slots.
    const MAX: u32;

    /// Makes a slot from its number. Returns `None` for 0 and for numbers above [`Slot::MAX`].
    fn new(number: u32) -> Option<Self>;

    /// Returns the slot's number.
    fn get(self) -> u32;

    /// The slots that are free beside these.
    fn free_beside(used: impl IntoIterator<Item = Self>) -> FreeRanges {
        FreeRanges::new(1..Self::MAX + 1, used.into_iter().map(Self::range))
    }

    /// The slot as a part of its array.
    fn range(self) -> Range<u32> {
        self.get()..self.get() + 1
    }
}

macro_rules! slot {
    ($(#[$doc:meta])* $name:ident, $max:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(NonZeroU32);

        impl Slot for $name {
            const MAX: u32 = $max;

            fn new(number: u32) -> Option<Self> {
                NonZeroU32::new(number).filter(|number| number.get() <= Self::MAX).map(Self)
            }

            fn get(self) -> u32 {
                self.0.get()
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

slot!(
    /// The slot of a service.
    ServiceSlot,
    16_383
);
slot!(
    /// The slot of a backend.
    BackendSlot,
    65_535
);

/// Distinguishes the backends that use the same slot one after another, so a flow of a removed backend is never sent to
/// its successor. The generation is a digest of the service and the endpoint. A backend that is removed and comes back
/// has the same generation, and its flows continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(NonZeroU32);

impl Generation {
    /// Returns the generation of a backend.
    pub fn of(service: ServiceId, endpoint: EndpointId) -> Self {
        let (digest, _) = hash(HashDomain::BACKEND, [service.as_bytes().as_slice(), endpoint.as_bytes()]);
        Self(NonZeroU32::new(digest as u32).unwrap_or(NonZeroU32::MIN))
    }

    /// Converts from the number in the BPF maps. Returns `None` for 0, which stands for no backend.
    pub fn from_number(number: u32) -> Option<Self> {
        NonZeroU32::new(number).map(Self)
    }

    /// Returns the number for the BPF maps, which is never 0.
    pub const fn number(self) -> u32 {
        self.0.get()
    }
}

/// The id under which a published port has a service's slot, if it needs tables of its own.
pub fn id_of_port(service: ServiceId, port: &Publish) -> ServiceId {
    let port = format!("{:?} {} {}", port.address(), port.protocol(), port.published());
    let (high, low) = hash(HashDomain::PORT, [service.as_bytes().as_slice(), port.as_bytes()]);
    ServiceId::from_bytes((u128::from(high) << 64 | u128::from(low)).to_be_bytes())
}

/// Allocates slots for keys.
#[derive(Debug)]
pub struct SlotAllocator<'a, S, K> {
    slots: BTreeMap<K, S>,
    free: &'a mut FreeRanges,
}

impl<'a, S: Slot, K: Ord> SlotAllocator<'a, S, K> {
    /// Starts with slots that are in use. If two slots have the same key, the key keeps the first one.
    pub fn observed(found: impl IntoIterator<Item = (S, K)>, free: &'a mut FreeRanges) -> Self {
        let mut slots = BTreeMap::new();
        for (slot, key) in found {
            slots.entry(key).or_insert(slot);
        }
        Self { slots, free }
    }

    /// Returns the slot of `key`, or allocates the first free one. Returns `None` if there is none.
    pub fn allocate(&mut self, key: K) -> Option<S> {
        if let Some(slot) = self.slots.get(&key) {
            return Some(*slot);
        }
        let slot = S::new(self.free.take(1)?)?;
        self.slots.insert(key, slot);
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_keys_keep_their_slot_and_new_ones_get_the_first_free_one() {
        let slot = |number| ServiceSlot::new(number).unwrap();
        let found = [(slot(1), "gone"), (slot(3), "here"), (slot(4), "here")];
        let mut free = Slot::free_beside(found.map(|(slot, _)| slot));
        let mut slots = SlotAllocator::observed(found, &mut free);
        assert_eq!(
            ["new", "here", "newer", "new"].map(|key| slots.allocate(key).unwrap().get()),
            [2, 3, 5, 2]
        );
    }

    #[test]
    fn allocation_fails_when_all_slots_are_used() {
        let mut free = ServiceSlot::free_beside([]);
        let mut slots = SlotAllocator::<ServiceSlot, u32>::observed([], &mut free);
        assert!((1..=ServiceSlot::MAX).all(|key| slots.allocate(key).is_some()));
        assert_eq!(slots.allocate(0), None);
        assert_eq!(slots.allocate(1), ServiceSlot::new(1));
        assert_eq!([0, ServiceSlot::MAX + 1].map(ServiceSlot::new), [None, None]);
    }
}
