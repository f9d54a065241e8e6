//! What a node does on the LAN for one floating address.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use overlayd_kernel::netlink::{Netlink, OutsideRoute};
use overlayd_kernel::process::tasks;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{debug, warn};

/// The pauses between the first announcements, in milliseconds, and between the later ones.
const FIRST_PAUSES: [u64; 4] = [100, 200, 700, 2000];
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The work on the LAN that an election asks for. The lists have IP addresses with the indexes of their NICs. A new term restarts
/// the work.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum LanTask {
    None,
    /// Finds out whether the address is free.
    Probe(Vec<(IpAddr, u32)>),
    Announce(Vec<(IpAddr, u32)>, u64),
}

/// The results of the probes and of the checks for conflicts.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ProbeResults {
    pub(super) is_free: bool,
    pub(super) conflicting_mac: Option<[u8; 6]>,
}

/// Runs one [`LanTask`] at a time in the background.
pub(super) struct LanWorker {
    lan_task: LanTask,
    shared: Shared,
    /// The running task, which is aborted on drop.
    task: JoinSet<()>,
}

#[derive(Clone)]
struct Shared {
    probe_results: Arc<Mutex<ProbeResults>>,
    news: Arc<Notify>,
}

impl LanWorker {
    /// Creates an idle worker. `news` is notified when the findings change.
    pub(super) fn new(news: Arc<Notify>) -> Self {
        Self {
            lan_task: LanTask::None,
            shared: Shared { probe_results: Arc::default(), news },
            task: JoinSet::new(),
        }
    }

    pub(super) fn probe_results(&self) -> ProbeResults {
        *self.shared.probe_results.lock()
    }

    /// Forgets the conflicting MAC address. On a node that is not the holder, that may be the holder's.
    pub(super) fn forget_conflict(&self) {
        self.shared.probe_results.lock().conflicting_mac = None;
    }

    pub(super) fn assign(&mut self, lan_task: &LanTask) {
        if self.lan_task == *lan_task {
            return;
        }
        self.lan_task = lan_task.clone();
        self.task = JoinSet::new();
        self.shared.report(|it| it.is_free = false);
        let shared = self.shared.clone();
        let lan_task = lan_task.clone();
        self.task.spawn(tasks::finite("floating IP", async move {
            let done = match lan_task {
                LanTask::None => Ok(()),
                LanTask::Probe(lans) => shared.probe(&lans).await,
                LanTask::Announce(lans, _) => shared.announce(&lans).await,
            };
            if let Err(error) = done {
                warn!(error = format!("{error:#}"), "cannot look after a floating IP");
            }
        }));
    }
}

impl Shared {
    fn report(&self, change: impl FnOnce(&mut ProbeResults)) {
        let mut probe_results = self.probe_results.lock();
        let before = *probe_results;
        change(&mut probe_results);
        if *probe_results != before {
            self.news.notify_one();
        }
    }

    async fn probe(&self, lans: &[(IpAddr, u32)]) -> Result<()> {
        let netlink = Netlink::open()?;
        loop {
            let unanswered =
                join_all(lans.iter().map(|(ip, device)| Netlink::is_unanswered(*device, *ip))).await;
            let is_free = !unanswered.contains(&false) && is_connected(&netlink, lans).await;
            self.report(|it| it.is_free = is_free);
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn announce(&self, lans: &[(IpAddr, u32)]) -> Result<()> {
        for pause in
            FIRST_PAUSES.map(Duration::from_millis).into_iter().chain(std::iter::repeat(ANNOUNCE_INTERVAL))
        {
            for (ip, device) in lans {
                if let Err(error) = Netlink::announce(*device, *ip).await {
                    debug!("cannot announce {ip}: {error:#}");
                }
            }
            if pause >= Duration::from_secs(1) {
                // A conflicting answer silences this node, and so ends this task. The check must still report it.
                tasks::detach(self.clone().detect_conflict(lans.to_vec())).await?;
            }
            sleep(pause).await;
        }
        Ok(())
    }

    async fn detect_conflict(self, lans: Vec<(IpAddr, u32)>) {
        let conflicts =
            join_all(lans.iter().map(|(ip, device)| Netlink::conflicts_for_own(*ip, *device))).await;
        self.report(|it| {
            it.conflicting_mac = conflicts.into_iter().flatten().flatten().next().map(|mac| mac.bytes());
        });
    }
}

/// Whether this host is not cut off itself: a default router answers, on these NICs if they have one. A host without any router has
/// only its link to go by.
async fn is_connected(netlink: &Netlink, lans: &[(IpAddr, u32)]) -> bool {
    let mut routers = Vec::new();
    for ipv6 in [false, true] {
        if let Some(OutsideRoute::Via(router)) = netlink.outside_route(ipv6).await {
            routers.push(router);
        }
    }
    let is_on_lan = |device| lans.iter().any(|(_, card)| *card == device);
    if routers.iter().any(|it| is_on_lan(it.device)) {
        routers.retain(|it| is_on_lan(it.device));
    }
    let answers =
        Vec::from_iter(join_all(routers.into_iter().map(|it| it.first_answer())).await.into_iter().flatten());
    answers.is_empty() || answers.iter().any(|macs| !macs.is_empty())
}
