//! Makes a document at most once a second, so that its cost does not grow with the number of clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use overlay_api::ApiError;
use overlayd_kernel::process::tasks;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::error::internal;

const LIFETIME: Duration = Duration::from_secs(1);

type Made = Result<Bytes, ApiError>;

/// The latest version of one document.
#[derive(Default)]
pub(super) struct Cache(Arc<Mutex<Option<(Instant, Made)>>>);

impl Cache {
    /// Returns the document. `make` runs only if the latest one is too old.
    pub(super) async fn get(
        &self,
        make: impl Future<Output = Result<Vec<u8>, ApiError>> + Send + 'static,
    ) -> Made {
        let mut latest = Arc::clone(&self.0).lock_owned().await;
        if let Some((_, made)) = latest.as_ref().filter(|(at, _)| at.elapsed() < LIFETIME) {
            return made.clone();
        }
        // A task of its own finishes the document also if its client leaves.
        let task = tasks::detach(async move {
            let made = make.await.map(Bytes::from);
            *latest = Some((Instant::now(), made.clone()));
            made
        });
        task.await.map_err(internal)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_share_a_document_even_if_the_first_one_leaves() {
        let cache = Cache::default();
        let make = |text: &'static str| async move {
            tokio::time::sleep(LIFETIME).await;
            Ok(text.into())
        };
        assert!(tokio::time::timeout(LIFETIME / 2, cache.get(make("first"))).await.is_err());
        assert_eq!(cache.get(make("second")).await.unwrap(), "first");
        tokio::time::sleep(LIFETIME).await;
        assert_eq!(cache.get(make("third")).await.unwrap(), "third");
    }
}
