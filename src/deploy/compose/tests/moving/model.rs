//! The real plans and steps of `move` and `up` against a model of hosts with a database. In seeded histories, each step may fail
//! or be the last one, and hosts go off and come back.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::*;

const HISTORIES: u64 = 500;

/// How many commands a history has before the hosts calm down.
const COMMANDS: usize = 6;

/// The promise that was broken.
type Verdict = Result<(), &'static str>;

/// A fault that is planted between the code and the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    Without(MoveStep),
    /// The old containers start again if the new ones fail.
    GoBackLate,
}

#[derive(Debug, Clone, Default)]
struct ModelHost {
    is_off: bool,
    cannot_start: bool,
    /// The rows in its volume, if it has one.
    rows: Option<Vec<usize>>,
    container: Option<Container>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Container {
    runs: bool,
    restarts_always: bool,
    starts: usize,
}

struct World {
    project: Project,
    revision: String,
    /// The nodes with their footprints, and hosts that have nothing.
    records: ClusterSurvey,
    hosts: [ModelHost; 3],
    acknowledged: Vec<usize>,
    rng: StdRng,
    is_stormy: bool,
    mutation: Option<Mutation>,
}

impl World {
    fn happens(&mut self, chance: f64) -> bool {
        self.is_stormy && self.rng.random_bool(chance)
    }

    fn survey(&self) -> ClusterSurvey {
        let mut cluster = self.records.clone();
        for (index, (host, model)) in cluster.hosts.iter_mut().zip(&self.hosts).enumerate() {
            if model.is_off {
                host.access = Access::Absent {
                    cause: "it is off".into(),
                    hint: "start it".into(),
                    serves: false,
                    why: Absence::Down,
                };
            } else if let Access::Answered(survey) = &mut host.access {
                survey.volumes.extend(model.rows.as_ref().map(|_| "shop_data".to_owned()));
                survey.containers.extend(model.container.map(|it| self.inspect(index, it)));
            }
        }
        cluster
    }

    fn inspect(&self, host: usize, container: Container) -> ComposeContainer {
        let json = json!({
            "Id": host.to_string(),
            "State": {"Status": if container.runs { "running" } else { "exited" }},
            "Config": {"Labels": {SERVICE_LABEL: "db", REVISION_LABEL: self.revision}},
            "HostConfig": {"RestartPolicy": {"Name": if container.restarts_always { "always" } else { "no" }}},
            "Mounts": [{"Type": "volume", "Name": "shop_data", "RW": true}],
        });
        serde_json::from_value(json).unwrap()
    }

    fn start(&mut self, index: usize) -> Verdict {
        let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != index);
        if others.filter_map(|(_, host)| host.container).any(|it| it.runs) {
            return Err("two writers");
        }
        let host = &mut self.hosts[index];
        let container =
            host.container.get_or_insert(Container { runs: false, restarts_always: true, starts: 0 });
        (container.starts, container.runs) = (container.starts + usize::from(!container.runs), true);
        if *host.rows.get_or_insert_default() == self.acknowledged {
            Ok(())
        } else {
            Err("a start without all rows")
        }
    }

    /// Time passes: the database takes a row, and hosts go off or come back.
    fn pass(&mut self) -> Verdict {
        for index in 0..self.hosts.len() {
            let was_off = self.hosts[index].is_off;
            let is_off = self.happens(if was_off { 0.5 } else { 0.02 });
            let host = &mut self.hosts[index];
            host.is_off = is_off;
            let Some(container) = &mut host.container else { continue };
            container.runs &= !is_off;
            if was_off && !is_off && container.restarts_always {
                self.start(index)?;
            } else if container.runs {
                self.acknowledged.push(self.acknowledged.len());
                host.rows.get_or_insert_default().extend(self.acknowledged.last());
            }
        }
        Ok(())
    }

