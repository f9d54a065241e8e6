//! The faults of a burst: where they are, and how long they last. A fault excuses only what lies on its path.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::names::{ContainerId, Host, NetworkName};

/// How long the others avoid a host after its first loss has ended. The manual says "about 20 seconds", and doubles that with each
/// relapse.
const AVOIDANCE: Duration = Duration::from_secs(30);
const MAX_DOUBLINGS: u32 = 6;

/// The faults that last at the moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    /// The hosts whose agent does not work.
    pub(crate) outages: BTreeMap<Host, Outage>,
    pub(crate) unplugged: BTreeSet<Host>,
    /// The switch drops all packets from the first host of a pair to the second.
    pub(crate) blocked: BTreeSet<(Host, Host)>,
    pub(crate) lossy: BTreeSet<Host>,
    /// Whether the switch drops containers' plain TCP, except for the data port. That excuses nothing.
    pub(crate) filters_ports: bool,
}

/// Why a host's agent does not work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    Ended,
    Frozen,
    PoweredOff,
}

/// What has happened since the cluster was last found whole.
#[derive(Debug, Clone, Default)]
pub(crate) struct Burst {
    /// The hosts whose traffic has paused for an unknown time, as after a boot, a join or a new key.
    pub(crate) disturbed: BTreeSet<Host>,
    pub(crate) rebooted: BTreeSet<Host>,
    pub(crate) lossy: BTreeSet<Host>,
    /// The hosts on the smaller side of a partition.
    pub(crate) partitioned: BTreeSet<Host>,
    /// The hosts whose agent has been away.
    pub(crate) unattended: BTreeSet<Host>,
    /// The pairs of hosts that have not heard each other, in both orders. A host that is paired with itself has had no link.
    silences: BTreeMap<(Host, Host), Silence>,
    /// The earliest time at which each backend may have been drained.
    pub(super) drains: BTreeMap<ContainerId, Instant>,
    /// The exposures that an agent of this release has ended.
    pub(crate) unexposed: BTreeSet<(Host, NetworkName)>,
    pub(crate) new_containers: BTreeSet<ContainerId>,
    pub(crate) has_changed: bool,
    pub(crate) has_moved_address: bool,
    /// Whether the CA was rotated, or the managers were replaced.
    pub(crate) has_new_trust: bool,
}

/// The time from the first cut between two hosts in a burst to the end of the last one.
#[derive(Debug, Clone, Copy)]
struct Silence {
    since: Instant,
    until: Instant,
    lasts: bool,
}

/// A host that has lost packets.
#[derive(Debug, Clone, Copy)]
pub(super) struct Avoidance {
    /// The others may avoid the host until then.
    pub(super) until: Instant,
    relapses: u32,
    lasts: bool,
}

impl Faults {
    fn separate(&self, one: Host, other: Host) -> bool {
        [(one, other), (other, one)]
            .iter()
            .any(|way| self.unplugged.contains(&way.0) || self.blocked.contains(way))
    }

    /// Notes that the present losses may have lasted until `now`, and so may those that have ended since the last call.
    pub(super) fn extend_avoidances(&self, avoidances: &mut BTreeMap<Host, Avoidance>, now: Instant) {
        for host in &self.lossy {
            avoidances.entry(*host).or_insert(Avoidance { until: now, relapses: 0, lasts: true });
        }
        for (host, avoidance) in avoidances {
            let lasts = self.lossy.contains(host);
            avoidance.relapses += u32::from(lasts && !avoidance.lasts);
            if lasts || avoidance.lasts {
                avoidance.until = now + AVOIDANCE * (1 << avoidance.relapses.min(MAX_DOUBLINGS));
            }
            avoidance.lasts = lasts;
        }
    }
}

impl Burst {
    /// Notes that time has passed from `before` to `now`. A fault that has begun or ended meanwhile counts for all of that time.
    pub(super) fn extend_faults(&mut self, faults: &Faults, before: Instant, now: Instant) {
        self.lossy.extend(&faults.lossy);
        for pair in Host::ALL.into_iter().flat_map(|one| Host::ALL.map(|other| (one, other))) {
            let lasts = faults.separate(pair.0, pair.1);
            let known = self.silences.get(&pair).copied();
            if lasts || known.is_some_and(|silence| silence.lasts) {
                let since = known.map_or(before, |silence| silence.since);
                self.silences.insert(pair, Silence { since, until: now, lasts });
            }
        }
    }

    /// For how long two hosts may not have heard each other, if anything has separated them.
    pub(super) fn silence(&self, one: Host, other: Host) -> Option<Duration> {
        self.silences.get(&(one, other)).map(|silence| silence.until - silence.since)
    }

    /// Whether a fault has hit this host itself.
    pub(super) fn has_hit(&self, host: Host) -> bool {
        [&self.disturbed, &self.lossy, &self.partitioned].iter().any(|hosts| hosts.contains(&host))
            || self.silence(host, host).is_some()
    }

    /// Whether the host may have lost touch with a part of the cluster that has gone on without it.
    pub(super) fn has_touched(&self, host: Host) -> bool {
        self.has_hit(host) || !self.partitioned.is_empty()
    }

    /// Whether no host may have lost packets.
    pub(crate) fn is_calm(&self) -> bool {
        !Host::ALL.into_iter().any(|host| self.has_hit(host))
    }

    /// Whether packets between these hosts, or between one of them and the router, may have been lost.
    pub(super) fn has_hit_path(&self, hosts: &[Host]) -> bool {
        hosts.iter().any(|one| {
            self.disturbed.contains(one)
                || self.lossy.contains(one)
                || hosts.iter().any(|other| self.silence(*one, *other).is_some())
        })
    }
}
