//! Decides when a node runs its `address_hook` for one address, and what the answers mean.
//!
//! Only a yes is proof. Many hooks say no when the cloud's API fails, and a `claim` may take effect although it fails, or long
//! before it answers. So `check` runs beside a `claim`, and for a while after it.

use std::time::Duration;

use overlay_api::model::Announcement;

use super::fitness::TestResult;
use crate::backoff::Backoff;
use crate::cluster::facts::HookReport;
use crate::cluster::intent::Intent;

/// How long a call may run.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum pause between two checks. Above it, the pause is a fifth of the time since any node's last claim.
const MIN_PAUSE: Duration = Duration::from_secs(2);
/// The time in which a cluster at rest checks one IP address.
const TIME_PER_CHECK: Duration = Duration::from_secs(30);
/// The time for which a node that has not got the address checks whether its claim takes effect late.
const WATCH: Duration = Duration::from_secs(90);
/// The duration of a check beside a claim from which the cloud's API counts as unreachable.
const STUCK: Duration = Duration::from_secs(15);
/// The longest pause of a holder to which the address does not lead yet.
const MAX_URGENT_BACKOFF: Duration = Duration::from_secs(16);
/// The number of refused claims after which the holder's hook may be broken.
const MAX_REFUSALS: u32 = 3;
/// The time for which a failure counts against a node that is not the holder.
const HOLD_OFF: Duration = Duration::from_secs(300);

/// What a hook is asked to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HookVerb {
    /// Lead the address to this host.
    Claim,
    /// Tell whether it leads here.
    Check,
}

/// The calls of one node for one address. Times count from its host's boot.
#[derive(Debug, Clone, Default)]
pub(super) struct Hook {
    role: Role,
    /// Whether the address has last been known to lead to this node.
    leads_here: bool,
    wants_claim: bool,
    /// Whether this holder waits for the end of another node's claim.
    yields: bool,
    check_at: Option<Duration>,
    claim: Option<Call>,
    check: Option<Call>,
    /// When a claim of any node was last running.
    disturbed_at: Duration,
    /// The calls in a row that have failed, and the claims among them with the answer no.
    failures: u32,
    refusals: u32,
    failed_at: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Idle,
    /// It is not the holder, but has run `claim`.
    Watching,
    Holding,
}

/// A running call.
#[derive(Debug, Clone, Copy)]
struct Call {
    since: Duration,
    /// Whether newer events have overtaken its answer.
    is_stale: bool,
}

/// The pause between a holder's checks at rest. It grows with the number of addresses, because clouds limit the calls of a project.
pub fn check_interval(intent: &Intent) -> Duration {
    let by_hook = intent.floating.values().filter(|address| address.announce == Announcement::Hook);
    let ips: usize = by_hook.map(|address| address.ips.len()).sum();
    TIME_PER_CHECK * ips.max(2) as u32
}

impl HookVerb {
    /// The program's first argument.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Claim => "claim",
            Self::Check => "check",
        }
    }
}

impl Hook {
    pub(super) const fn leads_here(&self) -> bool {
        self.leads_here
    }

    /// Takes the address to lead here without proof, because nothing has moved it since it did.
    pub(super) const fn presume_here(&mut self) {
        self.leads_here = true;
    }

    /// Whether the address has come to this node, which is not the holder.
    pub(super) fn has_arrived(&self) -> bool {
        self.role == Role::Watching && self.leads_here
    }

    pub(super) fn is_holding(&self) -> bool {
        self.role == Role::Holding
    }

    pub(super) fn report(&self) -> HookReport {
        let is_lost = !self.leads_here && self.failures > 0;
        HookReport {
            is_claiming: self.claim.is_some_and(|call| !call.is_stale),
            failures: self.failures,
            needs_help: self.is_holding() && (is_lost || self.refusals >= MAX_REFUSALS),
        }
    }

    /// Returns the earliest time at which this node may try again to get the address.
    pub(super) fn next_try(&self) -> Duration {
        self.failed_at.map_or(Duration::ZERO, |at| at + backoff(self.failures + 2))
    }

    /// Returns the earliest time at which this node may try its hook in place of a failing holder's.
    pub(super) fn next_help(&self) -> Duration {
        self.failed_at.map_or(Duration::ZERO, |at| at + HOLD_OFF)
    }

    /// Resets the count of failures, because the cloud has caused them.
    pub(super) const fn reset_failures(&mut self) {
        self.failures = 0;
    }

    /// Lets a node that is not the holder run `claim`.
    pub(super) fn try_claim(&mut self, now: Duration) {
        match self.claim {
            None => {
                self.role = Role::Watching;
                self.wants_claim = true;
            }
            Some(Call { is_stale: true, .. }) => self.fail(now),
            Some(_) => {}
        }
    }

    /// Records that this node has become the holder.
    pub(super) fn hold(&mut self, now: Duration) {
        self.outdate_calls();
        self.role = Role::Holding;
        self.wants_claim = !self.leads_here;
        self.failures = 0;
        self.refusals = 0;
        self.disturbed_at = now;
        self.check_at = Some(now + MIN_PAUSE);
    }

