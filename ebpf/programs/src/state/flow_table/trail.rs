//! The trail of a packet's lookups. A decision on that packet holds for later ones as long as each lookup would have the same
//! result. So whatever ends, replaces, evicts or stores a flow, on any CPU or in the agent, needs to know nothing of the cache.

use overlay_abi::cache::{DEPENDENCIES, Dependency, OF_FLOW_SLOT};
use overlay_abi::flow_table::Stamp;
use overlay_abi::services::state;

use super::arrays;
use crate::atomic;
use crate::state::cache_state;

#[repr(C)]
pub struct Trail {
    steps: [Dependency; DEPENDENCIES],
    /// The number of lookups plus 1; or 0 if none are noted, and no decision may be kept.
    next: u64,
}

impl Trail {
    #[inline(always)]
    pub fn start(&mut self) {
        (self.steps, self.next) = (Default::default(), 1);
    }

    /// Keeps the decision on the present packet out of the cache.
    #[inline(always)]
    pub const fn abandon(&mut self) {
        self.next = 0;
    }

    #[inline(always)]
    pub fn dependencies(&self) -> Option<&[Dependency; DEPENDENCIES]> {
        (self.next != 0).then_some(&self.steps)
    }

    /// Notes the flow with this hash as missing. The counter is read before the search, so a flow that the search misses raises it later.
    #[inline(always)]
    pub(super) fn note_search(&mut self, hash: u64) {
        match self.steps.get_mut(self.next.wrapping_sub(1) as usize) {
            Some(step) => {
                step.index = cache_state::stores_of(hash);
                step.value = cache_state::read(step.index) as u32;
                self.next += 1;
                atomic::fence();
            }
            None => self.abandon(),
        }
    }

    /// Notes the slot that the search has found. In all states but one, the next packet or the passing of time may change a flow.
    #[inline(always)]
    pub(super) fn note_slot(&mut self, slot: u32, stamp: Stamp) {
        match self.steps.get_mut(self.next.wrapping_sub(2) as usize) {
            Some(step) if stamp.state() == state::ESTABLISHED => {
                *step = Dependency { index: OF_FLOW_SLOT | slot, value: stamp.without_time() };
            }
            Some(_) if stamp.has_flow() => self.abandon(),
            _ => {}
        }
    }
}

/// Whether all these lookups would have the same result again.
#[inline(always)]
pub fn are_unchanged(dependencies: &[Dependency; DEPENDENCIES]) -> bool {
    dependencies.iter().take_while(|it| it.index != 0).all(|it| present_value(it.index) == it.value)
}

#[inline(always)]
fn present_value(index: u32) -> u32 {
    if index & OF_FLOW_SLOT == 0 {
        return cache_state::read(index) as u32;
    }
    arrays::slot(index & !OF_FLOW_SLOT).map_or(0, |slot| Stamp(atomic::load(&slot.stamp.0)).without_time())
}
