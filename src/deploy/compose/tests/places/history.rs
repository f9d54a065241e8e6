//! One seeded history of a database, a web server, and a tool that renews its certificate. Users rename the database, change its
//! image, move it, deploy a second project on its data, and restore the managers. Each command may fail or be killed.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::*;
use super::world::{IMAGES, Rows, World, place_at, volume_of};
use super::{Breach, Mutation};

const COMMANDS: usize = 12;

type Verdict<T = ()> = Result<T, Breach>;

/// What differs between the files.
#[derive(Debug, Clone, Copy)]
struct File {
    project: &'static str,
    database: &'static str,
    image: &'static str,
    host: Option<usize>,
}

pub(super) struct History {
    mutation: Option<Mutation>,
    rng: StdRng,
    is_stormy: bool,
    world: World,
    /// The database's mount, unless it has only the volume of its image.
    mount: Option<Value>,
    /// The file for Compose of each revision.
    revisions: BTreeMap<String, String>,
    /// What the database has acknowledged, what the tool has, and what programs of the hosts have written to old copies.
    rows: Rows,
    certificates: Rows,
    strays: Rows,
    /// The last file whose database has served.
    good: File,
    pub(super) log: Vec<String>,
}

impl History {
    pub(super) fn new(seed: u64, mutation: Option<Mutation>) -> Self {
        let mounts = [volume("data"), bind("/srv/data", false), bind("/home/ann/shop/data", false)];
        Self {
            mutation,
            rng: StdRng::seed_from_u64(seed),
            is_stormy: false,
            world: World::default(),
            mount: mounts.get(seed as usize % 4).cloned(),
            revisions: BTreeMap::new(),
            rows: Rows::new(),
            certificates: Rows::new(),
            strays: Rows::new(),
            good: File { project: "shop", database: "db", image: "db:17", host: None },
            log: Vec::new(),
        }
    }

    pub(super) fn play(&mut self) -> Verdict {
        self.up(self.good, false)?;
        self.is_stormy = true;
        let mut backup = self.world.labels.clone();
        for _ in 0..COMMANDS {
            for host in 0..3 {
                self.world.hosts[host].is_off = self.happens(0.06);
            }
            self.log.push(format!("off: {:?}", self.world.hosts.each_ref().map(|it| it.is_off)));
            let (good, host) = (self.good, self.rng.random_range(0..3));
            let can_share = self.mount.as_ref().is_some_and(|it| it["source"] != "/home/ann/shop/data");
            match self.rng.random_range(0..15) {
                0 | 1 => _ = self.up(good, true)?,
                2 | 3 => {
                    _ = self.up(
                        File { database: if good.database == "db" { "postgres" } else { "db" }, ..good },
                        host > 0,
                    )?;
                }
                4 | 5 => _ = self.up(File { image: IMAGES[host].0, ..good }, true)?,
                6 if can_share => {
                    _ = self.up(File { project: "blog", host: Some(host + 1), ..good }, true)?;
                }
                6 | 7 => self.down(if host > 0 { "shop" } else { "blog" }),
                8 => self.run_tool(),
                9 => self.write_to_old_copy(host),
                10 => {
                    self.log.push("backup".into());
                    backup = self.world.labels.clone();
                }
                11 => {
                    self.log.push("restored".into());
                    self.world.labels = backup.clone();
                }
                12 => self.move_to("web", host)?,
                _ => self.move_to(good.database, host)?,
            }
            self.pass()?;
        }
        self.calm_down()
    }

    /// When nothing goes wrong any more, the project runs again with all its data.
    fn calm_down(&mut self) -> Verdict {
        self.is_stormy = false;
        self.world.hosts.iter_mut().for_each(|host| host.is_off = false);
        self.down("blog");
        // The hint of `up` names a move that was killed during its switch.
        for (service, host) in
            [self.good.database, "web"].into_iter().flat_map(|it| [(it, 0), (it, 1), (it, 2)])
        {
            if self.up(self.good, true)? {
                return Ok(());
            }
            self.move_to(service, host)?;
        }
        if self.up(self.good, true)? { Ok(()) } else { Err(Breach::NoWayOn) }
    }

    fn happens(&mut self, chance: f64) -> bool {
        self.is_stormy && self.rng.random_bool(chance)
    }

