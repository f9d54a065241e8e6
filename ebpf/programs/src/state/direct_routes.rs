//! The pairs of endpoints that [route directly](crate::tunnel::direct_routing), and for how long a probe counts.
//!
//! The three times form a chain. A node sends for less time than its peer accepts, and that accepts for less time than the node's
//! guard keeps others from sending with the pair's addresses.

use aya_ebpf::bindings::BPF_F_MMAPABLE;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use overlay_abi::Address;
use overlay_abi::direct_routing::map::DIRECT_ROUTES_SIZE;
use overlay_abi::direct_routing::{LEASE, Pair, Route};
use overlay_packet::transport::quick_hash;

use crate::clock::{SECOND, since};
use crate::shared::{self, Shared, field};

/// The time between two exchanges of probes. The lease outlasts three that are lost.
const INTERVAL: u64 = LEASE / 4;
/// For how long after a probe the peer's segments are accepted.
const ACCEPTANCE: u64 = 2 * LEASE;
/// For how long after a probe the pair keeps its slot.
const HOLD: u64 = 3 * LEASE;

/// For how long a pair stays in VXLAN after its first loss on the direct way, and at most.
const FIRST_BAR: u64 = 4 * SECOND;
const LONGEST_BAR: u64 = 1024 * SECOND;

#[map]
static DIRECT_ROUTES: Array<Route> = Array::pinned(DIRECT_ROUTES_SIZE, BPF_F_MMAPABLE);

/// The slot for these addresses, which another pair may hold.
#[inline(always)]
pub fn slot(local: &Address, remote: &Address) -> Option<&'static Shared<Route>> {
    shared::element(&DIRECT_ROUTES, quick_hash(local, remote, 0) >> (u32::BITS - DIRECT_ROUTES_SIZE.ilog2()))
}

/// The route of these addresses, if they hold their slot.
#[inline(always)]
pub fn find(local: &Address, remote: &Address, now: u64) -> Option<&'static Shared<Route>> {
    slot(local, remote).filter(|route| route.has_ends(local, remote) && !route.is_free(now))
}

/// Renews the pair's slot, or takes it if it is free. So the same addresses in two networks never have a route at the same time.
#[inline(always)]
pub fn hold(pair: &Pair, now: u64) -> Option<&'static Shared<Route>> {
    let route = slot(&pair.local, &pair.remote)?;
    let held = field!(route.held).get();
    if field!(route.pair).equals(pair) {
        field!(route.held).set(now);
    } else if since(held, now) >= HOLD && field!(route.held).compare_exchange(held, now) == held {
        // The other times are older than `held` was, so nothing uses the pair while it is written.
        field!(route.pair).copy_from(pair);
        field!(route.barred_until).set(0);
    } else {
        return None;
    }
    field!(route.asked).set(now);
    Some(route)
}

impl Shared<Route> {
    #[inline(always)]
    pub fn has_ends(&self, local: &Address, remote: &Address) -> bool {
        field!(self.pair.local).equals(local) && field!(self.pair.remote).equals(remote)
    }

    #[inline(always)]
    pub fn is_free(&self, now: u64) -> bool {
        since(field!(self.held).get(), now) >= HOLD
    }

    #[inline(always)]
    pub fn is_due(&self, now: u64) -> bool {
        since(field!(self.asked).get(), now) >= INTERVAL
    }

    #[inline(always)]
    pub fn is_proven(&self, now: u64) -> bool {
        since(field!(self.proven).get(), now) < LEASE
    }

    #[inline(always)]
    pub fn is_barred(&self, now: u64) -> bool {
        now < field!(self.barred_until).get()
    }

    /// Keeps the pair in VXLAN for a while. That takes four times as long if the direct way has failed soon after the last time.
    #[inline(always)]
    pub fn bar(&self, now: u64) {
        if !self.is_barred(now) {
            let (until, last) = (field!(self.barred_until).get(), 4 * field!(self.bar).get());
            let bar = if until != 0 && now - until < last { last.min(LONGEST_BAR) } else { FIRST_BAR };
            field!(self.bar).set(bar);
            field!(self.barred_until).set(now + bar);
        }
    }

    #[inline(always)]
    pub fn accepts(&self, now: u64) -> bool {
        since(field!(self.heard).get(), now) < ACCEPTANCE
    }
}
