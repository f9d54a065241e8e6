//! Maglev hashing (Eisenbud et al., NSDI 2016), with weights as in Envoy. A table has a backend in each entry. The
//! entry for a flow is the flow's hash modulo the size of the table.
//!
//! Each backend has its own permutation of the table's entries. The backends take turns, and each claims the first free
//! entry of its permutation. A backend with half of the largest weight claims an entry only in every other turn. So the
//! shares follow the weights, and most entries keep their backend when another one is added or removed.
//!
//! Every node must choose the same backend for a flow. Otherwise a client's connection would break when its packets
//! arrive at another ingress node. So the choice depends only on the service, the backends, their weights and the
//! table's size. It must not depend on slots, on the node, or on a hash that differs between machines or releases.

use std::collections::BTreeMap;

use overlay_api::model::{EndpointId, ServiceId, Weight};

use super::hash::{HashDomain, hash};
use super::slots::{BackendSlot, Slot as _};

/// The possible table sizes. They are primes, so a permutation with any step reaches every entry.
pub const SIZES: [u32; 5] = [251, 1021, 4093, 16_381, 65_521];

/// The number of entries for the backend with the smallest weight. With 100 entries, shares are exact to a few percent,
/// and removing one of 100 backends moves less than 2 % of the other backends' entries.
const MIN_ENTRIES_PER_BACKEND: u32 = 100;

/// The backends in a table.
pub type MaglevBackends = BTreeMap<EndpointId, MaglevBackend>;

/// A backend that takes new flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaglevBackend {
    /// The backend's slot in this node's array of backends.
    pub slot: BackendSlot,
    /// The backend's share of new flows, relative to the other backends.
    pub weight: Weight,
}

/// Returns the size of the table for these backends, which is one of [`SIZES`].
pub fn size(backends: &MaglevBackends) -> u32 {
    let weights = || backends.values().map(|backend| u32::from(backend.weight.get()));
    let total: u32 = weights().sum();
    let min_size = total.saturating_mul(MIN_ENTRIES_PER_BACKEND) / weights().min().unwrap_or(1);
    let [.., largest] = SIZES;
    SIZES.into_iter().find(|size| *size >= min_size).unwrap_or(largest)
}

/// Fills the table of a service. The result has the slot of a backend for each entry, and is empty if there are no
/// backends.
pub fn table(service: ServiceId, backends: &MaglevBackends, size: u32) -> Vec<BackendSlot> {
    let max_weight = backends.values().map(|backend| u64::from(backend.weight.get())).max().unwrap_or(0);
    let mut permutations: Vec<Permutation> = backends
        .iter()
        .map(|(endpoint, backend)| Permutation::new(service, *endpoint, *backend, size))
        .collect();
    if permutations.is_empty() {
        return Vec::new();
    }
    let mut table = vec![None; size as usize];
    let mut free = table.len();
    let mut turn = 0;
    while free > 0 {
        turn += 1;
        for permutation in &mut permutations {
            if free > 0 && turn * permutation.weight >= permutation.due {
                permutation.due += max_weight;
                *permutation.first_free(&mut table) = Some(permutation.slot);
                free -= 1;
            }
        }
    }
    table.into_iter().flatten().collect()
}

/// The permutation of one backend, and its progress while the table is filled.
struct Permutation {
    slot: BackendSlot,
    weight: u64,
    /// The backend claims its next entry in the first turn whose number times `weight` is at least this value.
    due: u64,
    /// The next entry of the permutation, and the distance to the one after it.
    next: usize,
    step: usize,
}

impl Permutation {
    fn new(service: ServiceId, endpoint: EndpointId, backend: MaglevBackend, size: u32) -> Self {
        let (first, step) =
            hash(HashDomain::PERMUTATION, [service.as_bytes().as_slice(), endpoint.as_bytes()]);
        let size = u64::from(size);
        Self {
            slot: backend.slot,
            weight: backend.weight.get().into(),
            due: 0,
            next: (first % size) as usize,
            step: (step % (size - 1) + 1) as usize,
        }
    }

    /// Returns the first free entry of the permutation. The table must have one.
    fn first_free<'a>(&mut self, table: &'a mut [Option<BackendSlot>]) -> &'a mut Option<BackendSlot> {
        let mut next = self.next;
        while table[next].is_some() {
            // This is the remainder, without a division or a branch.
            next += self.step;
            next = next.min(next.wrapping_sub(table.len()));
        }
        self.next = next;
        &mut table[next]
    }
}

/// Returns a digest of everything that the result of [`table`] depends on. Tables with the same digest are equal.
pub fn digest(service: ServiceId, backends: &MaglevBackends, size: u32) -> u64 {
    let backends = backends.iter().flat_map(|(endpoint, backend)| {
        let (slot, weight) = (backend.slot.get().to_be_bytes(), backend.weight.get().to_be_bytes());
        endpoint.as_bytes().iter().copied().chain(slot).chain(weight)
    });
    let bytes: Vec<u8> =
        service.as_bytes().iter().copied().chain(size.to_be_bytes()).chain(backends).collect();
    hash(HashDomain::TABLE, [bytes.as_slice()]).0
}

#[cfg(test)]
mod tests;