    /// Returns whether there was a plan.
    fn up(&mut self) -> Result<bool, &'static str> {
        let (project, cluster, options) =
            (self.project.clone(), self.survey(), MovePlan::options(&["db".to_owned()].into()));
        let Ok(plan) = plan(&project, &cluster, &options) else { return Ok(false) };
        let service = &plan.services[0];
        for (index, on_host) in &service.hosts {
            if on_host.kept.is_empty() {
                self.hosts[*index].container = None;
            }
        }
        for index in (0..self.hosts.len()).filter(|index| cluster.hosts[*index].survey().is_some()) {
            plan.record_start(index, &mut self.records.hosts[index].footprint);
            if service.runs_on(index) {
                self.start(index)?;
                self.hosts[index].container.filter(|it| it.restarts_always).ok_or("a lost restart policy")?;
            }
            service.record_end(index, &mut self.records.hosts[index].footprint);
        }
        Ok(true)
    }

    fn down(&mut self) {
        for (host, record) in
            self.hosts.iter_mut().zip(&mut self.records.hosts).filter(|(host, _)| !host.is_off)
        {
            host.container = None;
            record.footprint.remove_containers("db");
        }
    }

    fn move_to(&mut self, target: usize) -> Verdict {
        let request = MoveRequest { service: "db", target, replaces_old_copy: true };
        let Ok(Some(moving)) = plan_move(&self.project, &self.survey(), request) else { return Ok(()) };
        let (mut state, mut stopped) = (MoveState::at(moving.first.unwrap()), None);
        while let MoveState::At(step, _) = state {
            // A step that fails, or is the last one, may have had its effect.
            let (is_last, fails) = (self.happens(0.04), self.happens(0.06));
            let mut is_done = true;
            if self.mutation != Some(Mutation::Without(step)) && (!is_last && !fails || self.happens(0.5)) {
                is_done = self.perform(&moving, step, &mut stopped)?;
            }
            self.pass()?;
            if is_last {
                return Ok(());
            }
            state = match (step, is_done && !fails) {
                (_, true) => state.after(MoveEvent::Done),
                (MoveStep::Start, false) if self.mutation == Some(Mutation::GoBackLate) => {
                    MoveState::at(MoveStep::Restart)
                }
                (_, false) if self.happens(0.3) => state.after(MoveEvent::Cut),
                (_, false) => state.after(MoveEvent::Failed),
            };
        }
        Ok(())
    }

    /// Returns whether the step has succeeded. `stopped` is the old container as it was when it had stopped.
    fn perform(
        &mut self,
        moving: &MovePlan,
        step: MoveStep,
        stopped: &mut Option<Container>,
    ) -> Result<bool, &'static str> {
        use MoveStep::{
            Copy, Create, Discard, Hold, RemoveOld, Restart, Seal, Start, Stop, Verify, Withdraw,
        };
        let (source, target, runs) = (moving.source, moving.target, !moving.started.is_empty());
        let needs_source =
            matches!(step, Create | Hold | Stop | Copy | Verify | Seal | Restart | RemoveOld | Withdraw);
        let needs_target = matches!(step, Create | Copy | Verify | Start | Discard | Withdraw);
        if needs_source && self.hosts[source].is_off || needs_target && self.hosts[target].is_off {
            return Ok(false);
        }
        match step {
            Create
                if moving.copies[0].leftover.is_none()
                    && self.hosts[target].rows.iter().flatten().count() > 0 =>
            {
                return Ok(false);
            }
            Create | Discard => {
                (self.hosts[target].rows, self.hosts[target].container) = (Some(Vec::new()), None);
            }
            Stop => {
                self.hosts[source].container.iter_mut().for_each(|it| it.runs = false);
                *stopped = self.hosts[source].container;
            }
            Copy => {
                let mut rows = self.hosts[source].rows.clone().unwrap_or_default();
                rows.truncate(if self.happens(0.1) { rows.len() / 2 } else { rows.len() });
                self.hosts[target].rows.get_or_insert_default().extend(rows);
            }
            Verify => return Ok(self.hosts[source].rows == self.hosts[target].rows),
            Seal => {
                let is_still = stopped.is_none() || *stopped == self.hosts[source].container;
                self.hosts[source].container.iter_mut().for_each(|it| it.restarts_always = false);
                return Ok(is_still);
            }
            Restart if runs && self.hosts[source].container.is_some() => {
                self.hosts[source].container.iter_mut().for_each(|it| it.restarts_always = true);
                self.start(source)?;
            }
            Start if self.hosts[target].cannot_start => return Ok(false),
            Start if runs => self.start(target)?,
            Withdraw => {
                let new = Vec::from_iter(self.hosts[target].container.map(|it| self.inspect(target, it)));
                if moving.forbids_return(&new).is_some() || self.hosts[source].rows != self.hosts[target].rows
                {
                    return Ok(false);
                }
                self.hosts[target].container = None;
            }
            RemoveOld => self.hosts[source].container = None,
            _ => {}
        }
        if let Some(host) = moving.recorded_by(step) {
            moving.record(step, &mut self.records.hosts[host].footprint);
        }
        Ok(true)
    }

    fn history(&mut self) -> Verdict {
        self.up()?;
        self.pass()?;
        self.hosts[2].cannot_start = self.rng.random_bool(0.3);
        if self.hosts[2].cannot_start {
            self.move_to(2)?;
            self.hosts[0].container.filter(|it| it.runs).ok_or("no way back")?;
        }
        self.is_stormy = true;
        let mut target = 1;
        for _ in 0..COMMANDS {
            match self.rng.random_range(0..8) {
                0 => self.down(),
                1 | 2 => _ = self.up()?,
                3 | 4 => self.move_to(target)?,
                _ => {
                    target = self.rng.random_range(0..self.hosts.len());
                    self.move_to(target)?;
                }
            }
            self.pass()?;
            if self.hosts.iter().all(|host| host.rows.as_ref() != Some(&self.acknowledged)) {
                return Err("lost rows");
            }
        }
        self.is_stormy = false;
        self.hosts[2].cannot_start = false;
        self.pass()?;
        // Between the two writes of a switch, the hint of `up` names the move that must end first.
        if !self.up()? {
            (0..self.hosts.len()).try_for_each(|host| self.move_to(host))?;
        }
        self.move_to(target)?;
        let has_arrived = self.up()? && self.hosts[target].container.is_some_and(|it| it.runs);
        if has_arrived { Ok(()) } else { Err("no way on") }
    }
}

