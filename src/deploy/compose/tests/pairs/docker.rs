//! Three hosts with Docker, which carry out a rollout in simulated time. The programs are those of `compose-edits.yaml`. In
//! addition, one with the variable `CRASH` exits that many seconds after each start, and Docker restarts it. One with `MIGRATE`
//! writes to its data at once.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::EndpointSockets;
use overlay_api::model::{Labels, Level};
use overlay_core::services::stand_in::Awaited;

use super::super::places::shapes::{read_and_write, survey};
use super::super::places::world::{World, place_at};
use super::super::*;
use super::agents::Agents;
use crate::compose::json::{entries, text};

pub(super) const FLOATING_IP: &str = "198.51.100.50";

const TICK: Duration = Duration::from_secs(1);

/// How long a program takes to listen.
const START_TIME: Duration = TICK;

/// How long a drain takes without connections.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// The places that containers write to, each as its path in the container, its host, and its volume or directory.
pub(super) type Data = BTreeSet<(String, usize, String)>;

pub(super) struct Model {
    world: World,
    pub(super) agents: Agents,
    programs: BTreeMap<String, Program>,
    /// The file of each revision on each host, for a container that is restored. Version 0.6.0 has not kept them all.
    pub(super) revisions: BTreeMap<(usize, String), String>,
    /// The step of the next rollout that fails, among those that start or await containers.
    pub(super) failing_step: Option<usize>,
    /// When the last rollout has begun.
    begun: Duration,
    now: Duration,
}

struct Program {
    /// The settings of its service, in the file that Compose has got.
    settings: Value,
    networks: Vec<String>,
    started: Duration,
    is_drained: bool,
}

/// How a rollout has gone.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) has_succeeded: bool,
    pub(super) faults: Vec<String>,
    pub(super) time: Duration,
    pub(super) longest_hold: Duration,
    /// As [`Rollout::releases`].
    pub(super) releases: [Vec<(usize, Vec<usize>)>; 2],
    pub(super) has_removed_any: bool,
    pub(super) needs_rollback: bool,
}

/// One run of `up`.
struct Run<'a> {
    project: &'a Project,
    cluster: &'a ClusterSurvey,
    plan: &'a ProjectPlan<'a>,
    /// The waits for containers by their ids, and the holds by their hosts and services, each with its beginning.
    waits: BTreeMap<String, (Wait, Duration)>,
    holds: BTreeMap<(usize, String), Duration>,
    report: Report,
}

impl Model {
    pub(super) fn new() -> Self {
        let (world, programs, revisions, now) = Default::default();
        Self { world, agents: Agents::new(), programs, revisions, failing_step: None, begun: now, now }
    }

    pub(super) fn survey(&self, project: &Project) -> ClusterSurvey {
        let mut cluster = survey(&self.world, project);
        cluster.hosts.iter_mut().for_each(|host| host.node.version = Level::version_of_build("0"));
        self.agents.describe(&mut cluster);
        cluster
    }

    /// Runs `up --remove-orphans`.
    pub(super) fn up(&mut self, file: &Value, mut options: UpOptions) -> Result<Report, ComposeError> {
        let project = super::read(file)?.with_floating_ips(&[FLOATING_IP.parse().unwrap()].into())?;
        let cluster = &self.survey(&project);
        let mut project = project.settled(&cluster.hosts)?;
        if options.is_rollback {
            follow_data(&mut project, &cluster.hosts);
        }
        let project = &project;
        options.services = project.select(&[], true)?;
        options.removed = self
            .containers()
            .map(|(_, it)| it.service().to_owned())
            .filter(|it| !options.services.contains(it))
            .collect();
        let plan = &plan(project, cluster, &options)?;
        if options.is_rollback {
            check_data(project, cluster, plan)?;
        }
        let (waits, holds, report) = Default::default();
        let mut run = Run { project, cluster, plan, waits, holds, report };
        let mut rollout = Rollout::new(project, cluster, plan, &options.removed, None);
        let start = self.now;
        self.begun = start;
        let mut open = Vec::from_iter(rollout.start().into_iter().map(|it| (it, start)));
        let mut waiting = Vec::new();
        while !open.is_empty() {
            while let Some((operation, since)) = open.pop() {
                let answer = self.perform(&mut run, &operation, since).unwrap_or_else(|fault| {
                    run.report.faults.push(fault);
                    Some(Answer::Unknown)
                });
                match answer {
                    Some(answer) => open.extend(
                        rollout.step(Event { operation, answer }).into_iter().map(|it| (it, self.now)),
                    ),
                    None => waiting.push((operation, since)),
                }
            }
            open = std::mem::take(&mut waiting);
            self.now += TICK;
        }
        run.report.faults.extend(self.agents.settle_restrictions().err());
        let (has_succeeded, releases) = (rollout.has_succeeded(), rollout.releases());
        let has_removed_any = rollout.has_removed_any();
        Ok(Report {
            has_succeeded,
            releases,
            has_removed_any,
            needs_rollback: rollout.needs_rollback(),
            time: self.now.saturating_sub(start + TICK),
            ..run.report
        })
    }

