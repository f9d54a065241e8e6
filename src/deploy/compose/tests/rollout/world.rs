//! A model of three hosts, which does what operations say, and notices when one of them breaks a promise.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::projects::HostChange;
use overlay_core::spares::SPARE_LABEL;
use serde_json::json;

use super::{Promise, Verdict, ensure};
use crate::compose::tests::image;
use crate::compose::*;

pub(super) const VOLUME: &str = "shop_data";

#[derive(Debug, Clone)]
pub(super) struct World {
    pub(super) hosts: Vec<Machine>,
    /// The nodes, with the labels and footprints that the managers keep.
    pub(super) cluster: ClusterSurvey,
    /// The host on which plain Compose has run the project.
    pub(super) origin: Option<usize>,
    /// The revisions whose hooks have succeeded.
    migrated: BTreeSet<String>,
    made: usize,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Machine {
    pub(super) reach: Reach,
    pub(super) processes: Vec<Process>,
    /// Whether it has the database's volume, and whether that has rows.
    pub(super) volume: Option<bool>,
    /// The services whose new connections wait.
    pub(super) held: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Reach {
    #[default]
    Answers,
    /// Its containers serve, but nobody can log in.
    NoLogin,
    Off,
}

#[derive(Debug, Clone)]
pub(super) struct Process {
    pub(super) container: ComposeContainer,
    pub(super) temper: Temper,
    /// Whether it has got through its start.
    pub(super) is_ready: bool,
    pub(super) is_drained: bool,
    pub(super) is_hook: bool,
}

/// How a container starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Temper {
    Quick,
    /// It migrates data, and outlasts so many waits.
    Slow(u8),
    /// It does nothing, and never listens.
    Stuck,
    Crashes,
    /// It serves, and exits within the time for which it is watched.
    Relapses,
}

/// What the model knows of the run that an operation is of.
pub(super) struct Context<'a> {
    pub(super) cluster: &'a ClusterSurvey,
    pub(super) plan: &'a ProjectPlan<'a>,
    /// How the containers and hooks start that the operation makes.
    pub(super) temper: Temper,
    /// Whether the operation stops halfway.
    pub(super) is_cut: bool,
}

impl Process {
    fn is_writing(&self) -> bool {
        self.container.runs() && !self.is_ready && matches!(self.temper, Temper::Slow(_))
    }

    pub(super) fn serves(&self) -> bool {
        self.container.runs() && self.is_ready && !self.is_drained && !self.is_hook
    }

    fn set(&mut self, status: &str) {
        status.clone_into(&mut self.container.state.status);
    }
}

impl World {
    pub(super) fn new(mut cluster: ClusterSurvey) -> Self {
        for host in &mut cluster.hosts {
            if let Access::Answered(survey) = &mut host.access {
                survey.images.insert("app".to_owned(), image("1", json!({})));
            }
        }
        Self { hosts: vec![Machine::default(); 3], cluster, origin: None, migrated: BTreeSet::new(), made: 0 }
    }

    pub(super) fn survey(&self) -> ClusterSurvey {
        let mut cluster = self.cluster.clone();
        for (host, machine) in cluster.hosts.iter_mut().zip(&self.hosts) {
            match &mut host.access {
                Access::Answered(survey) if machine.reach == Reach::Answers => {
                    survey.containers = machine.containers(|it| !it.is_spare());
                    survey.spares = machine.containers(ComposeContainer::is_spare);
                    survey.volumes.extend(machine.volume.map(|_| VOLUME.to_owned()));
                    survey.empty_volumes.extend((machine.volume == Some(false)).then(|| VOLUME.to_owned()));
                }
                access => {
                    let serves = machine.reach == Reach::NoLogin;
                    *access = Access::Absent {
                        cause: "it does not answer".into(),
                        hint: "look".into(),
                        serves,
                        why: Absence::Down,
                    };
                }
            }
        }
        cluster
    }

    /// The containers of a service, each with its host and whether the cluster takes it for outdated.
    pub(super) fn processes_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = (&'a Process, bool)> {
        self.hosts.iter().zip(&self.cluster.hosts).flat_map(move |(machine, host)| {
            let own =
                machine.processes.iter().filter(move |it| !it.is_hook && it.container.service() == service);
            own.map(|it| (it, is_outdated(host, "shop", &it.container, "amd64")))
        })
    }

