//! Feeds a [`Watch`] with the sockets of one container.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::{StreamExt as _, stream};
use overlay_core::diagnosis::doctor::{Container, Watch};
use overlayd_kernel::sock_diag::{Endings, Tables};
use overlayd_kernel::{clock, counters, netns};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// How many containers are listed at a time.
const MAX_CONCURRENT: usize = 4;

/// How often the connections that have ended are read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A running observation of one container's sockets. The kernel tells of the connections that end there until it is dropped.
pub(super) struct SocketMonitor {
    pub(super) container: Container,
    pub(super) watch: Arc<Mutex<Watch>>,
    endings: Endings,
}

impl SocketMonitor {
    /// Begins to look into the containers that can be listed before `end`. One without a socket may have connections that last
    /// only for a moment.
    pub(super) async fn begin_all(all: Vec<(Container, Arc<Mutex<Watch>>)>, end: Instant) -> Vec<Self> {
        let looks = Vec::from_iter(all.into_iter().map(|(container, watch)| Self::begin(container, watch)));
        let looks = stream::iter(looks).buffer_unordered(MAX_CONCURRENT).take_until(sleep_until(end));
        looks.collect::<Vec<_>>().await.into_iter().flatten().collect()
    }

    async fn begin(container: Container, watch: Arc<Mutex<Watch>>) -> Option<Self> {
        let netns = container.netns.clone();
        let begin = move || {
            let tables = Tables::read()?;
            let endings = Endings::open()?;
            watch.lock().begin(&container);
            list(&tables, &watch)?;
            Ok(Self { container, watch, endings })
        };
        let failed =
            |error: &anyhow::Error| tracing::info!(error = format!("{error:#}"), "cannot list sockets");
        netns::run_in(&netns, begin).await.inspect_err(failed).ok()
    }

    /// Lists the sockets again. Returns nothing if the container is gone.
    pub(super) async fn list_again(self) -> Option<Self> {
        let netns = self.container.netns.clone();
        netns::run_in(&netns, move || list(&Tables::read()?, &self.watch).map(|()| self)).await.ok()
    }

    /// Follows the connections that end, until `end` or until `is_enough`.
    pub(super) async fn follow(looks: &[Self], end: Instant, is_enough: impl Fn() -> bool) {
        while !looks.is_empty() {
            for look in looks {
                let mut watch = look.watch.lock();
                look.endings.read(|socket| watch.see(socket));
            }
            if is_enough() || Instant::now() >= end {
                return;
            }
            sleep_until(end.min(Instant::now() + POLL_INTERVAL)).await;
        }
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.watch.lock().is_suspect(clock::since_boot())
    }
}

impl Drop for SocketMonitor {
    fn drop(&mut self) {
        self.watch.lock().end();
    }
}

fn list(tables: &Tables, watch: &Mutex<Watch>) -> Result<()> {
    let counters = counters::read()?;
    let mut watch = watch.lock();
    watch.list(&tables.queues, &counters, clock::since_boot());
    tables.connections(|socket| watch.see(socket))?;
    watch.activity.listed_at = Some(clock::since_boot());
    Ok(())
}
