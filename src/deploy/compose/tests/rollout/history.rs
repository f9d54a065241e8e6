//! One seeded history: users run `up` with one release after another, while operations fail, hang or are the last, hosts come and
//! go, and a second user takes the lock from one whose machine sleeps.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::world::{Context, Reach, Temper, World};
use super::{Mutation, Promise, Verdict, ensure};
use crate::compose::*;

/// How often `up` runs in a history before the hosts calm down.
const RUNS: usize = 4;

pub(super) struct History<'a> {
    releases: &'a [Project],
    mutation: Option<Mutation>,
    rng: StdRng,
    world: World,
    /// Whether anything can go wrong.
    is_stormy: bool,
    /// For each service, the revisions that a success may have made the current one.
    blessed: BTreeMap<String, BTreeSet<String>>,
    pub(super) tally: Tally,
}

/// How often each kind of end has occurred.
pub(super) type Tally = BTreeMap<String, usize>;

/// One process of `up`.
struct Run<'a> {
    cluster: &'a ClusterSurvey,
    plan: &'a ProjectPlan<'a>,
    has_lock: bool,
}

impl<'a> History<'a> {
    pub(super) fn new(seed: u64, releases: &'a [Project], world: &World, mutation: Option<Mutation>) -> Self {
        let (blessed, tally) = Default::default();
        Self {
            releases,
            mutation,
            rng: StdRng::seed_from_u64(seed),
            world: world.clone(),
            is_stormy: true,
            blessed,
            tally,
        }
    }

    pub(super) fn play(&mut self) -> Verdict<()> {
        if self.rng.random_bool(0.4) {
            let origin = self.rng.random_range(0..3);
            self.world.origin = Some(origin);
            self.world.hosts[origin].volume = Some(true);
        }
        let mut release = 0;
        for _ in 0..RUNS {
            (0..3).for_each(|host| self.toss(host, 0.15));
            if self.rng.random_bool(0.7) {
                release = self.rng.random_range(0..self.releases.len());
            }
            self.up(release, true)?;
        }
        self.is_stormy = false;
        self.world.hosts.iter_mut().for_each(|host| host.reach = Reach::Answers);
        // The last release is no earlier one, whose containers may be stuck for good.
        let last = self.releases.len() - 1;
        ensure(self.up(last, false)?, Promise::GoesOn)?;
        let cluster = self.world.survey();
        let options = options(&self.releases[last]);
        let plan = plan(&self.releases[last], &cluster, &options).map_err(|_| Promise::GoesOn)?;
        ensure(!plan.services.iter().any(ServicePlan::has_changes), Promise::GoesOn)?;
        ensure(cluster.hosts.iter().all(|host| host.containers_of("web").count() < 2), Promise::GoesOn)?;
        let mut asking = plan.services.iter().filter(|it| it.service.name != "db");
        ensure(asking.all(|it| self.world.has_spare(&it.service.name, &it.revision)), Promise::Spares)
    }

    fn toss(&mut self, host: usize, chance_to_go: f64) {
        self.world.hosts[host].reach = match self.rng.random_bool(chance_to_go) {
            true if self.rng.random_bool(0.3) => Reach::NoLogin,
            true => Reach::Off,
            false => Reach::Answers,
        };
    }

    fn count(&mut self, end: &str) {
        *self.tally.entry(end.to_owned()).or_default() += 1;
    }

    /// Returns whether the command has succeeded.
    fn up(&mut self, release: usize, may_sleep: bool) -> Verdict<bool> {
        let project =
            &self.releases[if self.is_stormy { release.min(self.releases.len() - 2) } else { release }];
        let mut cluster = self.world.survey();
        if self.mutation == Some(Mutation::SilenceIsEmptiness) {
            for (host, blank) in cluster.hosts.iter_mut().zip(&self.world.cluster.hosts) {
                if host.is_absent() {
                    (host.access, host.footprint) = (blank.access.clone(), Footprint::default());
                }
            }
        }
        let options = options(project);
        let Ok(mut plan) = plan(project, &cluster, &options) else {
            self.count("refused");
            return Ok(false);
        };
        if self.mutation == Some(Mutation::FirstHostForAll) {
            let proxy = plan.services.iter_mut().find(|it| it.service.name == "proxy").unwrap();
            proxy.hosts = std::mem::take(&mut proxy.hosts).into_values().map(|it| (0, it)).collect();
        }
        let doomed = self.world.doomed();
        let has_succeeded =
            self.roll(project, Run { cluster: &cluster, plan: &plan, has_lock: true }, may_sleep)?;
        ensure(!has_succeeded || self.world.doomed().is_subset(&doomed), Promise::NoCrashWins)?;
        // A hold ends with its command.
        self.world.hosts.iter_mut().for_each(|host| host.held.clear());
        for service in &plan.services {
            let name = &service.service.name;
            let mut outdated = self.world.processes_of(name).filter(|(_, is_outdated)| *is_outdated);
            let has_cause = |revision: &str| {
                self.blessed.get(name).is_some_and(|all| all.iter().any(|it| it != revision))
            };
            ensure(outdated.all(|(it, _)| has_cause(it.container.revision())), Promise::ThisRelease)?;
            ensure(
                !has_succeeded || self.world.served(name).keys().eq([&service.revision]),
                Promise::ThisRelease,
            )?;
        }
        Ok(has_succeeded)
    }