    pub(super) fn perform(&mut self, operation: &Operation, context: &Context<'_>) -> Verdict<Answer> {
        let services = &context.plan.services;
        match operation {
            Operation::Host(host, HostAction::Record(footprint)) => {
                self.cluster.hosts[*host].footprint.clone_from(footprint);
            }
            Operation::Host(host, HostAction::Spares(spares)) => {
                for (plan, (_, spare)) in services
                    .iter()
                    .filter_map(|it| Some((it, spares.iter().find(|(name, _)| *name == it.service.name)?)))
                {
                    self.change_spare(plan, *host, spare, context.is_cut);
                }
            }
            Operation::Service(_, ServiceAction::AskPorts(models)) => {
                let listens = |(host, model): &(usize, ComposeContainer)| {
                    self.hosts[*host].processes.iter().any(|it| it.container.id == model.id && it.is_ready)
                };
                return Ok(Answer::Ports(models.iter().any(listens).then_some(80).into_iter().collect()));
            }
            Operation::Service(service, ServiceAction::OpenClusterService(_)) => {
                self.mark(marks_before("shop", context.cluster, &services[*service]));
            }
            Operation::Service(service, ServiceAction::Outdate) => {
                self.mark(marks_after("shop", context.cluster, &services[*service]));
            }
            Operation::Containers { service, host, action } => {
                return self.on_containers(&services[*service], *host, action, context);
            }
            Operation::Watch(_, all) => {
                let relapsed = all.iter().filter(|it| self.has_relapsed(it));
                let relapsed = Vec::from_iter(
                    relapsed.map(|it| (it.clone(), Progress::Failed("it has exited".to_owned()))),
                );
                if !relapsed.is_empty() {
                    return Ok(Answer::Relapsed(relapsed));
                }
            }
            _ => {}
        }
        Ok(Answer::Done)
    }

    fn has_relapsed(&mut self, watched: &Watched) -> bool {
        let Some(process) = self.find(watched.host, &watched.container) else { return true };
        if process.temper == Temper::Relapses && !watched.period.is_zero() {
            process.set("exited");
        }
        !process.container.runs()
    }

    /// The ids of the containers that exit soon after they have begun to serve.
    pub(super) fn doomed(&self) -> BTreeSet<String> {
        let all = self.hosts.iter().flat_map(|host| &host.processes);
        all.filter(|it| it.temper == Temper::Relapses && !it.is_hook)
            .map(|it| it.container.id.clone())
            .collect()
    }

    /// A spare whose creation `is_cut` does not get its name.
    fn change_spare(&mut self, plan: &ServicePlan<'_>, host: usize, spare: &SparePlan, is_cut: bool) {
        self.cluster.hosts[host]
            .change(HostChange::Spare(plan.service.name.clone(), spare.assignment.clone()));
        self.hosts[host].processes.retain(|it| spare.old.iter().all(|old| old.id != it.container.id));
        if spare.creates() {
            let container =
                &mut self.create(host, &plan.service.name, &plan.revision, Temper::Quick, false).container;
            let labels = json!({
                SERVICE_LABEL: plan.service.name, REVISION_LABEL: plan.revision, IMAGE_LABEL: container.image_fingerprint(), SPARE_LABEL: "spare",
            });
            let name = if is_cut { "/shop-1" } else { "/spare" };
            let spare = json!({"Id": container.id, "Name": name, "State": {"Status": "created"}, "Config": {"Labels": labels}});
            *container = serde_json::from_value(spare).unwrap();
        }
    }

    /// Whether a service has exactly one spare, which is of this revision and has its assignment.
    pub(super) fn has_spare(&self, service: &str, revision: &str) -> bool {
        let hosts = self.survey().hosts;
        let has_assignment = |host: &SurveyedHost| host.project("shop").spares.contains_key(service);
        let is_right = |host: &SurveyedHost| match Vec::from_iter(host.spares_of(service))[..] {
            [spare] => has_assignment(host) && spare.is_complete_spare() && spare.revision() == revision,
            ref spares => spares.is_empty() && !has_assignment(host),
        };
        hosts.iter().all(|it| is_right(it) && it.footprint.spares.contains(service) == has_assignment(it))
            && hosts.iter().filter(|it| has_assignment(it)).count() == 1
    }

    fn mark(&mut self, changes: Vec<(usize, HostChange)>) {
        for (host, change) in changes {
            self.cluster.hosts[host].change(change);
        }
    }

