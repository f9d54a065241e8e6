//! Carries out the plan of one service. After each step, the hosts are in a state from which the next plan can go on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;

use overlay_core::services::stand_in::Awaited;
use overlay_deploy::compose::{
    Change, ComposeContainer, HostPlan, Patience, Placing, Progress, ServicePlan, render, with_image,
};
use parking_lot::Mutex;

use super::copies::Folder;
use super::deployment::{Deployment, Stage};
use super::front;
use crate::commands::compose::clients::Clients;
use crate::commands::compose::hosts::{Host, capture};
use crate::commands::compose::{count, steps};
use crate::error::Error;

const TIMEOUT_HINT: &str =
    "if the program only needs more time, raise --wait-timeout or give it a health check";

pub(super) struct Rollout<'a> {
    deployment: &'a Deployment<'a>,
    clients: Clients<'a>,
    plan: &'a ServicePlan<'a>,
    sites: Vec<Site<'a>>,
    /// What its new containers must listen on.
    awaited: Awaited,
    /// Held while the cluster's service gets its ports, since containers on several hosts may begin to serve at once.
    retargeting: Mutex<()>,
}

/// The service on one host.
struct Site<'a> {
    index: usize,
    host: Arc<Host>,
    plan: &'a HostPlan<'a>,
}

impl<'a> Site<'a> {
    /// The containers that go.
    fn old(&self) -> impl Iterator<Item = &'a ComposeContainer> + use<'a> {
        self.plan
            .changes
            .iter()
            .flat_map(|change| match change {
                Change::Add(_) => &[][..],
                Change::Replace(old) | Change::Remove(old) => std::slice::from_ref(old),
                Change::Recreate(old) => old,
            })
            .copied()
    }
}

impl<'a> Rollout<'a> {
    pub(super) fn new(deployment: &'a Deployment<'a>, plan: &'a ServicePlan<'a>) -> Result<Self, Error> {
        let site = |(index, plan): (&usize, _)| {
            Ok(Site { index: *index, host: deployment.logins.host(*index)?, plan })
        };
        let sites = plan.hosts.iter().map(site).collect::<Result<_, Error>>()?;
        let mut rollout = Self {
            deployment,
            clients: deployment.clients,
            plan,
            sites,
            awaited: Awaited::AnyPort,
            retargeting: Mutex::default(),
        };
        if plan.has_changes() {
            let all = rollout.sites.iter().flat_map(|site| {
                site.old().chain(site.plan.kept.iter().copied()).map(|it| (&*site.host, it))
            });
            let mut all = Vec::from_iter(all);
            all.sort_by_key(|(_, container)| container.started());
            rollout.awaited = rollout.awaited_after(&all, true)?;
        }
        Ok(rollout)
    }

    pub(super) fn run(&self) -> Result<Stage, Error> {
        let (manager, project) = (self.clients.manager, &self.deployment.project.name);
        front::ensure(manager, project, self.plan, self.plan.has_changes().then_some(&self.awaited))?;
        let result = self.change();
        if self.plan.has_changes() && self.plan.front.is_some() {
            // Whichever containers run now must get clients again when Docker restarts them.
            let settled = self.sites.iter().find(|site| site.plan.count > 0).map_or(Ok(()), |site| {
                let containers = self.containers(site)?;
                let awaited = self
                    .awaited_after(&Vec::from_iter(containers.iter().map(|it| (&*site.host, it))), false)?;
                front::ensure(manager, project, self.plan, Some(&awaited))
            });
            return result.and_then(|stage| settled.map(|()| stage));
        }
        result
    }

