//! Decides which policies a pass enforces. The node opens the addresses of a new rule's exact names before the rule closes the rest.
//! The gateway resolves the names. The event loop never waits for that: meanwhile, its passes go on with the former policies.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Attachment;
use overlay_core::policies::has_exact_names;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::node::attachments::Endpoints;

/// How long a resolver may delay a change of policies.
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The containers whose names the gateway resolves, and their policies.
#[derive(Clone)]
pub(crate) struct NameInput {
    pub(crate) me: NodeId,
    pub(crate) intent: Arc<Intent>,
    pub(crate) attachments: Arc<Endpoints>,
}

/// What the gateway has written to the data path.
#[derive(Clone, Copy, Default)]
pub(crate) struct NameProgress {
    /// The version of the latest intent whose names it has all tried.
    pub(crate) version: Option<u64>,
    /// How often it has [opened a new name](overlay_core::policies::Upkeep::opens_new_name).
    pub(crate) new_names: u64,
}

/// The gateway's ends of the channels. There is no input outside of a cluster.
pub(crate) struct NameLink {
    pub(crate) input: watch::Receiver<Option<NameInput>>,
    pub(crate) progress: watch::Sender<NameProgress>,
}

/// The policies that the passes enforce, with the event loop's ends of the channels.
#[derive(Default)]
pub(crate) struct Enforcement {
    input: watch::Sender<Option<NameInput>>,
    progress: watch::Sender<NameProgress>,
    /// The progress when the last pass began.
    seen: NameProgress,
    /// The last intent whose policies a pass has got.
    admitted: Option<Arc<Intent>>,
    /// Until when later policies wait, if some do.
    deadline: Option<Instant>,
    /// The latest intent whose policies the kernel has had in full.
    pub(crate) enforced: Option<Arc<Intent>>,
}

impl Enforcement {
    pub(crate) fn link(&self) -> NameLink {
        NameLink { input: self.input.subscribe(), progress: self.progress.clone() }
    }

    /// Waits until another pass is due.
    pub(crate) async fn changed(&self) {
        let is_news = |now: &NameProgress| {
            now.new_names != self.seen.new_names
                || self.deadline.is_some() && now.version != self.seen.version
        };
        let mut progress = self.progress.subscribe();
        tokio::select! {
            () = async { drop(progress.wait_for(is_news).await) } => {}
            () = sleep_until(self.deadline.unwrap_or_else(Instant::now)), if self.deadline.is_some() => {}
        }
    }

    /// Begins a pass. Returns whether addresses have opened to which connections may have been denied.
    pub(crate) fn read_progress(&mut self) -> bool {
        let before = std::mem::replace(&mut self.seen, *self.progress.borrow());
        before.new_names != self.seen.new_names
    }

    /// Returns the intent for the pass. While names are resolved, it has the former policies, and the former version: the node has
    /// not applied the change.
    pub(crate) fn admit(
        &mut self,
        me: NodeId,
        intent: Arc<Intent>,
        attachments: &Arc<Endpoints>,
    ) -> Arc<Intent> {
        // A new container must have the latest policies from its first packet.
        let may_wait = !self.has_new_container(attachments)
            && self.seen.version != Some(intent.version)
            && self.deadline.is_none_or(|deadline| Instant::now() < deadline);
        self.send(NameInput { me, intent: Arc::clone(&intent), attachments: Arc::clone(attachments) });
        let former = self.admitted.as_ref().filter(|former| may_wait && !Arc::ptr_eq(former, &intent));
        if let Some(former) = former.filter(|it| it.policies != intent.policies && has_exact_names(&intent)) {
            self.deadline.get_or_insert_with(|| Instant::now() + RESOLVER_TIMEOUT);
            let policies = former.policies.clone();
            return Arc::new(Intent { version: former.version, policies, ..Intent::clone(&intent) });
        }
        self.deadline = None;
        self.admitted = Some(Arc::clone(&intent));
        intent
    }

    /// Takes the place of [`Enforcement::admit`] outside of a cluster.
    pub(crate) fn forget(&mut self) {
        self.deadline = None;
        self.admitted = None;
        self.input.send_if_modified(|input| input.take().is_some());
    }

    fn has_new_container(&self, attachments: &Endpoints) -> bool {
        let input = self.input.borrow();
        let known = input.as_ref().map(|input| Arc::clone(&input.attachments)).unwrap_or_default();
        let netns = |attachment: &Attachment| attachment.netns.id;
        attachments
            .changes_since(&known)
            .any(|(_, old, new)| new.is_some() && old.map(netns) != new.map(netns))
    }

    /// Wakes the gateway only if policies are involved.
    fn send(&self, new: NameInput) {
        self.input.send_if_modified(|input| {
            let matters = input.as_ref().is_none_or(|old| {
                let is_same =
                    Arc::ptr_eq(&old.intent, &new.intent) && Arc::ptr_eq(&old.attachments, &new.attachments);
                !is_same && [old, &new].iter().any(|it| !it.intent.policies.is_empty())
            });
            *input = Some(new);
            matters
        });
    }
}
