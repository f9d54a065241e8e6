//! Compares a project with what the hosts have, and decides the changes. The same input gives the same plan, and a project that
//! runs as its file says gives one without changes.
//!
//! | module | decides |
//! |---|---|
//! | `cluster` | the networks to create, and whether the ports are free |
//! | `claims` | which services must give up a port of a host, a container's name or an address, and which names others have too |
//! | `policies` | which policies change before the containers, and which after them |
//! | `groups` | which services must stay together |
//! | `placement` | how many containers of a service each host has |
//! | `presence` | what one host has of a volume or directory |
//! | `home` | which host has the data of a group |
//! | `risks` | whether a service may start although its data may be elsewhere |
//! | `record` | what the project's record gets, and which data has gone with a removed node |
//! | `blockers` | what one refusal says of all that is in the way |
//! | `anonymous` | which anonymous volumes a new container gets |
//! | `writers` | whether a service may start beside the other containers that write to its data |
//! | `edits` | whether the user's edits reach files that containers can write to |
//! | `images` | which image a name stands for, and where a host gets it |
//! | `changes` | what happens to the containers of a service on a host |
//! | `respread` | which of the containers that are replaced go to another host |
//! | `spares` | which hosts have a spare of a service |
//! | `volumes` | whether a volume that exists is the one which the file describes |

mod anonymous;
mod blockers;
mod changes;
mod claims;
mod cluster;
mod edits;
mod groups;
mod home;
mod images;
mod placement;
mod policies;
mod presence;
mod record;
mod respread;
mod restrictions;
mod risks;
mod spares;
mod volumes;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use overlay_api::NetworkCreate;
use overlay_api::model::{Endpoint, Name, Policy, Publish};
use overlay_api::text::list;
use overlay_core::cluster::awaited::by_cause;
use overlay_core::cluster::model::{Network, Service};
use overlay_core::projects::ImageDigests;
use overlay_core::spares::all_needs;

pub use self::changes::{Change, DataFolder, HostPlan};
pub use self::edits::{Copied, FileSums, FolderEdit, PLACEHOLDERS, Seed, path_in};
pub use self::images::{Holder, ImageSource};
pub use self::policies::PolicyPlan;
pub use self::spares::SparePlan;
pub use self::volumes::VolumeDriver;
use super::outline::Declarations;
use super::project::{Pace, Scale, Store};
use super::{
    Access, ComposeError, ComposeService, Footprint, Image, Project, SurveyedHost, render, revision,
};

/// The state of the cluster and of the user's machine, from which a plan is made.
#[derive(Debug, Clone, Default)]
pub struct ClusterSurvey {
    /// All nodes. A plan names a host by its place here. The first one gets what can run anywhere.
    pub hosts: Vec<SurveyedHost>,
    /// Whether the cluster is known to encrypt.
    pub is_encrypted: bool,
    /// Whether its level is known to be too low for IPv6 clients of networks without IPv6.
    pub lacks_nat64: bool,
    /// All networks.
    pub networks: Vec<Network>,
    /// All services, with the ports that are open.
    pub services: Vec<Service>,
    /// All endpoints.
    pub endpoints: Vec<Endpoint>,
    /// All policies.
    pub policies: Vec<Policy>,
    /// The project's images on the user's machine, by their names.
    pub images: BTreeMap<String, Image>,
    /// The images that the managers know, and those that this command has brought to hosts.
    pub digests: ImageDigests,
    /// The fingerprint of each of [`ComposeService::copies`].
    pub copies: BTreeMap<PathBuf, String>,
    /// What the user has at each of [`Project::data_folders`]. A path that is not here gets no edits.
    pub seeds: BTreeMap<PathBuf, Seed>,
    /// The secret from which the ids of new revisions come.
    pub seed: String,
}

