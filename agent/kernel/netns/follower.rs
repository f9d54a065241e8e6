//! Keeps rules in the network namespaces of containers as they are wanted. That runs a program for each, so a task does it.

use std::collections::BTreeMap;

use overlay_api::model::{NetnsId, NetnsRef};
use tokio::sync::watch;
use tracing::warn;

/// Rules for one namespace.
pub trait NetnsRules: Clone + PartialEq + Send + Sync + 'static {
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
    wanted: watch::Sender<RulesByNetns<R>>,
    applied: watch::Receiver<RulesByNetns<R>>,
}

impl<R: NetnsRules> Follower<R> {
    /// Starts the task. It must be called within a runtime.
    pub fn start() -> Self {
        let (wanted, to_apply) = watch::channel(BTreeMap::new());
        let (done, applied) = watch::channel(BTreeMap::new());
        tokio::spawn(follow(to_apply, done));
        Self { wanted, applied }
    }

    /// Changes the rules of the namespaces in which they differ.
    pub fn update(&self, all: RulesByNetns<R>) {
        self.wanted.send_if_modified(|current| std::mem::replace(current, all) != *current);
    }

    /// Waits until the rules of a namespace are as the last update wants them.
    pub fn wait_for(&self, netns: NetnsId) -> impl Future<Output = ()> + use<R> {
        let (wanted, mut applied) = (self.wanted.subscribe(), self.applied.clone());
        async move {
            let is_done = |applied: &RulesByNetns<R>| {
                wanted.borrow().get(&netns).is_none_or(|rules| applied.get(&netns) == Some(rules))
            };
            drop(applied.wait_for(is_done).await);
        }
    }
}

async fn follow<R: NetnsRules>(
    mut wanted: watch::Receiver<RulesByNetns<R>>,
    applied: watch::Sender<RulesByNetns<R>>,
) {
    while wanted.changed().await.is_ok() {
        let (current, new) = (applied.borrow().clone(), wanted.borrow_and_update().clone());
        for (_, rules) in current.iter().filter(|(id, _)| !new.contains_key(id)) {
            log_failure(rules, rules.remove().await);
        }
        for (_, rules) in new.iter().filter(|(id, rules)| current.get(id) != Some(rules)) {
            log_failure(rules, rules.apply().await);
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
