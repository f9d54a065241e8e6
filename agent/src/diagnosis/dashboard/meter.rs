//! Measures this node's traffic for the dashboard and the metrics. All methods block.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use overlay_api::{FlowScope, FlowState};
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::flows::{Backend, FlowOwner};
use overlay_core::datapath::traffic::Traffic;
use overlay_core::diagnosis::dashboard::{History, NodeReport};
use overlayd_kernel::bpf::Observer;
use overlayd_kernel::clock;
use parking_lot::Mutex;

use crate::diagnosis::doctor;
use crate::node::state::AgentState;

/// A count of the flows is used this many times as long as it has taken. A full table takes a second.
const COUNT_REUSE: u32 = 50;

/// The flows that have not expired.
#[derive(Default)]
pub(crate) struct FlowCount {
    pub(crate) live: u64,
    /// The open connections that this node forwards to each backend.
    pub(crate) open: BTreeMap<Backend, u64>,
}

/// Reads the data path's counters, and remembers the last minutes.
pub(crate) struct Meter {
    observer: Arc<Observer>,
    idle: FlowTimeouts,
    history: Mutex<History>,
    /// The latest count, and until when it is used.
    flows: Mutex<Option<(Instant, Arc<FlowCount>)>>,
}

impl Meter {
    pub(crate) fn new(observer: Arc<Observer>, idle: FlowTimeouts) -> Self {
        Self { observer, idle, history: Mutex::default(), flows: Mutex::default() }
    }

    /// Adds a step to the history.
    pub(crate) fn record(&self, state: &AgentState) -> Result<()> {
        let has_services = state.member.as_ref().is_some_and(|member| !member.intent().services.is_empty());
        let traffic = if has_services { self.observer.traffic()? } else { Traffic::default() };
        self.history.lock().record(clock::since_boot(), traffic);
        Ok(())
    }

    /// What this node tells a dashboard.
    pub(crate) fn report(&self, state: &AgentState) -> Result<NodeReport> {
        Ok(NodeReport {
            paths: doctor::paths(state).iter().map(|(node, row)| (*node, row.into())).collect(),
            traffic: self.observer.traffic()?,
            open: self.flows()?.open.clone(),
            recent: self.history.lock().recent(clock::since_boot()),
        })
    }

    /// Counts the flows, or returns a recent count.
    pub(crate) fn flows(&self) -> Result<Arc<FlowCount>> {
        let mut latest = self.flows.lock();
        let start = Instant::now();
        if let Some((_, count)) = latest.as_ref().filter(|(until, _)| start < *until) {
            return Ok(Arc::clone(count));
        }
        let (backends, mut count) = (self.observer.backends()?, FlowCount::default());
        self.observer.for_each_flow(|flow| {
            if !flow.is_live(&self.idle) {
                return;
            }
            count.live += 1;
            // A connection has several flows, but only one from its client on the node that chooses the backend.
            if matches!(flow.scope, FlowScope::Ingress | FlowScope::Vip)
                && matches!(flow.state, FlowState::Established | FlowState::New | FlowState::Stream)
                && let FlowOwner::Backend(backend) = backends.owner(&flow)
            {
                *count.open.entry(backend).or_default() += 1;
            }
        })?;
        let count = Arc::new(count);
        *latest = Some((start + start.elapsed() * COUNT_REUSE, Arc::clone(&count)));
        Ok(count)
    }
}