/// The options of `up`.
#[derive(Debug, Clone, Default)]
pub struct UpOptions {
    /// The services to deploy.
    pub services: BTreeSet<String>,
    /// The services that the file no longer has, and whose containers go.
    pub removed: BTreeSet<String>,
    /// Whether containers that are up to date are replaced too.
    pub force_recreate: bool,
    /// The services whose containers differ from a release in what their labels do not show.
    pub recreated: BTreeSet<String>,
    /// The services that may start although their data may be elsewhere.
    pub start_empty: BTreeSet<String>,
    /// The services that get new anonymous volumes.
    pub renew_volumes: BTreeSet<String>,
    /// Whether the plan is for the container of `run`, which the user starts beside all others.
    pub is_one_off: bool,
    /// Whether the plan is for an earlier release, whose file the user cannot correct.
    pub is_rollback: bool,
    /// The images that a dry run has not built or pulled, although it would have.
    pub unknown_images: BTreeSet<String>,
}

/// The changes that make a project run as its file says.
#[derive(Debug, Clone)]
pub struct ProjectPlan<'a> {
    /// The networks to create.
    pub networks: Vec<NetworkCreate>,
    /// The changes of its policies.
    pub policies: PolicyPlan,
    /// The services, each after those that it depends on.
    pub services: Vec<ServicePlan<'a>>,
    /// The hosts that must be asked before the plan holds.
    pub unasked: BTreeSet<usize>,
    /// What the user should know about the whole.
    pub notes: Vec<String>,
    /// Whether the notes name edits that do not arrive.
    pub withholds_edits: bool,
    /// As [`UpOptions::is_rollback`].
    pub(super) is_rollback: bool,
    pub(super) folders: Vec<edits::FolderState>,
    volumes: Declarations,
}

/// The changes of one service.
#[derive(Debug, Clone)]
pub struct ServicePlan<'a> {
    /// The service.
    pub service: &'a ComposeService,
    /// The digest of the service's settings and files, and its id.
    pub revision: String,
    /// The hosts that have containers of it, or get some.
    pub hosts: BTreeMap<usize, HostPlan<'a>>,
    /// The hosts that have a spare of it, or get one.
    pub spares: BTreeMap<usize, SparePlan>,
    /// Why it gets fewer spares than the file asks for.
    pub spare_note: Option<String>,
    /// What forbids a new container beside an old one.
    pub stops_first: Option<String>,
    /// The cluster's service of which its containers are backends.
    pub cluster_service: Option<ClusterService>,
    /// The ports that no node has open for it so far.
    pub new_ports: Vec<Publish>,
    /// The services whose old containers must be gone before it can have their ports, their name or their address.
    pub takes_ports_of: BTreeSet<&'a str>,
    /// The services whose old containers must be gone before it can write to their data.
    pub takes_data_of: BTreeSet<&'a str>,
    /// Whether another service waits for its end.
    pub is_job: bool,
    /// Whether its containers are replaced by ones with new anonymous volumes.
    pub renews_volumes: bool,
    /// How many containers are replaced at once.
    pub parallelism: usize,
    /// The pause between two batches of replacements.
    pub delay: Duration,
    /// How long a new container must serve before the update goes on, if the file says so.
    pub monitor: Option<Duration>,
    /// The names of the cluster's networks that it is in.
    pub networks: Vec<Name>,
    /// What the user should know about it.
    pub notes: Vec<String>,
    /// The note that names other data than that which it runs on.
    pub unused_data: Option<String>,
    /// The names of the stores that each host lacks so far.
    lacking: BTreeMap<usize, BTreeSet<String>>,
    /// The names of its stores with data, unless it has no data.
    data: Option<BTreeSet<String>>,
    /// The keys of its networks that are not the cluster's.
    pub(super) local_networks: Vec<String>,
    pub(super) has_data_per_host: bool,
}

/// The cluster's service for a service of the file. Its name is [`ComposeService::cluster_service`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterService {
    /// The ports that it opens on all hosts.
    pub publish: Vec<Publish>,
    /// Whether it [stands in](overlay_core::services::stand_in) for the containers.
    pub has_aliases: bool,
    /// Whether it has containers of the service in none of the networks that the new ones are in.
    pub changes_networks: bool,
}