    fn on_containers(
        &mut self,
        plan: &ServicePlan<'_>,
        host: usize,
        action: &ContainerAction,
        context: &Context<'_>,
    ) -> Verdict<Answer> {
        let name = plan.service.name.as_str();
        let present = self.hosts[host].containers(|it| it.service() == name);
        match action {
            ContainerAction::List => return Ok(Answer::Containers(present)),
            ContainerAction::Create { creation, starts } => {
                let count = match creation {
                    Creation::Add(count) => count,
                    Creation::Recreate(count) => self.remove(plan, host, &present).map(|()| count)?,
                };
                (0..*count).for_each(|_| _ = self.create(host, name, &plan.revision, context.temper, false));
                if *starts && !context.is_cut {
                    self.start(plan, host)?;
                }
                return self.on_containers(plan, host, &ContainerAction::List, context);
            }
            ContainerAction::Restore { former, count, .. } => {
                self.remove(plan, host, &present)?;
                (0..*count)
                    .for_each(|_| _ = self.create(host, name, former.revision(), Temper::Quick, false));
                if !context.is_cut {
                    self.start(plan, host)?;
                }
                return self.on_containers(plan, host, &ContainerAction::List, context);
            }
            ContainerAction::StartHook { .. } => {
                return Ok(Answer::Containers(vec![self.hook(plan, host, context.temper)]));
            }
            ContainerAction::Await(container, criteria) => return Ok(self.wait(host, container, criteria)),
            ContainerAction::AskConnections(container) => {
                return Ok(self
                    .find(host, container)
                    .map_or(Answer::Unknown, |it| Answer::Connected(it.is_writing())));
            }
            ContainerAction::AskWrites { .. } => return Ok(Answer::Written(false)),
            ContainerAction::Admit(container) => {
                self.find(host, container).into_iter().for_each(|it| it.is_drained = false);
            }
            ContainerAction::Drain(containers) => {
                for container in containers {
                    self.take_clients(plan, host, container)?;
                }
            }
            ContainerAction::Hold(_) => _ = self.hosts[host].held.insert(name.to_owned()),
            ContainerAction::Release => _ = self.hosts[host].held.remove(name),
            ContainerAction::Remove(containers) => self.remove(plan, host, containers)?,
            ContainerAction::ClearHooks => {
                self.hosts[host].processes.retain(|it| !it.is_hook || it.container.runs());
            }
            ContainerAction::Introduce(_) | ContainerAction::PassHold(_) => {}
        }
        Ok(Answer::Done)
    }

    fn find(&mut self, host: usize, container: &ComposeContainer) -> Option<&mut Process> {
        self.hosts[host].processes.iter_mut().find(|it| it.container.id == container.id)
    }

    fn create(
        &mut self,
        host: usize,
        service: &str,
        revision: &str,
        temper: Temper,
        is_hook: bool,
    ) -> &mut Process {
        self.made += 1;
        let fingerprint = self.cluster.hosts[host].survey().map(|it| it.images["app"].fingerprint());
        let labels = json!({SERVICE_LABEL: service, REVISION_LABEL: revision, IMAGE_LABEL: fingerprint});
        let volume = json!({"Type": "volume", "RW": true, "Name": VOLUME, "Destination": "/data"});
        let mounts = Vec::from_iter((service == "db").then_some(volume));
        let machine = &mut self.hosts[host];
        if service == "db" {
            machine.volume.get_or_insert(false);
        }
        let container = json!({"Id": self.made.to_string(), "State": {"Status": "created"}, "Config": {"Labels": labels}, "Mounts": mounts});
        let container = serde_json::from_value(container).unwrap();
        machine.processes.push(Process { container, temper, is_ready: false, is_drained: false, is_hook });
        machine.processes.last_mut().unwrap()
    }

    fn hook(&mut self, plan: &ServicePlan<'_>, host: usize, temper: Temper) -> ComposeContainer {
        let mut hooks = self.hosts[host].processes.iter().filter(|it| it.is_hook && it.container.runs());
        if let Some(hook) = hooks.find(|it| it.container.revision() == plan.revision) {
            return hook.container.clone();
        }
        let temper = if temper == Temper::Stuck { Temper::Crashes } else { temper };
        let hook = self.create(host, &plan.service.name, &plan.revision, temper, true);
        hook.set("running");
        hook.container.clone()
    }

