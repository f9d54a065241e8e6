//! Adds the lookups of containers to the record of their connections.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::policies::{LookupOutcome, Searches};
use overlayd_kernel::clock;
use overlayd_kernel::process::tasks;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::lookup::Lookup;
use crate::node::resolv_conf;
use crate::policies::recorder::Ledger;

/// How often the lookups that wait are looked at.
const INTERVAL: Duration = Duration::from_secs(1);

/// Records a lookup that has found something at once, and any other when it is known to be no variant of a search.
pub(crate) struct Journal {
    ledger: Ledger,
    searches: Mutex<Searches<Lookup>>,
    noted: Notify,
}

impl Journal {
    /// Starts a task that runs as long as the agent.
    pub(crate) fn start(ledger: Ledger, resolv_conf: PathBuf) -> Arc<Self> {
        let journal = Arc::new(Self { ledger, searches: Mutex::default(), noted: Notify::new() });
        tasks::spawn("lookups", Arc::clone(&journal).run(resolv_conf));
        journal
    }

    pub(crate) fn note(&self, lookup: Lookup, outcome: LookupOutcome) {
        let container = lookup.container;
        let name = lookup.name.clone();
        let is_found = outcome == LookupOutcome::Found;
        let mut waiting = Some(lookup).filter(|it| !it.is_free && outcome.is_telling(it.verdict));
        if let Some(lookup) = waiting.take_if(|_| is_found) {
            self.record(lookup);
        }
        self.searches.lock().note(container, name, is_found, waiting, clock::since_boot());
        self.noted.notify_one();
    }

    async fn run(self: Arc<Self>, path: PathBuf) {
        loop {
            self.noted.notified().await;
            while !self.searches.lock().is_empty() {
                sleep(INTERVAL).await;
                let search = resolv_conf::of_host(&path).search;
                let meant = self.searches.lock().take_meant(&search, clock::since_boot());
                meant.into_iter().for_each(|lookup| self.record(lookup));
            }
        }
    }

    fn record(&self, Lookup { identity, intent, name, verdict, .. }: Lookup) {
        self.ledger.lock().add_lookup(&intent, &identity, &name, verdict, clock::unix_seconds());
    }
}
