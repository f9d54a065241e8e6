//! Keeps rules in the network namespaces of containers as they are wanted. That runs a program for each, so a task does it.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::cluster::model::{NetnsId, NetnsRef};
use overlay_core::cluster::shared::SharedMap;
use tokio::sync::watch;
use tracing::warn;

use crate::process::tasks;

/// Rules for one namespace.
pub trait NetnsRules: Clone + Eq + Send + Sync + 'static {
    /// What cannot be done if they fail, for the log.
    const PURPOSE: &str;

    /// The namespace.
    fn netns(&self) -> &NetnsRef;

    /// Makes them, or replaces those that the namespace has.
    fn apply(&self) -> impl Future<Output = anyhow::Result<()>> + Send;

    /// Removes them.
    fn remove(&self) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// The rules of each namespace.
pub type RulesByNetns<R> = BTreeMap<NetnsId, R>;

/// A handle to the task.
pub struct Follower<R> {
    wanted: watch::Sender<SharedMap<NetnsId, R>>,
    applied: watch::Receiver<SharedMap<NetnsId, R>>,
}

impl<R: NetnsRules> Follower<R> {
    /// Starts the task. It must be called within a runtime.
    pub fn start() -> Self {
        let (wanted, to_apply) = watch::channel(SharedMap::default());
        let (done, applied) = watch::channel(SharedMap::default());
        tasks::spawn_finite("rules of containers", follow(to_apply, done));
        Self { wanted, applied }
    }

    /// Replaces the rules of these namespaces, or of all.
    pub fn update(&self, only: Option<&BTreeSet<NetnsId>>, new: RulesByNetns<R>) {
        self.wanted.send_if_modified(|current| {
            let before = current.clone();
            let visited = only.cloned().unwrap_or_else(|| before.keys().copied().collect());
            visited.iter().filter(|id| !new.contains_key(id)).for_each(|id| drop(current.remove(id)));
            current.extend(new.into_iter().filter(|(id, rules)| before.get(id) != Some(rules)));
            before != *current
        });
    }

    /// Waits until the rules of a namespace are as the last update wants them.
    pub fn wait_for(&self, netns: NetnsId) -> impl Future<Output = ()> + use<R> {
        let (wanted, mut applied) = (self.wanted.subscribe(), self.applied.clone());
        async move {
            let is_done = |applied: &SharedMap<NetnsId, R>| {
                wanted.borrow().get(&netns).is_none_or(|rules| applied.get(&netns) == Some(rules))
            };
            drop(applied.wait_for(is_done).await);
        }
    }
}

async fn follow<R: NetnsRules>(
    mut wanted: watch::Receiver<SharedMap<NetnsId, R>>,
    applied: watch::Sender<SharedMap<NetnsId, R>>,
) {
    while wanted.changed().await.is_ok() {
        let (current, new) = (applied.borrow().clone(), wanted.borrow_and_update().clone());
        let changes = Vec::from_iter(new.changes_since(&current));
        for change in changes {
            match change {
                (_, _, Some(rules)) => log_failure(rules, rules.apply().await),
                (_, Some(rules), None) => log_failure(rules, rules.remove().await),
                (_, None, None) => {}
            }
        }
        applied.send_replace(new);
    }
}

fn log_failure<R: NetnsRules>(rules: &R, result: anyhow::Result<()>) {
    // The rules of a namespace end with it.
    if let Err(error) = result
        && super::exists(rules.netns())
    {
        warn!(netns = %rules.netns().path.display(), error = format!("{error:#}"), "cannot {}", R::PURPOSE);
    }
}