    /// Starts all stopped containers of the service, as Compose does.
    fn start(&mut self, plan: &ServicePlan<'_>, host: usize) -> Verdict<()> {
        let name = plan.service.name.as_str();
        if name == "db" {
            let has_rows = Vec::from_iter(self.hosts.iter().map(|it| it.volume == Some(true)));
            ensure(has_rows[host] || !has_rows.contains(&true), Promise::NoEmptyData)?;
            self.hosts[host].volume = Some(true);
        }
        ensure(name == "web" || self.origin.is_none_or(|origin| origin == host), Promise::Together)?;
        for process in &mut self.hosts[host].processes {
            if !process.is_hook && process.container.service() == name && !process.container.runs() {
                ensure(
                    name != "web" || self.migrated.contains(process.container.revision()),
                    Promise::Settings,
                )?;
                ensure(!process.container.is_spare(), Promise::Spares)?;
                process.set("running");
            }
        }
        Ok(())
    }

    fn wait(&mut self, host: usize, container: &ComposeContainer, criteria: &ReadinessCriteria) -> Answer {
        let Some(process) = self.find(host, container) else { return Answer::Unknown };
        // Without a port to wait for, a container passes for one that never listens.
        let passes = !criteria.must_complete && criteria.awaited.to_string() == "any";
        let progress = match process.temper {
            _ if !process.container.runs() => Progress::Failed("it does not run".to_owned()),
            Temper::Crashes => {
                process.set("exited");
                Progress::Failed("it has ended".to_owned())
            }
            Temper::Slow(waits @ 1..) if !passes => {
                process.temper = Temper::Slow(waits - 1);
                Progress::TimedOut("it is slow".to_owned())
            }
            Temper::Stuck if !passes => Progress::TimedOut("it is stuck".to_owned()),
            _ if process.is_hook => {
                process.set("exited");
                Progress::Completed
            }
            Temper::Relapses => {
                process.is_ready = true;
                Progress::Serves
            }
            _ => {
                (process.temper, process.is_ready) = (Temper::Quick, true);
                Progress::Serves
            }
        };
        if progress == Progress::Completed {
            self.migrated.insert(container.revision().to_owned());
        }
        Answer::Progress(progress)
    }

    /// A container loses its clients, who must have another one, or wait.
    fn take_clients(
        &mut self,
        plan: &ServicePlan<'_>,
        host: usize,
        container: &ComposeContainer,
    ) -> Verdict<()> {
        let Some(process) = self.find(host, container) else { return Ok(()) };
        let has_served = process.serves();
        process.is_drained = true;
        let name = &plan.service.name;
        let is_covered =
            self.hosts[host].held.contains(name) || self.processes_of(name).any(|(it, _)| it.serves());
        ensure(!has_served || is_covered, Promise::NoRefusal)
    }

    /// Only the user's own order, which the plan shows, may end a container that is writing.
    fn remove(
        &mut self,
        plan: &ServicePlan<'_>,
        host: usize,
        containers: &[ComposeContainer],
    ) -> Verdict<()> {
        let ordered = BTreeSet::from_iter(plan.hosts[&host].changes.iter().flat_map(|change| match change {
            Change::Add(_) => Vec::new(),
            Change::Replace(old) | Change::Remove(old) => vec![&old.id],
            Change::Recreate(old) => old.iter().map(|it| &it.id).collect(),
        }));
        for container in containers {
            let is_writing = self.find(host, container).is_some_and(|it| it.is_writing());
            ensure(!is_writing || ordered.contains(&container.id), Promise::NoKill)?;
            self.take_clients(plan, host, container)?;
            self.hosts[host].processes.retain(|it| it.container.id != container.id);
        }
        Ok(())
    }

    /// The revisions that get the clients of each service, when all hosts are on.
    pub(super) fn served(&self, service: &str) -> BTreeMap<String, usize> {
        let serving = Vec::from_iter(self.processes_of(service).filter(|(it, _)| it.serves()));
        let has_current = serving.iter().any(|(_, is_outdated)| !is_outdated);
        let mut revisions = BTreeMap::new();
        for (process, _) in serving.iter().filter(|(_, is_outdated)| !is_outdated || !has_current) {
            *revisions.entry(process.container.revision().to_owned()).or_default() += 1;
        }
        revisions
    }
}

impl Machine {
    fn containers(&self, is_wanted: impl Fn(&ComposeContainer) -> bool) -> Vec<ComposeContainer> {
        let own = self.processes.iter().filter(|it| !it.is_hook).map(|it| &it.container);
        own.filter(|it| is_wanted(it)).cloned().collect()
    }
}