/// The inputs of a plan.
#[derive(Clone, Copy)]
struct Planner<'a> {
    project: &'a Project,
    cluster: &'a ClusterSurvey,
    options: &'a UpOptions,
}

/// Plans `up`.
///
/// # Errors
/// The project cannot run in this cluster as it is, or a service might start without its data.
pub fn plan<'a>(
    project: &'a Project,
    cluster: &'a ClusterSurvey,
    options: &'a UpOptions,
) -> Result<ProjectPlan<'a>, ComposeError> {
    let planner = Planner { project, cluster, options };
    planner.attempt().map_err(|blockers| planner.refusal(blockers))
}

/// The services that stay together with this one, and itself.
pub(super) fn group_of<'a>(
    project: &'a Project,
    cluster: &'a ClusterSurvey,
    options: &'a UpOptions,
    service: &str,
) -> Result<Vec<&'a ComposeService>, ComposeError> {
    project.service(service)?;
    let mut groups = Planner { project, cluster, options }.groups()?.into_iter();
    Ok(groups.find(|group| group.iter().any(|it| it.name == service)).unwrap_or_default())
}

impl<'a> Planner<'a> {
    /// Returns the plan, or the errors of all services that prevent it.
    fn attempt(self) -> Result<ProjectPlan<'a>, Vec<ComposeError>> {
        let Self { project, cluster, options } = self;
        let mut blockers = Vec::new();
        let mut notes = Vec::from_iter(project.notes(&options.services));
        self.selected().try_for_each(|service| self.check_restrictions(service))?;
        let networks = self.networks_to_create(&mut notes)?;
        let policies = self.policies(&mut notes)?;
        let mut placements = BTreeMap::new();
        for group in
            self.groups()?.iter().filter(|group| group.iter().any(|it| options.services.contains(&it.name)))
        {
            match self.place(group) {
                Ok(placed) => placements.extend(placed),
                Err(error) => blockers.push(error),
            }
        }
        let mut services = Vec::new();
        let mut unasked = BTreeSet::new();
        for service in self.in_order()? {
            let Some(placement) = placements.remove(service.name.as_str()) else { continue };
            let planned = match self.service(service, placement, &services) {
                Ok(planned) => planned,
                Err(error) => {
                    blockers.push(error);
                    continue;
                }
            };
            let hosts =
                (0..cluster.hosts.len()).filter(|host| planned.runs_on(*host) || planned.has_spare_on(*host));
            unasked.extend(hosts.filter(|host| matches!(cluster.hosts[*host].access, Access::Unasked)));
            blockers.extend(self.check_snaps(&planned).err());
            services.push(planned);
        }
        unasked.extend(self.check_data(&mut services, &mut blockers));
        if !blockers.is_empty() {
            return Err(blockers);
        }
        self.check_writers(&mut services)?;
        notes.extend(self.detached_data());
        let withheld = self.withheld_edits(&services)?;
        let withholds_edits = !withheld.is_empty();
        notes.extend(withheld);
        let folders = self.folder_states(&services);
        let absent = self.hosts().filter_map(|(_, host)| match &host.access {
            Access::Absent { cause, .. } => Some((host.name(), cause.as_str())),
            _ => None,
        });
        notes.extend(by_cause(absent).iter().map(|(hosts, cause)| format!("{hosts} is left out: {cause}")));
        let volumes = Declarations::read(&project.document["volumes"]);
        let is_rollback = options.is_rollback;
        Ok(ProjectPlan {
            networks,
            policies,
            services,
            unasked,
            notes,
            withholds_edits,
            is_rollback,
            folders,
            volumes,
        })
    }

    fn hosts(self) -> impl Iterator<Item = (usize, &'a SurveyedHost)> + Clone {
        self.cluster.hosts.iter().enumerate()
    }

    /// Refuses a service with files of the project on a host whose Docker cannot mount them.
    fn check_snaps(self, plan: &ServicePlan<'_>) -> Result<(), ComposeError> {
        let service = plan.service;
        let snaps = self.hosts().filter(|(index, host)| {
            (plan.runs_on(*index) || plan.has_spare_on(*index))
                && host.survey().is_some_and(|it| it.engine.is_snap() && it.folder.starts_with("/var/lib"))
        });
        let names = Vec::from_iter(snaps.map(|(_, host)| host.name()));
        if names.is_empty() || service.copies().count() + service.written_paths().count() == 0 {
            return Ok(());
        }
        Err(service.error("",
            format!("Docker is a snap on {}, and cannot mount the project's files", names.join(", ")),
            "put the files into the image, or place the service on hosts with the distribution's or Docker's own packages",
        ))
    }

    fn selected(self) -> impl Iterator<Item = &'a ComposeService> {
        self.project.services.values().filter(|service| self.options.services.contains(&service.name))
    }

    /// Joins the names of hosts.
    fn names(self, hosts: impl IntoIterator<Item = usize>) -> String {
        list(&Vec::from_iter(hosts.into_iter().map(|host| self.cluster.hosts[host].name())), 5)
    }

    fn in_order(self) -> Result<Vec<&'a ComposeService>, ComposeError> {
        let mut open: Vec<_> = self.selected().collect();
        let mut ordered: Vec<&ComposeService> = Vec::new();
        while let Some(first) = open.first() {
            let is_free =
                |it: &&ComposeService| open.iter().all(|other| !it.dependencies.contains_key(&other.name));
            let circle = || first.error("depends_on", "it leads in a circle", "remove a dependency");
            let takes_over = |it: &&ComposeService| {
                let is_in_the_way = |other| {
                    self.wants_port_of(it, other)
                        || self.wants_claim_of(it, other)
                        || self.wants_data_of(it, other)
                };
                open.iter().copied().any(is_in_the_way)
            };
            // A service takes those in its network namespace down with it, so what they depend on comes before it.
            let is_joined = |it: &&ComposeService| open.iter().any(|other| other.is_in_network_of(&it.name));
            let candidates = open.iter().enumerate().filter(|(_, it)| is_free(it) && !takes_over(it));
            let best = candidates.min_by_key(|(_, it)| is_joined(it)).map(|(place, _)| place);
            let next = best.or_else(|| open.iter().position(is_free)).ok_or_else(circle)?;
            ordered.push(open.remove(next));
        }
        Ok(ordered)
    }

    fn service(
        self,
        service: &'a ComposeService,
        placement: placement::Placement,
        earlier: &[ServicePlan<'a>],
    ) -> Result<ServicePlan<'a>, ComposeError> {
        let (networks, local_networks) = self.networks_of(service);
        let anonymous = self.anonymous_volume(service);
        let stops_first = self.identity(service, anonymous).or_else(|| self.forbids_two(service));
        // A volume that only the old containers have says nothing about the new ones.
        let has_aliases =
            self.identity(service, self.new_anonymous_volume(service)).is_none() && !service.deploy.is_dnsrr;
        let publish = service.ports.everywhere.clone();
        let is_backend =
            has_aliases || !publish.is_empty() || service.setting("labels").get("overlay.service").is_some();
        let is_job = self
            .project
            .services
            .values()
            .any(|it| it.dependencies.get(&service.name).is_some_and(|on| on.is_completed));
        let has_data = !service.data.is_empty() || anonymous.is_some();
        let digest = render::digest(self.project, service, &local_networks, &self.cluster.copies);
        let mut plan = ServicePlan {
            service,
            revision: revision::choose(&self.project.name, &service.name, &digest, self.cluster),
            hosts: BTreeMap::new(),
            spares: BTreeMap::new(),
            spare_note: None,
            stops_first: stops_first.or(is_job.then(|| "it is a job".to_owned())),
            cluster_service: (is_backend && !networks.is_empty() && (!is_job || !publish.is_empty()))
                .then_some(ClusterService { publish, has_aliases, changes_networks: false }),
            new_ports: Vec::new(),
            takes_ports_of: BTreeSet::new(),
            takes_data_of: BTreeSet::new(),
            is_job,
            renews_volumes: anonymous.is_some() && self.options.renew_volumes.contains(&service.name),
            parallelism: self.pace(service).parallelism,
            delay: self.pace(service).delay,
            monitor: self.pace(service).monitor,
            networks,
            notes: [service.notes.clone(), placement.notes].concat(),
            unused_data: None,
            lacking: BTreeMap::new(),
            data: has_data.then(|| service.data.iter().map(|store| self.project.describe(store)).collect()),
            local_networks,
            has_data_per_host: has_data
                && (service.deploy.is_spread()
                    || service.deploy.scale != Scale::Replicas(1) && !self.is_tied(service)),
        };
        for (index, host) in self.hosts() {
            let count = placement.counts.get(&index).copied().unwrap_or_default();
            if count > 0 || host.containers_of(&service.name).next().is_some() {
                let on_host = self.on_host(&mut plan, index, count, earlier)?;
                plan.hosts.insert(index, on_host);
            }
        }
        self.respread(&mut plan, placement.open, earlier)?;
        self.check_volumes(&mut plan)?;
        self.add_ports(&mut plan, earlier)?;
        self.take_claims(&mut plan, earlier)?;
        self.change_networks(&mut plan);
        self.add_spares(&mut plan);
        Ok(plan)
    }

    const fn pace(self, service: &ComposeService) -> Pace {
        if self.options.is_rollback { service.deploy.rollback } else { service.deploy.update }
    }

    /// Why a container of the service is one of a kind, so that no other can stand in for it.
    fn identity(self, service: &ComposeService, anonymous: Option<&str>) -> Option<String> {
        let written =
            service.stores.iter().find(|(_, writes)| **writes).map(|(store, _)| self.project.describe(store));
        let joiner = self.project.services.values().find(|other| other.joins.contains(&service.name));
        (written.map(|store| format!("it writes to {store}")))
            .or(anonymous.map(|path| format!("it has a volume at {path}")))
            .or(service.settings.get("container_name").map(|_| "it has a container_name".to_owned()))
            .or(service.fixed_address().map(|address| format!("it has the address {address}")))
            .or(service.joins.first().map(|other| format!("it is joined to {other}")))
            .or(joiner.map(|other| format!("{} is joined to it", other.name)))
    }

    /// What else forbids two containers of the service on one host.
    fn forbids_two(self, service: &ComposeService) -> Option<String> {
        let held = || service.ports.everywhere.iter().find_map(|ports| self.held_on_host(service, ports));
        let port = service.ports.fixed_on_host().or_else(held);
        (port.map(|port| format!("it has port {port} of its host")))
            .or((service.setting("network_mode") == "host").then(|| "it has its host's network".to_owned()))
            .or(self.pace(service).stops_first.then(|| "the file says stop-first".to_owned()))
    }
}

