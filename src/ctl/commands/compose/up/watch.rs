//! Looks at the containers that a rollout has seen to serve.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use overlay_deploy::compose::{Answer, Observation, Progress, Watched};

use super::deployment::Deployment;
use crate::commands::compose::clients::POLL_INTERVAL;
use crate::error::Error;
use crate::steps;

impl Deployment<'_> {
    /// Waits until all containers have served for their periods, or some have stopped serving.
    pub(super) fn watch(&self, all: &[Watched]) -> Result<Answer, Error> {
        let mut by_host = BTreeMap::<usize, Vec<&Watched>>::new();
        all.iter().for_each(|it| by_host.entry(it.host).or_default().push(it));
        let by_host = Vec::from_iter(by_host);
        let mut waits = Vec::from_iter(
            by_host.iter().map(|(host, _)| self.clients.reporter.waiting(self.cluster.hosts[*host].name())),
        );
        loop {
            let looks = steps::try_map(&by_host, |(host, watched)| self.look(*host, watched))?;
            let mut relapsed = Vec::new();
            for (watched, progress) in looks.iter().flatten() {
                if matches!(progress, Progress::Failed(_) | Progress::TimedOut(_)) {
                    relapsed.push(((*watched).clone(), progress.clone()));
                }
            }
            if !relapsed.is_empty() {
                return Ok(Answer::Relapsed(relapsed));
            }
            let mut is_done = true;
            for (waiting, look) in waits.iter_mut().zip(&looks) {
                let reason = look.iter().rev().find_map(|(watched, progress)| match progress {
                    Progress::Waiting(why) => Some(format!("{}: {why}", watched.container.name())),
                    _ => None,
                });
                is_done &= reason.is_none();
                match reason {
                    Some(reason) => waiting.tell(reason),
                    None => waiting.end(),
                }
            }
            if is_done {
                return Ok(Answer::Done);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn look<'w>(&self, host: usize, all: &[&'w Watched]) -> Result<Vec<(&'w Watched, Progress)>, Error> {
        let host = self.logins.host(host)?;
        let containers = host.containers(&self.project.name, None)?;
        let judge = |watched: &&'w Watched| {
            let Some(container) = containers.iter().find(|it| it.id == watched.container.id) else {
                return Ok((*watched, Progress::Failed("it has been removed".to_owned())));
            };
            let endpoints = host.endpoints(&container.id)?;
            let sockets = host.sockets(&endpoints)?;
            // It has had its time to open a port.
            let seen =
                Observation { container, age: Duration::MAX, endpoints: &endpoints, sockets: &sockets };
            let mut waits = self.waits.lock();
            let (wait, start) =
                waits.get_mut(&container.id).expect("a rollout watches only what it has awaited");
            Ok((*watched, wait.watch(&seen, start.elapsed(), watched.period, watched.is_strict)))
        };
        all.iter().map(judge).collect()
    }
}