    /// Checks the promises, and lets the database take a row.
    fn pass(&mut self) -> Verdict {
        let row = self.world.tick();
        let mut writers = 0;
        for host in &mut self.world.hosts {
            for container in host.containers.iter().filter(|it| it.runs()) {
                if let Some(path) = volume_of(container.image_name()) {
                    let rows = host.places.entry(place_at(container, path).unwrap()).or_default();
                    writers += 1;
                    Breach::TwoWriters.unless(writers == 1)?;
                    Breach::LostWrite.unless(rows.is_superset(&self.rows))?;
                    rows.insert(row);
                    self.rows.insert(row);
                } else if let Some(place) = place_at(container, "/mnt/home/ann/shop/certs") {
                    Breach::LostWrite.unless(host.places[&place].is_superset(&self.certificates))?;
                }
            }
        }
        let kept =
            Rows::from_iter(self.world.hosts.iter().flat_map(|it| it.places.values().flatten().copied()));
        Breach::LostWrite
            .unless([&self.rows, &self.certificates, &self.strays].iter().all(|it| it.is_subset(&kept)))
    }

    fn project(&self, file: File, with_tool: bool) -> Project {
        let mut mounts = Vec::from_iter(self.mount.clone());
        mounts.iter_mut().for_each(|it| it["target"] = volume_of(file.image).unwrap_or("/old").into());
        let mut stage = Stage::new(
            json!({file.database: {"image": file.image, "volumes": mounts, "deploy": file.host.map(on)}}),
        );
        stage.document["name"] = file.project.into();
        if file.project == "shop" {
            stage.set("web", "volumes", json!([bind("/home/ann/shop/certs", true)]));
            if with_tool || self.mutation != Some(Mutation::OnlyActiveProfiles) {
                stage.set("certbot", "volumes", json!([bind("/home/ann/shop/certs", false)]));
            }
            if !with_tool {
                stage.set("certbot", "profiles", json!(["tools"]));
            }
        }
        stage.project().unwrap()
    }

    fn survey(&mut self, project: &str) -> ClusterSurvey {
        if self.mutation == Some(Mutation::OnlyLabels) {
            self.world.hosts.iter_mut().for_each(|host| host.records.clear());
        }
        let mut cluster = self.world.survey(project);
        for host in &mut cluster.hosts {
            match (self.mutation, &mut host.access) {
                (Some(Mutation::OnlyOwnContainers), Access::Answered(survey)) => survey.others.clear(),
                (Some(Mutation::OnlyOwnMoves), _) => host.record.other_moves.clear(),
                (Some(Mutation::VolumesGoWithContainers), _) => host.footprint.anonymous.clear(),
                _ => {}
            }
        }
        cluster
    }

    fn unless_refused<T>(&mut self, result: Result<T, ComposeError>) -> Option<T> {
        result.map_err(|error| self.log.push(format!("refused: {error}"))).ok()
    }

    /// Returns whether it has succeeded. A rollback is the same with an earlier file.
    fn up(&mut self, file: File, removes_orphans: bool) -> Verdict<bool> {
        self.log.push(format!("up {file:?} {removes_orphans}"));
        let (project, cluster) = (self.project(file, false), self.survey(file.project));
        let services = project.select(&[], true).unwrap();
        let present =
            cluster.hosts.iter().flat_map(SurveyedHost::containers).map(|it| it.service().to_owned());
        let removed = present.filter(|it| removes_orphans && !services.contains(it)).collect();
        let has_succeeded =
            self.deploy(&project, &cluster, &UpOptions { services, removed, ..UpOptions::default() })?;
        if has_succeeded {
            self.log.push(format!("deployed {} {}", file.project, file.database));
        }
        if has_succeeded && file.project == "shop" {
            self.good = file;
        }
        Ok(has_succeeded)
    }

    fn deploy(&mut self, project: &Project, cluster: &ClusterSurvey, options: &UpOptions) -> Verdict<bool> {
        let Some(mut plan) = self.unless_refused(plan(project, cluster, options)) else { return Ok(false) };
        if self.mutation == Some(Mutation::OrphansGoLast) {
            plan.services.iter_mut().for_each(|it| it.takes_data_of.clear());
        }
        if self.happens(0.1) {
            self.log.push("failed before the rollout".into());
            return Ok(false);
        }
        let mut rollout = Rollout::new(project, cluster, &plan, &options.removed, None);
        let mut open = rollout.start();
        while !open.is_empty() {
            let operation = open.swap_remove(self.rng.random_range(0..open.len()));
            let (is_last, fails) = (self.happens(0.01), self.happens(0.01));
            let mut answer = Answer::Unknown;
            if !fails || self.happens(0.5) {
                answer = self.perform(project, cluster, &plan, &operation);
            }
            self.pass()?;
            if is_last {
                self.log.push("killed".into());
                return Ok(false);
            }
            open.extend(
                rollout.step(Event { operation, answer: if fails { Answer::Unknown } else { answer } }),
            );
        }
        Ok(rollout.has_succeeded())
    }