    fn change(&self) -> Result<Stage, Error> {
        let name = &self.plan.service.name;
        // Compose would start a stopped container, and one that forbids a second must go before another host starts one.
        let makes_room = self.plan.stops_first.is_some() && self.sites.iter().any(|site| site.plan.starts());
        let goes_first = |old: &ComposeContainer| makes_room || !old.runs();
        self.remove(&goes_first)?;
        let added = steps::try_map(&self.sites, |site| {
            let mut counts = site
                .plan
                .changes
                .iter()
                .filter_map(|it| if let Change::Add(count) = it { Some(*count) } else { None });
            counts.next().map_or(Ok(Vec::new()), |count| self.add(site, count))
        })?;
        let current = Vec::from_iter(self.sites.iter().zip(&added));
        if !self.replaces() {
            steps::try_map(&current, |(site, new)| {
                new.iter().try_for_each(|it| self.clients.await_known(&site.host, it, false))
            })?;
            self.deployment.reach(name, Stage::Started);
        }
        let mut ends = steps::try_map(&current, |(site, new)| {
            let has_started = |it: &ComposeContainer| self.replaces() || !it.runs() && site.plan.starts();
            let kept = site.plan.kept.iter().map(|it| (*it, has_started(it)));
            self.await_all(site, &Vec::from_iter(new.iter().map(|it| (it, true)).chain(kept)))
        })?;
        let changes =
            self.sites.iter().flat_map(|site| site.plan.changes.iter().map(move |change| (site, change)));
        let replacements =
            Vec::from_iter(changes.filter(|(_, it)| matches!(it, Change::Replace(_) | Change::Recreate(_))));
        for (number, batch) in replacements.chunks(self.plan.parallelism).enumerate() {
            if number > 0 {
                thread::sleep(self.plan.delay);
            }
            let by_host = Vec::from_iter(batch.chunk_by(|(one, _), (other, _)| one.index == other.index));
            ends.extend(steps::try_map(&by_host, |changes| match changes[0] {
                (site, Change::Recreate(old)) => self.recreate(site, old),
                (site, _) => {
                    let old = changes
                        .iter()
                        .filter_map(|(_, it)| if let Change::Replace(old) = it { Some(*old) } else { None });
                    self.replace(site, &Vec::from_iter(old))
                }
            })?);
        }
        self.remove(&|old| !goes_first(old))?;
        let ends = ends.concat();
        if ends.contains(&Progress::Serves) {
            self.retarget()?;
        }
        Ok(if !ends.is_empty() && ends.iter().all(|end| *end == Progress::Completed) {
            Stage::Completed
        } else {
            Stage::Serves
        })
    }

    fn retarget(&self) -> Result<(), Error> {
        let _turn = self.retargeting.lock();
        front::retarget(self.clients.manager, self.plan)
    }

    /// Whether any container that runs is to go.
    fn replaces(&self) -> bool {
        self.sites.iter().flat_map(Site::old).any(ComposeContainer::runs)
    }

    /// Whether any container that runs is to go because it is outdated.
    fn has_fallback(&self) -> bool {
        self.sites.iter().any(|site| site.plan.has_outdated)
    }

    fn awaited_after(
        &self,
        containers: &[(&Host, &ComposeContainer)],
        is_for_new: bool,
    ) -> Result<Awaited, Error> {
        let listened = Clients::listened(containers.iter().copied())?;
        let service = self.plan.service;
        let images = self
            .sites
            .iter()
            .filter_map(|site| self.deployment.survey(site.index).ok()?.images.get(&service.image));
        Ok(match is_for_new {
            true => Awaited::after(
                &listened,
                service.listed_ports(),
                &images.flat_map(|it| it.exposed()).collect(),
            ),
            false => Awaited::after(
                &listened,
                &[].into(),
                &containers.iter().flat_map(|(_, it)| it.exposed()).collect(),
            ),
        })
    }

    fn containers(&self, site: &Site<'_>) -> Result<Vec<ComposeContainer>, Error> {
        site.host.containers(&self.deployment.project.name, Some(&self.plan.service.name))
    }