    /// Runs `down` for these services, or for the project with its networks.
    pub(super) fn down(&mut self, services: &[&str]) {
        let cluster = self.world.survey("shop");
        let names = Vec::from_iter(services.iter().map(ToString::to_string));
        let teardown =
            Teardown { project: "shop", file: &KnownFile::Missing, services: &names, volumes: false };
        for (index, host) in cluster.hosts.iter().enumerate() {
            let inventory = Inventory::default();
            let plan = teardown.on_host(&host.footprint, host.survey().unwrap(), &inventory);
            self.remove(index, &Vec::from_iter(plan.containers.iter().copied().cloned()));
            self.world.record("shop", index, &teardown.footprint_after(&host.footprint, &plan));
        }
        if services.is_empty() {
            self.agents.remove_network("shop_default");
        }
    }

    /// Describes what runs, answers and is closed, without the hosts.
    pub(super) fn outcome(&mut self) -> String {
        self.now += Awaited::TIMEOUT;
        let mut lines = Vec::new();
        for (host, container) in Vec::from_iter(self.containers().map(|(host, it)| (host, it.clone()))) {
            let (container, sockets, _) = self.look(&BTreeMap::new(), host, &container.id);
            self.agents.check(&container, &sockets, Duration::MAX);
            let has_network = container.joined().all(|id| self.containers().any(|(_, it)| it.id == id));
            let state = (
                container.status(),
                container.health(),
                has_network,
                self.programs[&container.id].is_drained,
            );
            lines.push(format!(
                "{} {} {} {state:?} {:?}",
                container.service(),
                container.image_name(),
                container.revision(),
                sockets.tcp
            ));
        }
        lines.sort();
        lines.extend(self.agents.outcome());
        lines.join("\n")
    }

    /// The value of `RELEASE` in each container of a service that gets clients, by their hosts.
    pub(super) fn releases(&self, service: &str) -> String {
        let programs =
            self.containers().filter(|(_, it)| it.service() == service).map(|(_, it)| &self.programs[&it.id]);
        Vec::from_iter(
            programs.filter(|it| !it.is_drained).map(|it| text(&it.settings["environment"]["RELEASE"])),
        )
        .join(" ")
    }

    /// Lets the containers write to their mounts.
    pub(super) fn write_data(&mut self) -> Data {
        read_and_write(&mut self.world, "shop");
        self.mounts().collect()
    }

    /// A path at which a container had data, and at which none of those that run now has the same.
    pub(super) fn lost_data(&self, before: &Data) -> Option<String> {
        let now = BTreeSet::from_iter(self.mounts());
        let paths = BTreeSet::from_iter(now.iter().map(|it| &it.0));
        let kept = BTreeSet::from_iter(now.intersection(before).map(|it| &it.0));
        // Compose gives several containers new anonymous volumes, and the deployer keeps no libraries either.
        before
            .iter()
            .map(|it| &it.0)
            .find(|path| *path != "/libs" && paths.contains(path) && !kept.contains(path))
            .cloned()
    }

    fn mounts(&self) -> impl Iterator<Item = (String, usize, String)> {
        self.containers().flat_map(|(host, it)| {
            it.written_mounts().map(move |mount| {
                (mount.destination.clone(), host, place_at(it, &mount.destination).unwrap())
            })
        })
    }

    fn containers(&self) -> impl Iterator<Item = (usize, &ComposeContainer)> {
        self.world
            .hosts
            .iter()
            .enumerate()
            .flat_map(|(host, it)| it.containers.iter().map(move |it| (host, it)))
    }