    fn roll(&mut self, project: &Project, mut run: Run<'_>, may_sleep: bool) -> Verdict<bool> {
        let orphans = BTreeSet::new();
        let mut rollout = Rollout::new(project, run.cluster, run.plan, &orphans, None);
        let mut open = rollout.start();
        let mut hung = Vec::new();
        loop {
            let is_hung = open.is_empty();
            let queue = if is_hung { &mut hung } else { &mut open };
            if queue.is_empty() {
                break;
            }
            let operation = queue.swap_remove(self.rng.random_range(0..queue.len()));
            let dice = if self.is_stormy { self.rng.random_range(0..1000) } else { 1000 };
            match dice {
                0..5 => {
                    self.answer(&run, &operation, true)?;
                    self.count("killed");
                    return Ok(false);
                }
                5..10 => {
                    hung.push(operation);
                    continue;
                }
                10..14 => {
                    let host = self.rng.random_range(0..3);
                    self.toss(host, 0.7);
                }
                14..17 if may_sleep => {
                    let release = self.rng.random_range(0..self.releases.len());
                    self.world.hosts.iter_mut().for_each(|host| host.held.clear());
                    self.up(release, false)?;
                    self.count("overtaken");
                    run.has_lock = false;
                }
                _ => {}
            }
            let answer = self.answer(&run, &operation, is_hung || (17..27).contains(&dice))?;
            open.extend(rollout.step(Event { operation, answer }));
        }
        for (service, plan) in run.plan.services.iter().enumerate() {
            for failure_state in plan.hosts.keys().filter_map(|host| rollout.failure_state(service, *host)) {
                self.count(&format!("{failure_state:?}"));
            }
        }
        self.count(if rollout.has_succeeded() { "succeeded" } else { "failed" });
        Ok(rollout.has_succeeded())
    }

    /// An operation that `fails` has had all of its effect, a part of it, or none.
    fn answer(&mut self, run: &Run<'_>, operation: &Operation, fails: bool) -> Verdict<Answer> {
        let host = match operation {
            Operation::Host(host, HostAction::Prepare | HostAction::Tidy)
            | Operation::Containers { host, .. } => Some(*host),
            Operation::Host(host, HostAction::Spares(_)) if !run.cluster.hosts[*host].is_absent() => {
                Some(*host)
            }
            _ => None,
        };
        let is_out_of_reach = host.is_some_and(|host| self.world.hosts[host].reach != Reach::Answers);
        if is_out_of_reach || operation.needs_lock() && !run.has_lock || fails && self.rng.random() {
            return Ok(Answer::Unknown);
        }
        if let Operation::Service(service, ServiceAction::Outdate) = operation {
            let plan = &run.plan.services[*service];
            self.blessed.entry(plan.service.name.clone()).or_default().insert(plan.revision.clone());
        }
        let temper = match if self.is_stormy { self.rng.random_range(0..16) } else { 16 } {
            0 | 1 => Temper::Slow(self.rng.random_range(1..3)),
            2 => Temper::Stuck,
            3 => Temper::Crashes,
            4 => Temper::Relapses,
            _ => Temper::Quick,
        };
        let context =
            Context { cluster: run.cluster, plan: run.plan, temper, is_cut: fails && self.rng.random() };
        let answer = match (self.mutation, operation) {
            (Some(Mutation::NoSpares), Operation::Host(_, HostAction::Spares(_)))
            | (Some(Mutation::NothingWatches), Operation::Watch(..))
            | (Some(Mutation::NothingOutdates), Operation::Service(_, ServiceAction::Outdate))
            | (
                Some(Mutation::NothingHolds),
                Operation::Containers { action: ContainerAction::Hold(_), .. },
            ) => Answer::Done,
            _ => self.world.perform(operation, &context)?,
        };
        Ok(match answer {
            _ if fails => Answer::Unknown,
            Answer::Progress(Progress::TimedOut(why)) if self.mutation == Some(Mutation::SlowIsDead) => {
                Answer::Progress(Progress::Failed(why))
            }
            answer => answer,
        })
    }
}

fn options(project: &Project) -> UpOptions {
    UpOptions { services: project.services.keys().cloned().collect(), ..UpOptions::default() }
}
