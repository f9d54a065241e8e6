//! What the steps of `up` share: the project, the ways to its hosts, and how far each service is.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_deploy::compose::{ClusterSurvey, HostSurvey, Project};
use parking_lot::{Condvar, Mutex};

use crate::commands::compose::clients::Clients;
use crate::commands::compose::failure;
use crate::commands::compose::hosts::Logins;
use crate::commands::compose::lock::ProjectLock;
use crate::commands::compose::source::Source;
use crate::error::Error;

/// All that the steps of `up` share.
pub(super) struct Deployment<'a> {
    pub(super) source: &'a Source<'a>,
    pub(super) project: &'a Project,
    pub(super) cluster: &'a ClusterSurvey,
    pub(super) logins: &'a Logins<'a>,
    pub(super) clients: Clients<'a>,
    pub(super) lock: &'a ProjectLock,
    pub(super) timeout: Option<Duration>,
    /// How far each service is that has begun.
    stages: Mutex<BTreeMap<String, Stage>>,
    has_news: Condvar,
}

/// How far a service is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Its containers run, and all nodes know their names.
    Started,
    Serves,
    /// Its containers have ended with success.
    Completed,
    Failed,
}

impl<'a> Deployment<'a> {
    pub(super) fn new(
        source: &'a Source<'a>,
        project: &'a Project,
        cluster: &'a ClusterSurvey,
        logins: &'a Logins<'a>,
        clients: Clients<'a>,
        lock: &'a ProjectLock,
        timeout: Option<Duration>,
    ) -> Self {
        Self {
            source,
            project,
            cluster,
            logins,
            clients,
            lock,
            timeout,
            stages: Mutex::default(),
            has_news: Condvar::new(),
        }
    }

    pub(super) fn survey(&self, host: usize) -> Result<&HostSurvey, Error> {
        let host = &self.cluster.hosts[host];
        host.survey()
            .ok_or_else(|| failure(format!("{} has not been asked", host.name()), "run the command again"))
    }

    pub(super) fn reach(&self, service: &str, stage: Stage) {
        self.stages.lock().insert(service.to_owned(), stage);
        self.has_news.notify_all();
    }

    /// How far each service is that has begun.
    pub(super) fn stages(&self) -> BTreeMap<String, Stage> {
        self.stages.lock().clone()
    }

    /// Waits until a service has got far enough, and returns how far that is.
    pub(super) fn await_stage(&self, service: &str, is_enough: impl Fn(Stage) -> bool) -> Stage {
        let mut stages = self.stages.lock();
        loop {
            match stages.get(service) {
                Some(stage) if is_enough(*stage) => return *stage,
                _ => self.has_news.wait(&mut stages),
            }
        }
    }
}
