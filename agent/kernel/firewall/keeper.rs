//! The thread that keeps the rules in place. While nothing changes, it starts no program.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use overlay_api::text::Hinted;
use overlay_core::datapath::firewall::{Destinations, Family, TunnelInput};
use tokio::sync::watch;
use tracing::warn;

use super::docker_ports::{GuardTable, PortGuards};
use super::netconf::Netconf;
use super::nfnetlink::Generation;
use super::own_table::OwnTable;
use super::screen::ScreenTable;
use super::source_ports::{SourcePortTable, SourcePorts};
use super::{Egress, Outcome, legacy, ruleset, tunnel};
use crate::process::tasks;

/// The interval at which the thread asks whether nftables or the settings for forwarding have changed. It waits for one without a
/// change of nftables, because scripts build a firewall rule by rule.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval for what costs more or changes rarely: iptables-legacy, and failed attempts. No change waits longer.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// On a host whose rules change all the time, the thread works for one part in so many between those intervals.
const SHARE_OF_TIME: u32 = 50;
/// How much of that it can save up.
const BURST: Duration = Duration::from_secs(5);

/// What the firewall is to allow.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) egress: Option<Egress>,
    pub(super) tunnel: Option<TunnelInput>,
    /// `None` until the table is first needed.
    pub(super) source_ports: Option<SourcePorts>,
    /// `None` until the table is first needed.
    pub(super) guards: Option<PortGuards>,
    /// The device of the endpoints, once the firewall is to judge the clients of published ports.
    pub(super) screen: Option<String>,
}

/// What the event loop asks for.
#[derive(Clone, Default)]
pub(super) struct Request {
    pub(super) number: u64,
    pub(super) wanted: Wanted,
    /// All devices of the host.
    pub(super) devices: BTreeSet<String>,
}

/// The outcome of an attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Report {
    /// The number of the request.
    pub(super) number: u64,
    pub(super) egress: Outcome,
    pub(super) tunnel: Outcome,
    pub(super) source_ports: Outcome,
    pub(super) guards: Outcome,
    pub(super) screen: Outcome,
    /// The addresses for which rules of others may drop what arrives.
    pub(super) guarded: Destinations,
}

/// Equal versions stand for equal rules.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    nftables: Option<u32>,
    legacy: u64,
}

impl Version {
    /// The generation of nftables begins at 1, and a table of iptables-legacy never goes.
    fn never_had_rules(self) -> bool {
        self.nftables == Some(1) && [Family::V4, Family::V6].iter().all(|it| legacy::tables(*it).is_empty())
    }
}

struct Keeper {
    own_table: OwnTable,
    source_ports: SourcePortTable,
    guards: GuardTable,
    screen: ScreenTable,
    /// The tunnel's device, as long as there may be rules for it.
    tunnel_device: Option<String>,
    generation: Generation,
    netconf: Netconf,
    /// Whether the settings were lost when they were last read.
    lacks_settings: bool,
    reports: watch::Sender<Report>,
    /// What the latest attempt was about, unless it has to be repeated.
    done: Option<(Wanted, Version)>,
    /// What the latest poll has found.
    seen: Version,
    next_resync: Instant,
    /// The time that the thread may still spend, and when that was counted.
    credit: (Duration, Instant),
}

/// Starts the thread in the caller's network namespace.
pub(super) fn start(
    forwarding_file: PathBuf,
) -> io::Result<(mpsc::Sender<Request>, watch::Receiver<Report>)> {
    let (requests, inbox) = mpsc::channel();
    let (reports, outbox) = watch::channel(Report::default());
    let keeper = Keeper {
        own_table: OwnTable::new(forwarding_file),
        source_ports: SourcePortTable::default(),
        guards: GuardTable::default(),
        screen: ScreenTable::default(),
        tunnel_device: None,
        generation: Generation::default(),
        netconf: Netconf::default(),
        lacks_settings: false,
        reports,
        done: None,
        seen: Version { nftables: None, legacy: 0 },
        next_resync: Instant::now(),
        credit: (BURST, Instant::now()),
    };
    tasks::spawn_thread("firewall", move || keeper.run(&inbox))?;
    Ok((requests, outbox))
}

impl Keeper {
    fn version(&mut self) -> Version {
        Version { nftables: self.generation.read(), legacy: legacy::fingerprint() }
    }

