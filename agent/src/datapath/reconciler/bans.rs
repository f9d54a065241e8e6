//! The reconciler's step that writes the bans, and resets the connections of banned clients. It comes before the services, so no port
//! opens without its bans.

use std::sync::Arc;

use anyhow::{Result, anyhow};
use overlay_api::{FlowScope, FlowState};
use overlay_core::bans::{BanSources, BanTable, BanTables, Step};
use overlay_core::cluster::model::Attachment;
use overlayd_kernel::clock;
use tokio::sync::watch;
use tokio::task::{JoinHandle, block_in_place};

use super::stranded::reset_connections;
use super::{Kernel, Pass, ReconcileInput};
use crate::bans::Bans;

/// What the reconciler knows of the bans.
pub struct BanMaps {
    pub(crate) keeper: Bans,
    sources: watch::Receiver<Arc<BanSources>>,
    /// The tables that were last written.
    pub(crate) written: Arc<BanTables>,
    /// The entries of single bans and of lists that the kernel has, if they are known.
    observed: Option<[Arc<BanTable>; 2]>,
    /// Whether clients were banned since the last search for their connections, and that search.
    needs_search: bool,
    search: Option<JoinHandle<()>>,
}

impl BanMaps {
    pub(super) fn new(keeper: Bans) -> Self {
        Self {
            sources: keeper.watch(),
            keeper,
            written: Arc::default(),
            observed: None,
            needs_search: false,
            search: None,
        }
    }

    /// Waits until the bans of a worker or the content of a list change.
    pub async fn changed(&mut self) {
        // This value has a sender itself.
        drop(self.sources.changed().await);
    }

    /// The single bans and the lists, as the data path has them.
    pub(super) fn tables(&self) -> [Arc<BanTable>; 2] {
        self.observed.clone().unwrap_or_else(|| [&self.written.singles, &self.written.lists].map(Arc::clone))
    }

    pub(super) fn forget(&mut self) {
        self.observed = None;
    }

    /// Returns whether the kernel has all bans that this node knows, and some version of each list.
    pub(super) fn apply(&mut self, kernel: &mut Kernel, input: &ReconcileInput<'_>, pass: &mut Pass) -> bool {
        let sources = Arc::clone(&self.sources.borrow_and_update());
        pass.record(
            &"get the lists of bans",
            sources.failure.as_ref().map_or(Ok(()), |cause| Err(anyhow!("{cause}"))),
        );
        let updated = self.written.updated(input.intent, &sources, input.now, clock::since_boot());
        if updated.is_some() || self.observed.is_none() {
            let desired = updated.map_or_else(|| Arc::clone(&self.written), Arc::new);
            // A large list takes a second.
            let result = block_in_place(|| self.write(kernel, desired));
            pass.record(&"write the bans", result);
        }
        if self.needs_search && self.search.as_ref().is_none_or(JoinHandle::is_finished) {
            (self.needs_search, self.search) = (false, self.reset(kernel, input));
        }
        self.observed.is_some() && !self.written.lacks_a_list
    }

    fn write(&mut self, kernel: &mut Kernel, desired: Arc<BanTables>) -> Result<()> {
        let (observed, is_known) = match self.observed.take() {
            Some(observed) => (observed, true),
            None => (kernel.data_path.observe_bans()?.map(Arc::new), false),
        };
        // Entries of a list whose file is lost stay until the node has it again.
        let lists = if desired.lacks_a_list {
            Arc::new(desired.lists.joined(&observed[1]))
        } else {
            Arc::clone(&desired.lists)
        };
        let tables = [Arc::clone(&desired.singles), lists];
        let steps = [0, 1].map(|n| {
            if Arc::ptr_eq(&tables[n], &observed[n]) {
                Vec::new()
            } else {
                tables[n].steps_from(&observed[n])
            }
        });
        let all = || {
            [false, true]
                .into_iter()
                .zip(&steps)
                .flat_map(|(is_list, steps)| steps.iter().map(move |it| (is_list, it)))
        };
        if !is_known || all().next().is_some() {
            // A client may pass from a single ban to a list, or back.
            for is_put in [true, false] {
                kernel
                    .data_path
                    .write_bans(all().filter(|(_, step)| matches!(step, Step::Put(..)) == is_put))?;
            }
            let has_any = !tables.iter().all(|table| table.is_empty());
            kernel.data_path.enforce_bans(has_any, |id| desired.with_id(id).next().is_some())?;
        }
        self.needs_search |= all().any(|(_, step)| matches!(step, Step::Put(..)));
        (self.observed, self.written) = (Some(tables), desired);
        Ok(())
    }

    /// Starts to reset the backends' connections with banned clients, which would otherwise keep their sockets for hours.
    fn reset(&self, kernel: &Kernel, input: &ReconcileInput<'_>) -> Option<JoinHandle<()>> {
        let service_of = |backend: &Attachment| Some(input.intent.service_of(&backend.endpoint)?.id);
        let backends: Vec<_> =
            input.attachments.values().filter(|it| it.serves()).map(|it| (it, service_of(it))).collect();
        let bans = Arc::clone(&self.written);
        (!backends.is_empty()).then(|| {
            reset_connections(kernel, input, backends, move |flow, service| {
                (flow.scope, flow.state) == (FlowScope::Reply, FlowState::Established)
                    && flow.translated.is_none_or(|asked| {
                        asked.ip() != flow.to.ip() && asked.is_ipv4() == flow.to.is_ipv4()
                    })
                    && bans.find(flow.to.ip(), *service).is_some()
            })
        })
    }
}