/// The first history that breaks a promise, with its seed.
fn first_breach(mutation: Option<Mutation>) -> Option<(u64, &'static str)> {
    let stage = Stage::new(json!({"db": {"volumes": [volume("data")], "restart": "always"}}));
    let (project, revision) =
        stage.with_plan(|project, plan| (project.clone(), plan.services[0].revision.clone())).unwrap();
    (0..HISTORIES).find_map(|seed| {
        let mut world = World {
            project: project.clone(),
            revision: revision.clone(),
            records: stage.cluster.clone(),
            hosts: Default::default(),
            acknowledged: Vec::new(),
            rng: StdRng::seed_from_u64(seed),
            is_stormy: false,
            mutation,
        };
        world.history().err().map(|promise| (seed, promise))
    })
}

#[test]
fn no_history_loses_a_row_or_has_two_writers() {
    assert_eq!(first_breach(None), None);
}

#[test]
fn each_safeguard_is_needed() {
    use MoveStep::{Claim, MarkOld, Seal, Stop, UnmarkCurrent, UnmarkOld, Verify, Withdraw};
    let omissions =
        [Claim, Stop, Verify, Seal, MarkOld, Withdraw, UnmarkCurrent, UnmarkOld].map(Mutation::Without);
    for mutation in omissions.into_iter().chain([Mutation::GoBackLate]) {
        assert!(first_breach(Some(mutation)).is_some(), "{mutation:?}");
    }
}