    fn perform(
        &mut self,
        project: &Project,
        cluster: &ClusterSurvey,
        plan: &ProjectPlan<'_>,
        operation: &Operation,
    ) -> Answer {
        match operation {
            Operation::Host(host, HostAction::Record(footprint)) => {
                self.world.record(&project.name, *host, footprint);
            }
            Operation::Host(host, HostAction::RemoveOrphans(gone))
            | Operation::Containers { host, action: ContainerAction::Remove(gone), .. } => {
                self.world.hosts[*host].remove(gone);
            }
            Operation::Containers { service, host, action } => {
                return self.on_containers(project, cluster, &plan.services[*service], *host, action);
            }
            _ => {}
        }
        Answer::Done
    }

    fn on_containers(
        &mut self,
        project: &Project,
        cluster: &ClusterSurvey,
        plan: &ServicePlan<'_>,
        host: usize,
        action: &ContainerAction,
    ) -> Answer {
        let list = |world: &World| world.hosts[host].containers_of(&project.name, &plan.service.name);
        let present = list(&self.world);
        let (file, creation) = match action {
            ContainerAction::Create { creation, .. } => {
                let file = rendered(project, cluster, plan, host);
                self.revisions.insert(plan.revision.clone(), file.clone());
                (with_volumes(&file, &plan.hosts[&host].anonymous), *creation)
            }
            ContainerAction::Restore { former, .. } => {
                self.log.push("went back".into());
                let mut volumes = former.anonymous_volumes();
                volumes.retain(|_| self.mutation != Some(Mutation::OnlyComposeRestores));
                (with_volumes(&self.revisions[former.revision()], &volumes), Creation::Recreate(1))
            }
            ContainerAction::Await(container, _) => {
                let runs = present.iter().any(|it| it.id == container.id && it.runs());
                return Answer::Progress(if runs {
                    Progress::Serves
                } else {
                    Progress::Failed("it has exited".into())
                });
            }
            ContainerAction::List => return Answer::Containers(present),
            _ => return Answer::Done,
        };
        let (count, former) = match creation {
            Creation::Add(count) => (count, Vec::new()),
            Creation::Recreate(count) => (count, present),
        };
        self.world.hosts[host].remove(&former);
        for _ in 0..count {
            let container = self.world.create(&project.name, host, file.as_ref().unwrap(), &former);
            self.world.hosts[host].containers.push(container);
        }
        let all = list(&self.world);
        self.world.hosts[host].set_running(&all, true);
        Answer::Containers(list(&self.world))
    }

    fn down(&mut self, project: &str) {
        self.log.push(format!("down {project}"));
        let teardown = Teardown { project, file: &KnownFile::Missing, services: &[], volumes: false };
        for (index, host) in self.survey(project).hosts.iter().enumerate() {
            let (Some(survey), inventory) = (host.survey(), Inventory::default()) else { continue };
            let plan = teardown.on_host(&host.footprint, survey, &inventory);
            self.world.hosts[index].remove(&survey.containers);
            self.world.record(project, index, &teardown.footprint_after(&host.footprint, &plan));
        }
    }

    fn run_tool(&mut self) {
        let (project, cluster) = (self.project(self.good, true), self.survey("shop"));
        let input = OneOff { service: "certbot", node: None }.input(&project, &cluster).unwrap();
        let Some((host, plan)) = self.unless_refused(input.plan()) else { return };
        self.log.push(format!("renewed on {host}"));
        self.world.record("shop", host, &input.footprint(&plan, host));
        let tool =
            self.world.create("shop", host, &rendered(&project, &cluster, &plan.services[0], host), &[]);
        let (row, place) = (self.world.tick(), place_at(&tool, "/mnt/home/ann/shop/certs").unwrap());
        self.world.hosts[host].places.entry(place).or_default().insert(row);
        self.certificates.insert(row);
    }

    fn write_to_old_copy(&mut self, host: usize) {
        let marks = self.world.survey("shop").hosts.remove(host).footprint.moves;
        let old = BTreeSet::from_iter(
            marks.into_iter().filter(|it| it.state == CopyState::Old).flat_map(|it| it.stores),
        );
        let row = self.world.tick();
        let machine = &mut self.world.hosts[host];
        for (_, rows) in
            machine.places.iter_mut().filter(|(place, _)| !machine.is_off && old.contains(*place))
        {
            self.log.push(format!("stray on {host}"));
            rows.insert(row);
            self.strays.insert(row);
        }
    }

