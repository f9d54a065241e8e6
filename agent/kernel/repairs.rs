//! Remembers what the agent has had to put back because another program had changed it. Each thread that keeps something reports
//! here, so that every repair leaves the same trace.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tracing::warn;

use crate::clock;

/// The number of repairs that are remembered.
const CAPACITY: usize = 512;
/// Repairs of the same thing within this time are steps of one.
const SAME_REPAIR: Duration = Duration::from_millis(150);

/// The repairs with their times since the host's boot, the oldest first.
static REPAIRS: Mutex<VecDeque<(Duration, String)>> = Mutex::new(VecDeque::new());
static COUNT: AtomicU64 = AtomicU64::new(0);
/// The instance of each thing that [`check`] has seen.
static SET_UP: Mutex<BTreeMap<String, u32>> = Mutex::new(BTreeMap::new());

/// Reports a repair. `what` completes the sentence "another program keeps changing".
pub fn report(what: impl Into<String>) {
    let (what, now, mut repairs) = (what.into(), clock::since_boot(), REPAIRS.lock());
    if repairs.iter().rev().take_while(|(at, _)| *at + SAME_REPAIR > now).any(|(_, other)| *other == what) {
        return;
    }
    warn!(what, "another program has changed this; putting it back");
    COUNT.fetch_add(1, Ordering::Relaxed);
    if repairs.len() == CAPACITY {
        repairs.pop_front();
    }
    repairs.push_back((now, what));
}

/// Reports a repair unless the thing is intact, or is set up for the first time. `instance` tells it from an earlier thing with
/// the same name, as the index does for a device.
pub(crate) fn check(what: String, instance: u32, is_intact: bool) {
    let was_set_up = SET_UP.lock().insert(what.clone(), instance) == Some(instance);
    if was_set_up && !is_intact {
        report(what);
    }
}

/// The number of all repairs.
pub fn count() -> u64 {
    COUNT.load(Ordering::Relaxed)
}

/// The repairs after a time since the host's boot, with their times.
pub fn since(time: Duration) -> Vec<(Duration, String)> {
    REPAIRS.lock().iter().filter(|(at, _)| *at > time).cloned().collect()
}

/// Each thing that was repaired, with the ages of its repairs, the oldest first.
pub fn ages() -> Vec<(String, Vec<Duration>)> {
    let (now, mut ages) = (clock::since_boot(), BTreeMap::<_, Vec<_>>::new());
    for (at, what) in since(Duration::ZERO) {
        ages.entry(what).or_default().push(now.saturating_sub(at));
    }
    ages.into_iter().collect()
}