    /// Records that another node has become the holder.
    pub(super) fn release(&mut self, now: Duration) {
        self.outdate_calls();
        if self.is_holding() {
            self.role = if self.leads_here { Role::Idle } else { Role::Watching };
        }
        self.leads_here = false;
        self.wants_claim = false;
        self.check_at = (self.role == Role::Watching).then_some(now + MIN_PAUSE);
    }

    /// Returns the calls to start now. A holder does not undo the claim of another node while that `is_contested`.
    pub(super) fn start_calls(&mut self, is_contested: bool, now: Duration) -> Vec<HookVerb> {
        self.expire(now);
        let has_yielded = std::mem::take(&mut self.yields);
        self.yields = is_contested && self.is_holding();
        if self.yields {
            return Vec::new();
        }
        if has_yielded && self.is_holding() {
            // The other node first looks whether its claim has taken effect, although it has failed.
            self.wants_claim = false;
            self.disturbed_at = now;
            self.check_at = Some(now + 2 * MIN_PAUSE);
        }
        let mut calls = Vec::new();
        let call = Some(Call { since: now, is_stale: false });
        if self.wants_claim && self.claim.is_none() {
            self.wants_claim = false;
            self.claim = call;
            self.disturbed_at = now;
            self.check_at = Some(now + MIN_PAUSE);
            calls.push(HookVerb::Claim);
        }
        if self.check.is_none() && self.check_at.take_if(|at| *at <= now).is_some() {
            self.check = call;
            calls.push(HookVerb::Check);
        }
        calls
    }

    /// When [`Hook::start_calls`] has something to do without an answer.
    pub(super) fn next_step(&self) -> Option<Duration> {
        if self.check.is_none() { self.check_at.filter(|_| !self.yields) } else { self.stuck_at() }
    }

    /// Takes the answer of a call. `interval` is the pause between checks at rest.
    pub(super) fn answered(&mut self, verb: HookVerb, answer: TestResult, interval: Duration, now: Duration) {
        let call = if verb == HookVerb::Claim { self.claim.take() } else { self.check.take() };
        let pause = (now.saturating_sub(self.disturbed_at) / 5).clamp(MIN_PAUSE, interval);
        match (verb, answer) {
            _ if self.role == Role::Idle => {}
            _ if call.is_none_or(|call| call.is_stale) => {
                self.check_at = self.check_at.into_iter().chain([now + MIN_PAUSE]).min();
            }
            (_, TestResult::Yes) => self.succeed(now + pause),
            (HookVerb::Claim, TestResult::No) => {
                self.refusals = self.refusals.saturating_add(1);
                self.fail(now);
            }
            (HookVerb::Claim, TestResult::Unknown) => {
                // A hook that knows this answer has meant the no of its check.
                self.leads_here = false;
                self.fail(now);
            }
            (HookVerb::Check, _) if self.report().is_claiming || !self.is_holding() => {
                self.leads_here &= self.is_holding();
                self.check_at = Some(now + pause);
            }
            (HookVerb::Check, TestResult::Unknown) if self.leads_here => self.fail(now),
            (HookVerb::Check, _) => self.wants_claim = true,
        }
    }

    fn succeed(&mut self, check_at: Duration) {
        self.outdate_calls();
        self.leads_here = true;
        self.wants_claim = false;
        self.failures = 0;
        self.refusals = 0;
        self.failed_at = None;
        self.check_at = Some(check_at);
    }

    fn fail(&mut self, now: Duration) {
        self.failures = self.failures.saturating_add(1);
        self.failed_at = Some(now);
        self.check_at = match self.role {
            Role::Idle => None,
            Role::Watching => Some(now),
            Role::Holding if self.leads_here => Some(now + backoff(self.failures).min(HOOK_TIMEOUT)),
            Role::Holding => Some(now + backoff(self.failures).min(MAX_URGENT_BACKOFF)),
        };
    }

    fn expire(&mut self, now: Duration) {
        if self.stuck_at().is_some_and(|at| at <= now) {
            self.outdate_calls();
            self.fail(now);
        }
        if self.role == Role::Watching && !self.wants_claim && self.disturbed_at + WATCH <= now {
            self.role = Role::Idle;
            self.leads_here = false;
            self.check_at = None;
        }
        if !self.is_holding() && self.next_help() <= now {
            self.failures = 0;
        }
    }

    fn stuck_at(&self) -> Option<Duration> {
        self.check.filter(|_| self.report().is_claiming).map(|check| check.since + STUCK)
    }

    fn outdate_calls(&mut self) {
        self.claim.iter_mut().chain(&mut self.check).for_each(|call| call.is_stale = true);
    }
}

/// Returns the pause after `failures` failures: 1 s after the first, then doubling up to 256 s.
fn backoff(failures: u32) -> Duration {
    Backoff { min: Duration::from_secs(1), max: Duration::from_secs(256) }.pause(failures.saturating_sub(1))
}