    /// Returns the answer of an operation that has begun at `since`, unless it takes longer.
    fn perform(
        &mut self,
        run: &mut Run<'_>,
        operation: &Operation,
        since: Duration,
    ) -> Result<Option<Answer>, String> {
        let services = &run.plan.services;
        match operation {
            Operation::Cluster(ClusterAction::CreateNetworks) => {
                run.plan.networks.iter().try_for_each(|network| self.agents.create_network(network))?;
            }
            Operation::Host(host, HostAction::Record(footprint)) => {
                self.world.record("shop", *host, footprint);
            }
            Operation::Host(host, HostAction::RemoveOrphans(gone)) => self.remove(*host, gone),
            Operation::Service(_, ServiceAction::AskPorts(models)) => {
                let mut ports = models.iter().map(|(host, it)| self.look(&run.holds, *host, &it.id).1.tcp);
                return Ok(Some(Answer::Ports(ports.find(|it| !it.is_empty()).unwrap_or_default())));
            }
            Operation::Service(service, ServiceAction::OpenClusterService(awaited)) => {
                self.agents.ensure(&services[*service], awaited.as_ref())?;
            }
            Operation::Service(service, ServiceAction::SettleClusterService(host)) => {
                let all = self.world.hosts[*host].containers_of("shop", &services[*service].service.name);
                let listened = all.iter().flat_map(|it| self.look(&run.holds, *host, &it.id).1.tcp).collect();
                let awaited = Awaited::after(
                    &listened,
                    &[].into(),
                    &all.iter().flat_map(ComposeContainer::exposed).collect(),
                );
                self.agents.ensure(&services[*service], Some(&awaited))?;
            }
            Operation::Containers { service, host, action } => {
                return self.on_containers(run, &services[*service], *host, action, since);
            }
            Operation::Watch(_, all) => return Ok(self.watch(run, all)),
            _ => {}
        }
        Ok(Some(Answer::Done))
    }

    fn on_containers(
        &mut self,
        run: &mut Run<'_>,
        plan: &ServicePlan<'_>,
        host: usize,
        action: &ContainerAction,
        since: Duration,
    ) -> Result<Option<Answer>, String> {
        let name = &plan.service.name;
        if since == self.now && self.is_failing(action) {
            return match action {
                ContainerAction::Create { creation, .. } => {
                    // Compose stops the old containers before it finds that Docker cannot start the new ones.
                    if matches!(creation, Creation::Recreate(_)) {
                        self.remove(host, &self.world.hosts[host].containers_of("shop", name));
                    }
                    Err(format!("Docker cannot start {name}"))
                }
                _ => Ok(Some(Answer::Progress(Progress::Failed("it has exited".to_owned())))),
            };
        }
        match action {
            ContainerAction::List => {}
            ContainerAction::Create { creation, .. } => {
                if plan
                    .service
                    .joins
                    .iter()
                    .any(|it| self.world.hosts[host].containers_of("shop", it).is_empty())
                {
                    return Err(format!("{name} has no container to join"));
                }
                let file = self.render(run, plan, host);
                self.revisions.insert((host, plan.revision.clone()), file.clone());
                self.create(
                    host,
                    name,
                    &with_volumes(&file, &plan.hosts[&host].anonymous).unwrap(),
                    *creation,
                )?;
            }
            ContainerAction::Restore { former, count, awaited } => {
                self.agents.ensure(plan, Some(awaited))?;
                let file =
                    self.revisions.get(&(host, former.revision().to_owned())).ok_or("its file is gone")?;
                let mut file = with_volumes(file, &former.anonymous_volumes()).unwrap();
                for old in run.cluster.hosts[host]
                    .containers()
                    .iter()
                    .filter(|it| former.joined().any(|id| id == it.id))
                {
                    if let [new] = &self.world.hosts[host].containers_of("shop", old.service())[..] {
                        file =
                            file.replace(&format!("container:{}", old.id), &format!("container:{}", new.id));
                    }
                }
                self.create(host, name, &file, Creation::Recreate(*count))?;
            }
            ContainerAction::Await(container, criteria) => {
                if since == self.now {
                    run.waits.insert(container.id.clone(), (Wait::new(criteria.clone()), since));
                }
                return self.await_start(run, plan, host, &container.id).map(|it| it.map(Answer::Progress));
            }
            ContainerAction::AskConnections(_) => return Ok(Some(Answer::Connected(false))),
            ContainerAction::AskWrites { new, .. } => {
                let settings = &self.programs[&new.id].settings;
                return Ok(Some(Answer::Written(!settings["environment"]["MIGRATE"].is_null())));
            }
            ContainerAction::Drain(all) => {
                all.iter().for_each(|it| self.programs.get_mut(&it.id).unwrap().is_drained = true);
                return Ok((self.now >= since + DRAIN_TIME).then_some(Answer::Done));
            }
            other => {
                self.change(run, (host, name.clone()), other)?;
                return Ok(Some(Answer::Done));
            }
        }
        Ok(Some(Answer::Containers(self.world.hosts[host].containers_of("shop", name))))
    }

