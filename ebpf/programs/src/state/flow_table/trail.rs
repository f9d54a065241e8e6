//! The trail of a packet's lookups. A decision on that packet holds for later ones as long as each lookup would have the same
//! result. So whatever ends, replaces, evicts or stores a flow, on any CPU or in the agent, needs to know nothing of the cache.

use overlay_abi::cache::{AS_REPLY, DEPENDENCIES, Decision, Dependency, OF_FLOW_SLOT, RENEWS};
use overlay_abi::flow_table::Stamp;
use overlay_abi::services::{FlowKey, scope, state};

use super::arrays;
use crate::atomic;
use crate::state::cache_state;

/// The bits of [`Dependency::index`] that have a slot.
pub(super) const SLOT: u32 = AS_REPLY - 1;
/// A dependency that never holds, because no stamp has so many bits beside its time.
const NEVER: Dependency = Dependency { index: OF_FLOW_SLOT, value: u32::MAX };

#[repr(C)]
pub struct Trail {
    steps: [Dependency; DEPENDENCIES],
    /// The number of lookups plus 1; or 0 if none are noted, and no decision may be kept.
    next: u64,
    /// See [`Decision::is_brief`].
    pub is_brief: bool,
}

impl Trail {
    #[inline(always)]
    pub fn start(&mut self) {
        (self.steps, self.next, self.is_brief) = (Default::default(), 1, false);
    }

    /// Keeps the decision on the present packet out of the cache.
    #[inline(always)]
    pub const fn abandon(&mut self) {
        self.next = 0;
    }

    /// Copies the trail into a decision. False if that may not be kept.
    #[inline(always)]
    pub fn complete(&self, decision: &mut Decision) -> bool {
        decision.dependencies.copy_from_slice(&self.steps);
        decision.is_brief = self.is_brief.into();
        self.next != 0
    }

    /// Notes that the packet renews the flow that was found last.
    #[inline(always)]
    pub fn note_renewal(&mut self, is_reply: bool) {
        if let Some(step) = self.steps.get_mut(self.next.wrapping_sub(2) as usize) {
            step.index |= if is_reply { RENEWS | AS_REPLY } else { RENEWS };
        }
    }

    /// Notes the flow with this hash as missing. The counter is read before the search, so a flow that the search misses raises it later.
    #[inline(always)]
    pub(super) fn note_search(&mut self, key: &FlowKey, hash: u64) {
        match self.steps.get_mut(self.next.wrapping_sub(1) as usize) {
            Some(step) => {
                let index = cache_state::stores_of(hash);
                *step = if may_be_missing(key.scope) {
                    Dependency { index, value: cache_state::read(index) as u32 }
                } else {
                    NEVER
                };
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

/// Whether an entry may depend on the absence of a flow in this scope. In the others, a packet that misses its flow stores one.
#[inline(always)]
pub(super) const fn may_be_missing(scope: u8) -> bool {
    matches!(scope, scope::REPLY | scope::VIP_REPLY | scope::SAME_PORT)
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
    arrays::slot(index & SLOT).map_or(0, |slot| slot.stamp().without_time())
}