    /// Carries out those of the changes [`Change::Remove`] that are `due`.
    fn remove(&self, due: &(dyn Fn(&ComposeContainer) -> bool + Sync)) -> Result<(), Error> {
        let removals = steps::try_map(&self.sites, |site| {
            let old = site
                .plan
                .changes
                .iter()
                .filter_map(|it| if let Change::Remove(old) = it { Some(*old) } else { None });
            self.retire(site, &Vec::from_iter(old.filter(|old| due(old))))
        });
        removals.map(drop)
    }

    fn retire(&self, site: &Site<'_>, old: &[&ComposeContainer]) -> Result<(), Error> {
        if !old.is_empty() {
            self.deployment.lock.check()?;
            self.clients.drain(&site.host, old)?;
        }
        self.clients.remove(&site.host, old)
    }

    /// Starts containers beside those of the host, and returns the new ones.
    fn add(&self, site: &Site<'_>, number: usize) -> Result<Vec<ComposeContainer>, Error> {
        let (before, name) = (self.containers(site)?, &self.plan.service.name);
        let what = if number == 0 {
            format!("{name} again")
        } else {
            format!("{} of {name}", count(number, "container"))
        };
        self.clients.reporter.say(&site.host.name, format!("starting {what}"));
        let started = self.compose(site, &self.file(site)?, "--no-recreate", before.len() + number);
        let mut new = self.containers(site)?;
        new.retain(|container| before.iter().all(|old| old.id != container.id));
        if started.is_err() {
            self.clients.remove(&site.host, &Vec::from_iter(new.iter().filter(|it| !it.runs())))?;
        }
        started.map(|()| new)
    }

    fn replace(&self, site: &Site<'_>, old: &[&ComposeContainer]) -> Result<Vec<Progress>, Error> {
        let new = self.add(site, old.len())?;
        let ends = self.await_all(site, &Vec::from_iter(new.iter().map(|container| (container, true))))?;
        self.retire(site, old).map(|()| ends)
    }

    /// Lets Compose replace the containers of a host, which keeps their anonymous volumes. If that fails, it makes the old ones again.
    fn recreate(&self, site: &Site<'_>, old: &[&ComposeContainer]) -> Result<Vec<Progress>, Error> {
        let (host, file) = (&*site.host, self.file(site)?);
        if self.sites.iter().any(|other| other.index != site.index && other.plan.count > 0) {
            self.clients.drain(host, old)?;
        }
        self.clients.reporter.say(&host.name, format!("stopping and replacing {}", self.plan.service.name));
        let former = old
            .iter()
            .find(|it| it.runs())
            .and_then(|it| with_image(&self.folder(site).ok()?.revision(it.revision())?, it));
        let outcome = if former.is_some() {
            "the container before it runs again"
        } else {
            "correct the file, and run this again"
        };
        let result = self.compose(site, &file, "--force-recreate", site.plan.count).and_then(|()| {
            let new = self.containers(site)?;
            new.iter().map(|container| self.await_one(site, container, true, outcome)).collect()
        });
        if let (Err(_), Some(former)) = (&result, &former) {
            self.clients
                .reporter
                .say(&host.name, format!("going back to the former {}", self.plan.service.name));
            if let Err(error) = self.compose(site, former, "--force-recreate", old.len()) {
                return Err(Error::Several(result.err().into_iter().chain([error]).collect()));
            }
        }
        result
    }

    /// Waits for containers, each with whether the nodes must confirm it. If one fails while outdated ones still serve, those that
    /// do not serve yet are removed.
    fn await_all(
        &self,
        site: &Site<'_>,
        containers: &[(&ComposeContainer, bool)],
    ) -> Result<Vec<Progress>, Error> {
        let outcome = if self.has_fallback() {
            "the containers before it go on serving"
        } else {
            "it was left as it is"
        };
        let mut ends = Vec::new();
        for (container, is_new) in containers {
            match self.await_one(site, container, *is_new, outcome) {
                Ok(end) => ends.push(end),
                Err(error) => {
                    let unproven = containers[ends.len()..].iter().enumerate().filter(|(place, (it, _))| {
                        *place == 0 || site.plan.kept.iter().all(|kept| kept.id != it.id)
                    });
                    let unproven = Vec::from_iter(unproven.map(|(_, (container, _))| *container));
                    if self.has_fallback() && self.plan.stops_first.is_none() {
                        self.retire(site, &unproven).ok();
                    }
                    return Err(error);
                }
            }
        }
        Ok(ends)
    }