    fn run(mut self, inbox: &mpsc::Receiver<Request>) {
        let mut request = Request::default();
        loop {
            match inbox.recv_timeout(if self.has_work(&request) { POLL_INTERVAL } else { Duration::MAX }) {
                Ok(first) => {
                    for new in [first].into_iter().chain(inbox.try_iter()) {
                        if let (Some(tunnel), None) = (&new.wanted.tunnel, &self.tunnel_device) {
                            self.tunnel_device = Some(tunnel.device.clone());
                            self.done = None;
                        }
                        request = new;
                    }
                    self.next_resync = Instant::now();
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if !self.has_work(&request) {
                continue;
            }
            let mut report = if self.is_outdated(&request) {
                self.repair(&request)
            } else {
                self.reports.borrow().clone()
            };
            report.number = request.number;
            self.reports.send_if_modified(|old| std::mem::replace(old, report.clone()) != report);
        }
    }

    const fn has_work(&self, request: &Request) -> bool {
        request.wanted.egress.is_some()
            || request.wanted.source_ports.is_some()
            || request.wanted.guards.is_some()
            || request.wanted.screen.is_some()
            || self.tunnel_device.is_some()
    }

    fn is_outdated(&mut self, request: &Request) -> bool {
        let now = Instant::now();
        let before = self.seen;
        self.credit = ((self.credit.0 + (now - self.credit.1) / SHARE_OF_TIME).min(BURST), now);
        let is_resync = now >= self.next_resync;
        if is_resync {
            self.seen = self.version();
            self.next_resync = now + RESYNC_INTERVAL;
            self.own_table.retry_save();
        } else if request.wanted.screen.is_some() && self.screen.guarded != Destinations::all() {
            // A firewall that is switched on must hold soon, also with iptables-legacy.
            self.seen = self.version();
        } else {
            self.seen.nftables = self.generation.read();
        }
        if self.netconf.has_news() || is_resync || self.lacks_settings {
            self.lacks_settings = request.wanted.egress.is_some() && self.own_table.has_lost_settings();
        }
        let Some((wanted, version)) = &self.done else { return is_resync };
        let has_changed =
            *wanted != request.wanted || *version != self.seen || self.lacks_settings || self.screen.is_due();
        if is_resync {
            has_changed || version.nftables.is_none()
        } else {
            has_changed && self.seen == before && self.credit.0 > POLL_INTERVAL
        }
    }

    fn repair(&mut self, Request { number, wanted, devices }: &Request) -> Report {
        let start = Instant::now();
        let version = self.version();
        let before = self.reports.borrow().clone();
        let screen = attempt(&before.screen, |_| {
            let device = wanted.screen.as_ref().filter(|_| !version.never_had_rules());
            device.map_or(Ok(()), |device| self.screen.apply(device))
        });
        let egress = attempt(&before.egress, |problems| {
            let Some(egress) = &wanted.egress else { return Ok(()) };
            self.own_table.apply(egress, devices)?;
            ruleset::accept(egress, problems)
        });
        let tunnel = attempt(&before.tunnel, |problems| {
            let Some(device) = &self.tunnel_device else { return Ok(()) };
            tunnel::keep(device, wanted.tunnel.as_ref(), problems)
        });
        let source_ports = attempt(&before.source_ports, |_| {
            wanted.source_ports.as_ref().map_or(Ok(()), |ports| self.source_ports.apply(ports))
        });
        let guards =
            attempt(&before.guards, |_| wanted.guards.as_ref().map_or(Ok(()), |it| self.guards.apply(it)));
        self.tunnel_device.take_if(|_| wanted.tunnel.is_none() && tunnel.error.is_none());
        // If anything has changed meanwhile, also by the attempt itself, another one follows.
        self.seen = self.version();
        let has_succeeded =
            [&egress, &tunnel, &source_ports, &guards, &screen].iter().all(|it| it.error.is_none());
        self.done = has_succeeded.then(|| (wanted.clone(), version));
        self.credit.0 = self.credit.0.saturating_sub(start.elapsed());
        Report {
            number: *number,
            egress,
            tunnel,
            source_ports,
            guards,
            screen,
            guarded: self.screen.guarded.clone(),
        }
    }
}

/// Runs a part of a repair, and logs the problems that it did not have `before`.
fn attempt(before: &Outcome, part: impl FnOnce(&mut Vec<Hinted>) -> anyhow::Result<()>) -> Outcome {
    let mut problems = Vec::new();
    let error = part(&mut problems).err().map(|error| format!("{error:#}"));
    for problem in problems.iter().filter(|problem| !before.problems.contains(problem)) {
        warn!(cause = problem.cause, hint = problem.hint, "the host's firewall is in the way");
    }
    Outcome { error, problems }
}
