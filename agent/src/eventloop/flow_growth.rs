//! Finds out when the flow table should grow, and asks the event loop for that.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::flows::BackendIndex;
use overlayd_kernel::bpf::{Observer, next_flow_table_size};
use overlayd_kernel::process::alarm::Alarm;
use tokio::sync::{mpsc, oneshot};
use tracing::warn;

use crate::eventloop::Request;

const INTERVAL: Duration = Duration::from_secs(1);

/// Counting takes a while. So it waits until new flows have taken one part in so many of the slots.
const RECOUNT_PART: u64 = 8;

/// Lets the table grow whenever needed flows fill half of it, until it has room for `most`.
pub(crate) async fn watch(
    observer: Arc<Observer>,
    most: u32,
    idle: FlowTimeouts,
    requests: mpsc::Sender<Request>,
) {
    if let Err(error) = try_watch(&observer, most, idle, &requests).await {
        warn!(error = format!("{error:#}"), hint = "set max_flows", "the flow table will not grow");
    }
}

async fn try_watch(
    observer: &Arc<Observer>,
    most: u32,
    idle: FlowTimeouts,
    requests: &mpsc::Sender<Request>,
) -> Result<()> {
    let mut alarm = Alarm::default();
    let mut counted_at = 0;
    loop {
        alarm.next_multiple(INTERVAL).await;
        let table = observer.flow_table()?;
        if table.size >= most {
            return Ok(());
        }
        if table.stored.abs_diff(counted_at) < u64::from(table.size) / RECOUNT_PART {
            continue;
        }
        let observer = Arc::clone(observer);
        let count = move || observer.count_flows(&idle, &BackendIndex::default());
        let needed = tokio::task::spawn_blocking(count).await??.needed;
        counted_at = table.stored;
        if needed >= u64::from(table.size) / 2 {
            let flows = next_flow_table_size(table.size).min(most);
            let (reply, grown) = oneshot::channel();
            if requests.send(Request::GrowFlowTable(flows, reply)).await.is_err() {
                return Ok(());
            }
            // The new table may be half full, too. A failure is repeated only after more flows.
            if grown.await == Ok(true) {
                counted_at = 0;
            }
        }
    }
}