    /// Counts the steps down to the one that fails. The containers that a release does not change go on serving.
    fn is_failing(&mut self, action: &ContainerAction) -> bool {
        let counts = match action {
            ContainerAction::Await(container, _) => self.programs[&container.id].started >= self.begun,
            other => matches!(other, ContainerAction::Create { .. }),
        };
        let Some(left) = self.failing_step.filter(|_| counts) else { return false };
        self.failing_step = left.checked_sub(1);
        left == 0
    }

    fn change(
        &mut self,
        run: &mut Run<'_>,
        site: (usize, String),
        action: &ContainerAction,
    ) -> Result<(), String> {
        match action {
            ContainerAction::Admit(container) => {
                self.programs.get_mut(&container.id).unwrap().is_drained = false;
                self.agents.admit(container)?;
            }
            ContainerAction::Hold(all) if all.iter().any(|it| !self.programs[&it.id].networks.is_empty()) => {
                run.holds.insert(site, self.now);
            }
            ContainerAction::Release => {
                let pause = run.holds.remove(&site).map(|since| self.now.saturating_sub(since));
                run.report.longest_hold = run.report.longest_hold.max(pause.unwrap_or_default());
            }
            ContainerAction::Remove(gone) => self.remove(site.0, gone),
            _ => {}
        }
        Ok(())
    }

    fn await_start(
        &mut self,
        run: &mut Run<'_>,
        plan: &ServicePlan<'_>,
        host: usize,
        id: &str,
    ) -> Result<Option<Progress>, String> {
        let (container, sockets, age) = self.look(&run.holds, host, id);
        let endpoints = self.agents.check(&container, &sockets, age);
        let seen = Observation { container: &container, age, endpoints: &endpoints, sockets: &sockets };
        let (wait, since) = run.waits.get_mut(id).unwrap();
        let waited = self.now.saturating_sub(*since);
        if let Some(awaited) = wait.correct(&seen, waited).filter(|_| plan.has_changes()) {
            self.agents.ensure(plan, Some(&awaited))?;
        }
        let progress = wait.judge(&seen, waited);
        if let Progress::Failed(why) | Progress::TimedOut(why) = &progress {
            run.report.faults.push(format!("{}: {why}", container.service()));
        }
        Ok(Some(progress).filter(|it| !matches!(it, Progress::Waiting(_))))
    }

    fn watch(&mut self, run: &mut Run<'_>, all: &[Watched]) -> Option<Answer> {
        let (mut relapsed, mut is_done) = (Vec::new(), true);
        for watched in all {
            let (container, sockets, age) = self.look(&run.holds, watched.host, &watched.container.id);
            let endpoints = self.agents.check(&container, &sockets, age);
            let seen = Observation {
                container: &container,
                age: Duration::MAX,
                endpoints: &endpoints,
                sockets: &sockets,
            };
            let (wait, since) = run.waits.get_mut(&container.id).unwrap();
            match wait.watch(&seen, self.now.saturating_sub(*since), watched.period, watched.is_strict) {
                Progress::Waiting(_) => is_done = false,
                Progress::Serves | Progress::Completed => {}
                progress => {
                    run.report.faults.push(format!("{}: {progress:?}", container.service()));
                    relapsed.push((watched.clone(), progress));
                }
            }
        }
        if relapsed.is_empty() { is_done.then_some(Answer::Done) } else { Some(Answer::Relapsed(relapsed)) }
    }

