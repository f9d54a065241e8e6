//! Tells the tasks of a server that it stops.

use tokio::sync::watch;

/// The channel is closed, and never written to, so a server that is dropped stops as well.
#[derive(Clone)]
pub(crate) struct Shutdown(pub(super) watch::Receiver<()>);

impl Shutdown {
    /// Completes when the server stops.
    pub(crate) async fn started(&mut self) {
        while self.0.changed().await.is_ok() {}
    }
}
