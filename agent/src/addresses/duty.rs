//! What a node does in the background for one floating address.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use overlay_core::cluster::facts::Obstacle;
use overlayd_kernel::address_hook;
use overlayd_kernel::netlink::Netlink;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

/// The pauses between the first announcements, in milliseconds, and between the later ones.
const FIRST_PAUSES: [u64; 4] = [100, 200, 700, 2000];
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before the hook runs again: after a failure, while a call of the former holder may still end, and later.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const EARLY_CHECK_INTERVAL: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// After so many failures in a row, of the hook or of the router, another node should try.
const MAX_FAILURES: u32 = 3;
/// For so long, the node then takes no address. So a fault that all nodes have moves the address only slowly.
const HOLD_OFF: Duration = Duration::from_secs(120);

/// What an election asks for. The lists have IP addresses with the indexes of their cards. With another term, the work begins anew.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Duty {
    None,
    /// Finds out whether the address is free.
    Probe(Vec<(IpAddr, u32)>),
    Announce(Vec<(IpAddr, u32)>, u64),
    Hook(PathBuf, BTreeSet<IpAddr>, u64),
}

/// What the work has found out.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Findings {
    pub(super) is_free: bool,
    pub(super) is_routed_here: bool,
    pub(super) rival: Option<[u8; 6]>,
    pub(super) obstacle: Option<Obstacle>,
    obstacle_ends: Option<Instant>,
}

/// Does one duty at a time.
pub(super) struct Worker {
    duty: Duty,
    shared: Shared,
    /// The task ends with it.
    task: JoinSet<()>,
}

#[derive(Clone)]
struct Shared {
    findings: Arc<Mutex<Findings>>,
    news: Arc<Notify>,
}

impl Worker {
    /// `news` is notified when the findings change.
    pub(super) fn new(news: Arc<Notify>) -> Self {
        Self { duty: Duty::None, shared: Shared { findings: Arc::default(), news }, task: JoinSet::new() }
    }

    pub(super) fn findings(&self) -> Findings {
        let findings = *self.shared.findings.lock();
        Findings {
            obstacle: findings.obstacle.filter(|_| findings.obstacle_ends > Some(Instant::now())),
            ..findings
        }
    }

    /// For a node that is not the holder. The machine that it has heard may be the holder.
    pub(super) fn forget_rival(&self) {
        self.shared.findings.lock().rival = None;
    }

    pub(super) fn assign(&mut self, duty: &Duty) {
        if self.duty == *duty {
            return;
        }
        (self.duty, self.task) = (duty.clone(), JoinSet::new());
        self.shared.report(|it| (it.is_free, it.is_routed_here) = (false, false));
        let (shared, duty) = (self.shared.clone(), duty.clone());
        self.task.spawn(async move {
            let done = match duty {
                Duty::None => Ok(()),
                Duty::Probe(lans) => shared.probe(&lans).await,
                Duty::Announce(lans, _) => shared.announce(&lans).await,
                Duty::Hook(program, ips, _) => shared.keep_routed(program, ips).await,
            };
            if let Err(error) = done {
                warn!(error = format!("{error:#}"), "cannot look after a floating address");
            }
        });
    }
}

impl Shared {
    fn report(&self, change: impl FnOnce(&mut Findings)) {
        let mut findings = self.findings.lock();
        let before = *findings;
        change(&mut findings);
        if *findings != before {
            self.news.notify_one();
        }
    }

    /// Counts the outcome of something that the holder depends on.
    fn count(&self, failures: &mut u32, has_failed: bool, obstacle: Obstacle) {
        *failures = if has_failed { *failures + 1 } else { 0 };
        match *failures {
            0 => self.report(|it| (it.obstacle, it.obstacle_ends) = (None, None)),
            MAX_FAILURES.. => self.report(|it| {
                (it.obstacle, it.obstacle_ends) = (Some(obstacle), Some(Instant::now() + HOLD_OFF));
            }),
            _ => {}
        }
    }

    async fn probe(&self, lans: &[(IpAddr, u32)]) -> Result<()> {
        let netlink = Netlink::open()?;
        loop {
            let unanswered =
                join_all(lans.iter().map(|(ip, device)| Netlink::is_unanswered(*device, *ip))).await;
            let is_free = !unanswered.contains(&false) && router_answers(&netlink, lans).await == Some(true);
            self.report(|it| it.is_free = is_free);
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn announce(&self, lans: &[(IpAddr, u32)]) -> Result<()> {
        let (netlink, mut failures) = (Netlink::open()?, 0);
        for pause in
            FIRST_PAUSES.map(Duration::from_millis).into_iter().chain(std::iter::repeat(ANNOUNCE_INTERVAL))
        {
            for (ip, device) in lans {
                if let Err(error) = Netlink::announce(*device, *ip).await {
                    debug!("cannot announce {ip}: {error:#}");
                }
            }
            if pause >= Duration::from_secs(1) {
                // The answer of a rival silences this node, and so ends this duty. The check must still report it.
                tokio::spawn(self.clone().look_for_rival(lans.to_vec())).await?;
                self.count(
                    &mut failures,
                    router_answers(&netlink, lans).await == Some(false),
                    Obstacle::NoRouter,
                );
            }
            sleep(pause).await;
        }
        Ok(())
    }

    async fn look_for_rival(self, lans: Vec<(IpAddr, u32)>) {
        let rivals = join_all(lans.iter().map(|(ip, device)| Netlink::rivals_for_own(*ip, *device))).await;
        self.report(|it| it.rival = rivals.into_iter().flatten().flatten().next().map(|mac| mac.bytes()));
    }

    async fn keep_routed(&self, program: PathBuf, ips: BTreeSet<IpAddr>) -> Result<()> {
        let (start, mut failures, mut is_first) = (Instant::now(), 0, true);
        loop {
            let (program, ips) = (program.clone(), ips.clone());
            let route = move |ip: &IpAddr| {
                let is_here = !is_first && address_hook::run(&program, "check", *ip).is_ok();
                if is_here { Ok(()) } else { address_hook::run(&program, "claim", *ip) }
            };
            let routed = spawn_blocking(move || ips.iter().try_for_each(route)).await?;
            self.report(|it| it.is_routed_here = routed.is_ok());
            self.count(&mut failures, routed.is_err(), Obstacle::HookFails);
            is_first = false;
            let pause = match routed {
                Ok(()) if start.elapsed() > address_hook::TIMEOUT + 2 * EARLY_CHECK_INTERVAL => {
                    CHECK_INTERVAL
                }
                Ok(()) => EARLY_CHECK_INTERVAL,
                Err(error) => {
                    warn!(error = format!("{error:#}"), "cannot move a floating address to this host");
                    (RETRY_INTERVAL * failures).min(CHECK_INTERVAL)
                }
            };
            sleep(pause).await;
        }
    }
}

/// `None` if the cards have no default router.
async fn router_answers(netlink: &Netlink, lans: &[(IpAddr, u32)]) -> Option<bool> {
    join_all(lans.iter().map(|(ip, device)| netlink.router_answers(*device, *ip)))
        .await
        .into_iter()
        .flatten()
        .max()
}
