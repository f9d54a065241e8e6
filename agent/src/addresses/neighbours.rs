//! Keeps asking the NICs of other nodes whether they are on this node's LAN.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use overlay_core::addresses::{Neighbour, TestResult};
use overlay_core::datapath::reconcile::floating::Lan;
use overlayd_kernel::netlink::NextHop;
use overlayd_kernel::process::tasks;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The pause between two questions. They are broadcasts, so it grows by as much for each [`NODES_PER_INTERVAL`] nodes.
const INTERVAL: Duration = Duration::from_secs(2);
const NODES_PER_INTERVAL: usize = 8;
/// The number of unanswered probes after which a NIC that has answered counts as silent. By then it is known whether its whole node
/// has failed.
const MAX_MISSES: u32 = 3;

type Answers = Arc<Mutex<BTreeMap<Neighbour, TestResult>>>;

/// Probes other nodes' NICs for one floating address, until it is dropped.
pub(super) struct NeighbourWatch {
    lan: Option<Lan>,
    neighbours: Vec<Neighbour>,
    answers: Answers,
    news: Arc<Notify>,
    task: JoinSet<()>,
}

impl NeighbourWatch {
    /// Creates a watch without neighbours. `news` is notified when an answer changes.
    pub(super) fn new(news: Arc<Notify>) -> Self {
        Self { lan: None, neighbours: Vec::new(), answers: Arc::default(), news, task: JoinSet::new() }
    }

    /// The answers so far on this NIC.
    pub(super) fn answers(&self, lan: Lan) -> BTreeMap<Neighbour, TestResult> {
        if self.lan == Some(lan) { self.answers.lock().clone() } else { BTreeMap::new() }
    }

    /// Probes these neighbours on a NIC, and forgets all others. `nodes` is the size of the cluster.
    pub(super) fn assign(&mut self, lan: Option<Lan>, neighbours: &[Neighbour], nodes: usize) {
        if self.lan == lan && self.neighbours == neighbours {
            return;
        }
        let mut answers = lan.map(|lan| self.answers(lan)).unwrap_or_default();
        answers.retain(|neighbour, _| neighbours.contains(neighbour));
        self.lan = lan;
        self.neighbours = neighbours.to_vec();
        self.answers = Arc::new(Mutex::new(answers));
        self.task = JoinSet::new();
        let Some(lan) = lan else { return };
        let interval = INTERVAL * nodes.div_ceil(NODES_PER_INTERVAL) as u32;
        let watch =
            |it: &Neighbour| watch(lan, *it, interval, Arc::clone(&self.answers), Arc::clone(&self.news));
        let all = join_all(neighbours.iter().map(watch));
        self.task.spawn(tasks::finite("LAN tests", async move { drop(all.await) }));
    }
}

async fn watch(lan: Lan, neighbour: Neighbour, interval: Duration, answers: Answers, news: Arc<Notify>) {
    let hop = NextHop { device: lan.device, address: neighbour.ip, source: Some(lan.net.addr()) };
    let mut misses = 0;
    loop {
        let answer = ask(hop, neighbour.mac).await;
        misses = if answer == TestResult::No { MAX_MISSES.min(misses + 1) } else { 0 };
        let before = answers.lock().get(&neighbour).copied();
        let counts = match answer {
            TestResult::Yes => true,
            TestResult::No => before != Some(TestResult::Yes) || misses == MAX_MISSES,
            TestResult::Unknown => before.is_none(),
        };
        if counts && before != Some(answer) {
            answers.lock().insert(neighbour, answer);
            news.notify_one();
        }
        sleep(interval).await;
    }
}

/// Tests whether a neighbour answers, with `mac`. Another NIC of its host may answer first.
async fn ask(hop: NextHop, mac: [u8; 6]) -> TestResult {
    for is_first in [true, false] {
        let answers = if is_first { hop.first_answer().await } else { hop.all_answers().await };
        let Some(answers) = answers else { return TestResult::Unknown };
        if answers.iter().any(|it| it.bytes() == mac) {
            return TestResult::Yes;
        }
    }
    TestResult::No
}