impl ProjectPlan<'_> {
    /// Whether any network, policy or container changes.
    pub fn has_changes(&self) -> bool {
        !self.networks.is_empty()
            || self.policies.has_changes()
            || self.services.iter().any(ServicePlan::has_changes)
            || self.services.iter().flat_map(|it| it.spares.values()).any(SparePlan::has_changes)
    }

    /// The services that one cannot do without, directly or through others.
    pub(super) fn needed_by<'s>(&'s self, service: &'s ComposeService) -> BTreeSet<&'s str> {
        all_needs(&service.name, |name| {
            let planned = self.services.iter().filter(move |it| it.service.name == name);
            let dependencies = planned.flat_map(|it| &it.service.dependencies);
            dependencies.filter(|(_, on)| on.is_required).map(|(other, _)| other.as_str())
        })
    }

    /// Adds what the project is about to have on a host. A volume that the file no longer owns is no longer recorded as its own.
    pub fn record_start(&self, host: usize, footprint: &mut Footprint) {
        self.services.iter().for_each(|service| service.record_start(host, footprint));
        footprint.volumes.retain(|name| self.volumes.owns(name));
        footprint.pending.retain(|name| footprint.data.values().any(|stores| stores.contains(name)));
    }
}

impl ServicePlan<'_> {
    /// Whether any container changes.
    pub fn has_changes(&self) -> bool {
        self.hosts.values().any(|host| !host.changes.is_empty())
    }

    /// The services whose old containers must be gone before it starts.
    pub(super) fn predecessors(&self) -> impl Iterator<Item = &str> {
        self.takes_ports_of.union(&self.takes_data_of).copied()
    }

    /// The ports that are open only on the hosts of its containers.
    pub fn own_host_ports(&self) -> Vec<String> {
        self.service.ports.own_host_texts()
    }

    /// How many of the file's replicas get no host that answers.
    pub fn unplaced(&self) -> usize {
        match self.service.deploy.scale {
            Scale::Replicas(count) => count.saturating_sub(self.hosts.values().map(|it| it.count).sum()),
            Scale::Global => 0,
        }
    }

    /// Whether it has containers on a host in the end.
    pub fn runs_on(&self, host: usize) -> bool {
        self.hosts.get(&host).is_some_and(|it| it.count > 0)
    }

    /// Whether it has a spare on a host in the end.
    pub fn has_spare_on(&self, host: usize) -> bool {
        self.spares.get(&host).is_some_and(|it| it.assignment.is_some())
    }

    /// The hosts that need its image and its files, each with the way in which it gets the image.
    pub fn recipients(&self) -> impl Iterator<Item = (usize, &ImageSource)> {
        let starting = self.hosts.iter().filter(|(_, it)| it.starts()).map(|(host, it)| (*host, &it.image));
        starting.chain(self.spares.iter().filter(|(_, it)| it.creates()).map(|(host, it)| (*host, &it.image)))
    }

    /// Adds what the service is about to have on a host.
    fn record_start(&self, host: usize, footprint: &mut Footprint) {
        let name = &self.service.name;
        footprint.spares.extend(self.has_spare_on(host).then(|| name.clone()));
        if !self.runs_on(host) {
            return;
        }
        footprint.services.insert(name.clone());
        footprint.former.remove(name);
        footprint.unmark_service(name);
        footprint.data.extend(self.data.clone().map(|stores| (name.clone(), stores)));
        for store in self.data.iter().flatten() {
            footprint.unmark_store(store);
            footprint.pending.remove(store);
        }
        footprint.pending.extend(self.lacking.get(&host).into_iter().flatten().cloned());
        for store in self.service.stores.keys() {
            if let Store::Volume(name) = store {
                footprint.volumes.insert(name.clone());
            }
        }
    }

    /// Removes what the service has left behind on a host. Its data counts only until it runs elsewhere.
    pub fn record_end(&self, host: usize, footprint: &mut Footprint) {
        let name = &self.service.name;
        let runs_anywhere = self.hosts.values().any(|it| it.count > 0);
        if self.runs_on(host) {
            footprint.pending.retain(|store| !self.data.as_ref().is_some_and(|it| it.contains(store)));
        } else {
            if runs_anywhere {
                footprint.forget_anonymous(name);
            }
            footprint.remove_containers(name);
        }
        if !self.has_spare_on(host) {
            footprint.spares.remove(name);
        }
        if runs_anywhere {
            footprint.former.remove(name);
        }
        if self.data.is_none() || runs_anywhere && !self.runs_on(host) && !self.has_data_per_host {
            footprint.data.remove(name);
        }
    }
}
