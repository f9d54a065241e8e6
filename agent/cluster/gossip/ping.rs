//! Finds out whether datagrams pass between this node and another one. SWIM does not tell: it asks through third nodes.

use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::Knock;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::node::Command;

/// The pauses between the attempts, in milliseconds.
const PAUSES_MS: [u64; 8] = [50, 200, 250, 500, 500, 500, 1000, 0];

/// Pings other nodes while gossip runs.
#[derive(Clone)]
pub struct Pinger(pub(super) mpsc::WeakUnboundedSender<Command>);

impl Pinger {
    /// Whether a datagram of `node` arrives within a few seconds.
    pub async fn ping(&self, node: NodeId) -> Knock {
        let start = Instant::now();
        for pause in PAUSES_MS {
            let (reply, was_heard) = oneshot::channel();
            if self
                .0
                .upgrade()
                .is_none_or(|commands| commands.send(Command::Ping(node, start, reply)).is_err())
            {
                return Knock::Untried;
            }
            match was_heard.await {
                Ok(true) => return Knock::Open,
                Ok(false) => sleep(Duration::from_millis(pause)).await,
                Err(_) => return Knock::Untried,
            }
        }
        Knock::Silent
    }
}
