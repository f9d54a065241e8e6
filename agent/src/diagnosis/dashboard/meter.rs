//! Measures this node's traffic for the dashboard and the metrics. All methods block.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::flows::FlowCount;
use overlay_core::datapath::traffic::Traffic;
use overlay_core::diagnosis::dashboard::{History, NodeReport};
use overlayd_kernel::clock;
use parking_lot::Mutex;

use crate::datapath::connections::Connections;
use crate::diagnosis::doctor;
use crate::node::state::AgentState;

/// The time for which a count of the flows is reused, as a multiple of the time that it took. A full table takes a second.
const COUNT_REUSE: u32 = 50;

/// Reads the data path's counters, and remembers the last minutes.
pub(crate) struct Meter {
    connections: Arc<Connections>,
    idle: FlowTimeouts,
    history: Mutex<History>,
    /// The latest count, and until when it is used.
    flows: Mutex<Option<(Instant, Arc<FlowCount>)>>,
}

impl Meter {
    pub(crate) fn new(connections: Arc<Connections>, idle: FlowTimeouts) -> Self {
        Self { connections, idle, history: Mutex::default(), flows: Mutex::default() }
    }

    /// Adds a step to the history.
    pub(super) fn record(&self, state: &AgentState) -> Result<()> {
        let has_services = state.member.as_ref().is_some_and(|member| !member.intent().services.is_empty());
        let traffic = if has_services { self.connections.observer().traffic()? } else { Traffic::default() };
        self.history.lock().record(clock::since_boot(), traffic);
        Ok(())
    }

    /// Returns this node's report for a dashboard.
    pub(crate) fn report(&self, state: &AgentState) -> Result<NodeReport> {
        Ok(NodeReport {
            paths: doctor::paths(state).iter().map(|(node, row)| (*node, row.into())).collect(),
            traffic: self.connections.traffic()?,
            open: self.flows()?.open.clone(),
            recent: self.history.lock().recent(clock::since_boot()),
        })
    }

    /// Counts the flows, or returns a recent count.
    pub(super) fn flows(&self) -> Result<Arc<FlowCount>> {
        let mut latest = self.flows.lock();
        let start = Instant::now();
        if let Some((_, count)) = latest.as_ref().filter(|(until, _)| start < *until) {
            return Ok(Arc::clone(count));
        }
        let observer = self.connections.observer();
        let count = Arc::new(observer.count_flows(&self.idle, &observer.backends()?)?);
        *latest = Some((start + start.elapsed() * COUNT_REUSE, Arc::clone(&count)));
        Ok(count)
    }
}
