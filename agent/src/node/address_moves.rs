//! Hands users' requests to move floating addresses to the event loop.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_api::model::{Name, NodeId};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The moves that the elections have not seen yet. Clones share them.
#[derive(Clone, Default)]
pub struct AddressMoves {
    waiting: Arc<Mutex<BTreeMap<Name, NodeId>>>,
    news: Arc<Notify>,
}

impl AddressMoves {
    /// `news` is notified of each request.
    pub fn new(news: Arc<Notify>) -> Self {
        Self { waiting: Arc::default(), news }
    }

    /// Asks to move an address to a node.
    pub fn request(&self, address: Name, node: NodeId) {
        self.waiting.lock().insert(address, node);
        self.news.notify_one();
    }

    /// Returns the requests since the last call.
    pub fn take(&self) -> BTreeMap<Name, NodeId> {
        std::mem::take(&mut self.waiting.lock())
    }
}