    /// Returns a container as it is now, the sockets that its agent sees, and its age.
    fn look(
        &self,
        holds: &BTreeMap<(usize, String), Duration>,
        host: usize,
        id: &str,
    ) -> (ComposeContainer, EndpointSockets, Duration) {
        let neighbours = &self.world.hosts[host].containers;
        let mut container = neighbours.iter().find(|it| it.id == id).unwrap().clone();
        let program = &self.programs[id];
        let (restarts, age) = program.run(self.now);
        container.restart_count = restarts;
        let mut sockets = EndpointSockets::default();
        let sharing = neighbours.iter().filter(|it| it.id == id || it.joined().any(|other| other == id));
        sockets.tcp.extend(
            sharing
                .filter(|_| !program.networks.is_empty())
                .flat_map(|it| self.programs[&it.id].ports(self.now)),
        );
        let peers = text(&program.settings["environment"]["PEERS"]);
        let answers = |(host, peer): (usize, &ComposeContainer)| {
            peers.split(' ').any(|name| name == peer.service())
                && !holds.contains_key(&(host, peer.service().to_owned()))
                && !self.programs[&peer.id].ports(self.now).is_empty()
        };
        if !program.settings["healthcheck"].is_null() {
            let is_healthy = age >= START_TIME && (peers.is_empty() || self.containers().any(answers));
            container.state.health = json!({"Status": if is_healthy { "healthy" } else { "starting" }});
        }
        (container, sockets, age)
    }

    fn render(&self, run: &Run<'_>, plan: &ServicePlan<'_>, host: usize) -> String {
        let survey = run.cluster.hosts[host].survey().unwrap();
        let id_of = |name: &String| {
            Some((name.clone(), self.world.hosts[host].containers_of("shop", name).pop()?.id))
        };
        let input = RenderInput {
            folder: &survey.folder,
            image: &survey.images[&plan.service.image].fingerprint(),
            copies: &run.cluster.copies,
            joined: &plan.service.joins.iter().filter_map(id_of).collect(),
            held_on: None,
        };
        render(run.project, plan, &input)
    }

    /// Does what `docker compose up` does with the file of one service.
    fn create(&mut self, host: usize, service: &str, file: &str, creation: Creation) -> Result<(), String> {
        let (count, former) = match creation {
            Creation::Add(count) => (count, Vec::new()),
            Creation::Recreate(count) => (count, self.world.hosts[host].containers_of("shop", service)),
        };
        self.remove(host, &former);
        let document: Value = serde_json::from_str(file).unwrap();
        let settings = &document["services"][service];
        let networks = Vec::from_iter(entries(&document["networks"]).map(|(_, it)| text(&it["name"])));
        let mut labels: Labels = serde_json::from_value(settings["labels"].clone()).unwrap();
        let of_compose =
            [(PROJECT_LABEL, "shop"), (SERVICE_LABEL, service), ("com.docker.compose.oneoff", "False")];
        labels.extend(of_compose.map(|(key, value)| (key.to_owned(), value.to_owned())));
        for _ in 0..count {
            let mut container = self.world.create("shop", host, file, &former);
            let others = &self.world.hosts[host].containers;
            let is_taken = |other: &ComposeContainer| {
                settings["container_name"] == other.name()
                    || other
                        .fixed_host_ports()
                        .any(|port| container.fixed_host_ports().any(|own| own == port))
            };
            let is_foreign = |at: IpAddr| !at.is_loopback() && at != node(host as u8 + 1).addr;
            if others.iter().any(is_taken)
                || container.host_ports().any(|(at, ..)| at.parse().is_ok_and(is_foreign))
                || !container.joined().all(|id| others.iter().any(|it| it.id == id))
            {
                return Err(format!("Docker cannot start {service}"));
            }
            self.agents.attach(host, &container, &labels, &networks)?;
            let networks = networks.iter().map(ToString::to_string).collect();
            self.programs.insert(
                container.id.clone(),
                Program { settings: settings.clone(), networks, started: self.now, is_drained: false },
            );
            "running".clone_into(&mut container.state.status);
            self.world.hosts[host].containers.push(container);
        }
        Ok(())
    }

    fn remove(&mut self, host: usize, gone: &[ComposeContainer]) {
        gone.iter().for_each(|container| self.agents.detach(&container.id));
        self.world.hosts[host].remove(gone);
    }
}

impl Program {
    /// How often it has restarted, and how long ago it has started last.
    fn run(&self, now: Duration) -> (u32, Duration) {
        let time = now.saturating_sub(self.started).as_secs();
        let life = text(&self.settings["environment"]["CRASH"]).parse().unwrap_or(u64::MAX);
        ((time / life) as u32, Duration::from_secs(time % life))
    }

    fn ports(&self, now: Duration) -> Vec<u16> {
        let ports = self.settings["environment"]["LISTEN"].as_str().unwrap_or("80").split(' ');
        ports.filter_map(|port| port.parse().ok()).filter(|_| self.run(now).1 >= START_TIME).collect()
    }
}