    /// `outcome` tells the user what becomes of the service if the container fails.
    fn await_one(
        &self,
        site: &Site<'_>,
        container: &ComposeContainer,
        is_new: bool,
        outcome: &str,
    ) -> Result<Progress, Error> {
        let (host, patience) = (
            &*site.host,
            Patience {
                awaited: self.awaited.clone(),
                udp_ports: self.plan.service.only_udp_ports(),
                must_complete: self.plan.is_job,
                replaces: self.has_fallback(),
                is_backend: container.is_backend() && self.plan.front.is_some(),
                timeout: self.deployment.timeout,
            },
        );
        let end = self.clients.await_start(host, &container.id, &patience)?;
        match &end {
            Progress::Failed(why) => return Err(Clients::failed(host, container, why, outcome)),
            Progress::TimedOut(why) => {
                return Err(Clients::failed(host, container, why, &format!("{outcome}; {TIMEOUT_HINT}")));
            }
            Progress::Serves if is_new => {
                self.clients.await_known(host, container, true)?;
                self.retarget()?;
                self.clients.reporter.say(&host.name, format!("{} serves", container.name()));
            }
            Progress::Completed if is_new => {
                self.clients.reporter.say(&host.name, format!("{} has done its work", container.name()));
            }
            _ => {}
        }
        Ok(end)
    }

    fn folder<'s>(&'s self, site: &'s Site<'_>) -> Result<Folder<'s>, Error> {
        Ok(Folder { host: &site.host, path: &self.deployment.survey(site.index)?.folder })
    }

    /// The file for Compose. The host keeps it if a later change cannot leave the old container running.
    fn file(&self, site: &Site<'_>) -> Result<String, Error> {
        let Deployment { project, cluster, .. } = self.deployment;
        let (survey, service, mut joined) =
            (self.deployment.survey(site.index)?, self.plan.service, BTreeMap::new());
        for other in &service.joins {
            let container = site
                .host
                .containers(&project.name, Some(other))?
                .into_iter()
                .max_by_key(ComposeContainer::runs);
            let missing = || {
                site.host.error(&format!("start {}", service.name), &format!("{other} has no container here"))
            };
            joined.insert(other.clone(), container.ok_or_else(missing)?.id);
        }
        let image = survey.images.get(&service.image).map(|image| image.fingerprint()).unwrap_or_default();
        let file = render(
            project,
            self.plan,
            &Placing { folder: &survey.folder, image: &image, copies: &cluster.copies, joined: &joined },
        );
        if self.plan.stops_first.is_some() {
            self.folder(site)?.keep_revision(&self.plan.revision, &file)?;
        }
        Ok(file)
    }

    fn compose(&self, site: &Site<'_>, file: &str, recreate: &str, scale: usize) -> Result<(), Error> {
        let (host, name) = (&site.host, &self.plan.service.name);
        let _turn = host.compose.lock();
        self.deployment.lock.check()?;
        let mut command = self.deployment.source.for_rendered(&self.deployment.project.name)?;
        host.lend_docker(&mut command)?.args([
            "--progress=quiet",
            "up",
            "--detach",
            "--no-build",
            "--pull=never",
            recreate,
        ]);
        command.arg(format!("--scale={name}={scale}"));
        capture(&mut command, &mut |input| input.write_all(file.as_bytes()))
            .map(drop)
            .map_err(|cause| host.error(&format!("start {name}"), &cause))
    }
}
