//! Makes the map of who talks to whom. Each visitor chooses a part of it, so visitors share the nodes' answers and not the document.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use overlay_api::model::Selector;
use overlay_api::{ApiError, Connections};
use overlay_core::diagnosis::dashboard::{Map, MapQuery};
use overlayd_kernel::clock;
use overlayd_kernel::process::tasks;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::sources::Sources;
use crate::error::internal;
use crate::policies::records;

/// How long the nodes' answers are kept. They are not asked again in this time, however many people look.
const LIFETIME: Duration = Duration::from_secs(3);
/// The pause after a map is so many times as long as the map has taken. So visitors get a quarter of one core at most.
const REST: u32 = 3;

/// Makes one map at a time, from the latest answers of the nodes.
#[derive(Default)]
pub(super) struct Maps(Arc<Mutex<Weak<Connections>>>);

impl Maps {
    pub(super) async fn get(&self, sources: Arc<Sources>, query: MapQuery) -> Result<Bytes, ApiError> {
        let mut latest = Arc::clone(&self.0).lock_owned().await;
        // A task of its own keeps the lock also if its client leaves.
        let task = tasks::detach(async move {
            let connections = match latest.upgrade() {
                Some(connections) => connections,
                None => {
                    let connections = Arc::new(ask_nodes(&sources).await);
                    *latest = Arc::downgrade(&connections);
                    keep(Arc::clone(&connections), LIFETIME);
                    connections
                }
            };
            let start = Instant::now();
            let now = clock::unix_seconds();
            let made = spawn_blocking(move || serde_json::to_vec(&Map::new(&connections, &query, now))).await;
            keep(latest, REST * start.elapsed());
            made.map_err(internal)?.map(Bytes::from).map_err(internal)
        });
        task.await.map_err(internal)?
    }
}

async fn ask_nodes(sources: &Sources) -> Connections {
    match sources.member() {
        Some(member) => records::connections(&member, &Selector::default()).await,
        None => Connections::default(),
    }
}

/// Drops a value after some time.
fn keep(value: impl Send + 'static, time: Duration) {
    tasks::detach(async move {
        sleep(time).await;
        drop(value);
    });
}