    fn move_to(&mut self, service: &str, target: usize) -> Verdict {
        self.log.push(format!("move {service} {target}"));
        let (project, cluster) = (self.project(self.good, false), self.survey("shop"));
        let planned = plan_move(&project, &cluster, MoveRequest { service, target, replaces_old_copy: true });
        let Some(moving) = self.unless_refused(planned).flatten() else { return Ok(()) };
        let Some(first) = self.unless_refused(self.inspect(&moving)).and(moving.first) else { return Ok(()) };
        let mut state = MoveState::at(first);
        let mut stopped_at = 0;
        while let MoveState::At(step, _) = state {
            if self.happens(0.02) {
                self.log.push(format!("killed before {step:?}"));
                return Ok(());
            }
            if step == MoveStep::Stop {
                stopped_at = self.world.tick();
            }
            let is_done = self.take_step(&moving, step)?;
            if let Some(host) = moving.recorded_by(step) {
                let mut footprint = self.survey("shop").hosts.remove(host).footprint;
                moving.record(step, &mut footprint);
                if step == MoveStep::MarkOld {
                    moving.record_stop(&stopped_at.to_string(), &mut footprint);
                }
                self.world.record("shop", host, &footprint);
            }
            self.pass()?;
            state = state.after(if is_done { MoveEvent::Done } else { MoveEvent::Failed });
        }
        self.log.push(format!("{state:?}"));
        Ok(())
    }

    fn inspect(&self, moving: &MovePlan) -> Result<(), ComposeError> {
        for host in [moving.source, moving.target] {
            moving.check_users(
                host,
                &self.world.hosts[host].containers,
                &vec![String::new(); moving.copies.len()],
            )?;
        }
        for copy in &moving.copies {
            let Some(last) = self.world.hosts[moving.target].places.get(&copy.to).and_then(Rows::last) else {
                continue;
            };
            copy.leftover.ok_or_else(|| moving.occupied(copy))?;
            let is_newer = copy.old_since.as_ref().is_some_and(|time| *last > time.parse().unwrap());
            if self.mutation != Some(Mutation::OldCopiesNeverChange) {
                moving.check_old_copy(copy, if is_newer { &["./row"] } else { &[] })?;
            }
        }
        Ok(())
    }

    /// Returns whether it has succeeded. The failures of single steps have their own model.
    fn take_step(&mut self, moving: &MovePlan, step: MoveStep) -> Verdict<bool> {
        let [source, target] = self.world.hosts.get_disjoint_mut([moving.source, moving.target]).unwrap();
        let on_target =
            Vec::from_iter(moving.services.iter().flat_map(|it| target.containers_of("shop", it)));
        match step {
            MoveStep::Create | MoveStep::Discard => {
                target.remove(&on_target);
                target.places.extend(moving.copies.iter().map(|it| (it.to.clone(), Rows::new())));
                let foreseen =
                    moving.services.iter().flat_map(|it| moving.after.hosts[moving.target].containers_of(it));
                target.containers.extend(foreseen.filter(|_| step == MoveStep::Create).cloned());
            }
            MoveStep::Stop => source.set_running(&moving.old, false),
            MoveStep::Copy => target
                .places
                .extend(moving.copies.iter().map(|it| (it.to.clone(), source.places[&it.from].clone()))),
            MoveStep::Start => {
                return self.deploy(&moving.project, &moving.after, &MovePlan::options(&moving.started));
            }
            MoveStep::Withdraw if moving.forbids_return(&on_target).is_some() => return Ok(false),
            MoveStep::Withdraw => {
                let is_same = |it: &DataCopy| source.places[&it.from] == target.places[&it.to];
                if !moving.copies.iter().all(is_same) {
                    return Ok(false);
                }
                target.remove(&on_target);
            }
            MoveStep::Restart => source.set_running(&moving.old, !moving.started.is_empty()),
            MoveStep::RemoveOld => source.remove(&moving.old),
            _ => {}
        }
        Ok(true)
    }
}

pub(super) fn rendered(
    project: &Project,
    cluster: &ClusterSurvey,
    plan: &ServicePlan<'_>,
    host: usize,
) -> String {
    let survey = cluster.hosts[host].survey().unwrap();
    let image = &survey.images[&plan.service.image].fingerprint();
    let render_input = RenderInput {
        folder: &survey.folder,
        image,
        copies: &cluster.copies,
        joined: &BTreeMap::new(),
        held_on: None,
    };
    render(project, plan, &render_input)
}
