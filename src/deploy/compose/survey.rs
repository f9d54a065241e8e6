//! What the hosts have, read from the JSON that Docker prints.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use overlay_api::NodeDetail;
use overlay_api::model::{Availability, Labels, Protocol, Publish};
use overlay_core::cluster::migrations::nodes::fields_in_labels;
use overlay_core::cluster::model::Node;
use overlay_core::cluster::shared::SharedMap;
use overlay_core::projects::{HostProjects, ProjectOnHost, ProjectRecord, ProjectTable, Projects};
use overlay_core::services::declared::PUBLISH_LABEL;
use overlay_core::services::families;
use overlay_core::spares::SPARE_LABEL;
use serde::Deserialize;
use serde_json::Value;

use super::json::{items, tcp_ports, unix_millis};
use super::{
    Absence, Copied, Footprint, IMAGE_LABEL, Image, REVISION_LABEL, RecordState, SERVICE_LABEL, VolumeDriver,
};

/// The label in which Compose names the project's directory.
pub const FOLDER_LABEL: &str = "com.docker.compose.project.working_dir";

/// A node of the cluster, and what is known about its host.
#[derive(Debug, Clone)]
pub struct SurveyedHost {
    /// The node, as far as constraints ask for it.
    pub node: Node,
    /// What the managers know of all projects on the host.
    pub projects: HostProjects,
    /// The managers' records of all projects. They are the same for each host.
    pub records: SharedMap<String, ProjectRecord>,
    /// What the cluster remembers of the project on this host.
    pub footprint: Footprint,
    /// The state of the footprint's two copies.
    pub record: RecordState,
    /// Whether the host was asked, and what it has said.
    pub access: Access,
}

/// Whether a host was asked, and what it has said.
#[derive(Debug, Clone)]
pub enum Access {
    /// Nothing suggests that the project has anything there.
    Unasked,
    /// The host has answered.
    Answered(Box<HostSurvey>),
    /// The host does not answer.
    Absent {
        /// The reason, for users.
        cause: String,
        /// What the user can do about it.
        hint: String,
        /// Whether its containers still get clients.
        serves: bool,
        /// The kind of the cause.
        why: Absence,
    },
}

/// A project's containers, volumes, images and files on one host.
#[derive(Debug, Clone, Default)]
pub struct HostSurvey {
    /// Its Docker.
    pub engine: Engine,
    /// The project's containers, without its spares and those of `docker compose run`.
    pub containers: Vec<ComposeContainer>,
    /// Its spares.
    pub spares: Vec<ComposeContainer>,
    /// The containers that have the project's name in their label, but may be another application's.
    pub foreign: Vec<ComposeContainer>,
    /// All containers other than the project's and its spares, if the host has any of the project's data.
    pub others: Vec<ComposeContainer>,
    /// The names of all volumes.
    pub volumes: BTreeSet<String>,
    /// The volumes that are known to have no files.
    pub empty_volumes: BTreeSet<String>,
    /// The drivers of those that the file defines.
    pub volume_drivers: BTreeMap<String, VolumeDriver>,
    /// The names of the networks that only this host has.
    pub networks: BTreeSet<String>,
    /// The addresses that its bridges give to ports without one, by the networks' names. Docker's setting `ip` shows in `bridge`.
    pub port_addresses: BTreeMap<String, String>,
    /// The address that its `daemon.json` gives to the ports of new bridges.
    pub default_port_address: Option<String>,
    /// The project's images by their names.
    pub images: BTreeMap<String, Image>,
    /// Whether those images have files at the [paths in question](SurveyedHost::idle_volume_paths), by name and path.
    pub has_image_files: BTreeMap<(String, String), bool>,
    /// The directory for the project's files.
    pub folder: PathBuf,
    /// Those of [`Project::paths_to_check`](super::Project::paths_to_check) that exist.
    pub paths: BTreeSet<PathBuf>,
    /// The paths that are known to have no files.
    pub empty_paths: BTreeSet<PathBuf>,
    /// The paths that may exist, but lie in a directory that root cannot enter, as on a file server.
    pub hidden_paths: BTreeSet<PathBuf>,
    /// Where those paths lead without symbolic links, and the mounts in the directories of all projects.
    pub real_paths: BTreeMap<PathBuf, PathBuf>,
    /// The paths that are dangling links.
    pub broken_links: BTreeSet<PathBuf>,
    /// The directories in which plain Compose has run the project, or may have.
    pub former_folders: BTreeSet<PathBuf>,
    /// Whether the host is the user's machine.
    pub is_local: bool,
    /// What it has of each of [`ClusterSurvey::seeds`](super::ClusterSurvey::seeds).
    pub copied: BTreeMap<PathBuf, Copied>,
    /// The ids of the containers that have started before one of their files was edited.
    pub stale: BTreeSet<String>,
}

/// What a host has at a path, or in a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// It has files, or cannot be read.
    Content,
    Empty,
    Missing,
    /// This user cannot tell whether it exists.
    Hidden,
}

impl HostSurvey {
    pub(super) fn presence(&self, path: &Path) -> Presence {
        if self.hidden_paths.contains(path) {
            Presence::Hidden
        } else if self.empty_paths.contains(path) {
            Presence::Empty
        } else if self.paths.contains(path) {
            Presence::Content
        } else {
            Presence::Missing
        }
    }

    /// Tells the project's containers from the others with its label. Compose names a project after its directory, so two
    /// applications can have one name. A container is the project's if `overlayctl compose` has made it, or has recorded its
    /// service on the host.
    ///
    /// `deployed` has the services of a file that is to be deployed. If the host runs one of them, the file takes over.
    pub fn new(labelled: Vec<ComposeContainer>, footprint: &Footprint, deployed: &[&str]) -> Self {
        let (spares, labelled): (Vec<_>, Vec<_>) = labelled.into_iter().partition(ComposeContainer::is_spare);
        let is_known =
            |it: &ComposeContainer| !it.revision().is_empty() || footprint.services.contains(it.service());
        let is_taken_over = labelled.iter().any(|it| !is_known(it) && deployed.contains(&it.service()));
        let (containers, foreign) = labelled.into_iter().partition(|it| is_taken_over || is_known(it));
        Self { containers, spares, foreign, ..Self::default() }
    }
}

/// The record of a project in the cluster of these hosts.
pub fn record_of(project: &str, hosts: &[SurveyedHost]) -> ProjectRecord {
    projects_of(hosts).record(project)
}

pub(super) fn projects_of(hosts: &[SurveyedHost]) -> Projects<'_> {
    let table = ProjectTable {
        records: hosts.first().map(|host| host.records.clone()).unwrap_or_default(),
        hosts: hosts.iter().map(|host| (host.node.id, host.projects.clone())).collect(),
    };
    Projects::new(table, hosts.iter().map(|host| &host.node))
}

/// The project's containers on all hosts, each with the place of its host.
pub(super) fn located(hosts: &[SurveyedHost]) -> impl Iterator<Item = (usize, &ComposeContainer)> {
    hosts.iter().enumerate().flat_map(|(index, host)| host.containers().iter().map(move |it| (index, it)))
}

/// A node, as far as constraints and records ask for it.
pub fn node_of(NodeDetail { row, labels, underlay, tunnel, .. }: NodeDetail) -> Node {
    let node = Node {
        id: row.id,
        hostname: row.hostname,
        addr: row.addr,
        version: row.version,
        manager: row.manager.is_some(),
        availability: row.availability,
        labels,
        underlay,
        tunnel,
        gossip_port: 0,
        api_port: 0,
        data_port: 0,
        facts_key: String::new(),
        drained_at: 0,
        ca_generation: 0,
        key: String::new(),
        ephemeral: None,
        unknown: None,
    };
    let (ephemeral, unknown) = fields_in_labels(&node);
    Node { ephemeral, unknown, ..node }
}

impl SurveyedHost {
    /// A node whose host has not been asked.
    pub fn new(project: &str, node: NodeDetail, table: &ProjectTable) -> Self {
        let mut host = Self {
            projects: table.hosts.get(&node.row.id).cloned().unwrap_or_default(),
            records: table.records.clone(),
            node: node_of(node),
            footprint: Footprint::default(),
            record: RecordState::default(),
            access: Access::Unasked,
        };
        host.read_records(project, "");
        host
    }

    /// What the managers know of one project on the host.
    pub fn project(&self, name: &str) -> ProjectOnHost {
        self.projects.projects.get(name).cloned().unwrap_or_default()
    }

    /// The node's host name.
    pub fn name(&self) -> &str {
        &self.node.hostname
    }

    /// Returns the host's survey, if it has answered.
    pub fn survey(&self) -> Option<&HostSurvey> {
        match &self.access {
            Access::Answered(survey) => Some(survey),
            Access::Unasked | Access::Absent { .. } => None,
        }
    }

    /// The project's containers.
    pub fn containers(&self) -> &[ComposeContainer] {
        self.survey().map_or(&[], |survey| &survey.containers)
    }

    /// The containers that only have the project's name.
    pub fn foreign(&self) -> &[ComposeContainer] {
        self.survey().map_or(&[], |survey| &survey.foreign)
    }

    /// Lets the name stand for the containers that plain Compose has made.
    pub fn adopt_foreign(&mut self) {
        if let Access::Answered(survey) = &mut self.access {
            survey.containers.append(&mut survey.foreign);
        }
    }

    /// The containers of one service, as far as known.
    pub fn containers_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a ComposeContainer> {
        self.containers().iter().filter(move |container| container.service() == service)
    }

    /// The service of each container. If the host has not answered, the recorded services count.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        let recorded = self.footprint.services.iter().filter(|_| self.survey().is_none());
        self.containers().iter().map(ComposeContainer::service).chain(recorded.map(String::as_str))
    }

    /// The project's spares.
    pub fn spares(&self) -> &[ComposeContainer] {
        self.survey().map_or(&[], |survey| &survey.spares)
    }

    /// The spares of one service. There is at most one, unless a run was interrupted.
    pub fn spares_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a ComposeContainer> {
        self.spares().iter().filter(move |spare| spare.service() == service)
    }

    /// Counts the spares that stand in among the project's containers.
    pub fn enlist_running_spares(&mut self) {
        if let Access::Answered(survey) = &mut self.access {
            let HostSurvey { containers, spares, .. } = &mut **survey;
            containers.extend(spares.extract_if(.., |spare| spare.runs()));
        }
    }

    pub(super) const fn is_absent(&self) -> bool {
        matches!(self.access, Access::Absent { .. })
    }

    pub(super) fn takes_containers(&self) -> bool {
        self.node.availability == Availability::Active && !self.is_absent()
    }
}

/// The output of `docker info`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Engine {
    /// The architecture, as `uname -m` prints it.
    pub(super) architecture: String,
    pub(super) labels: Option<Vec<String>>,
    server_version: String,
    docker_root_dir: String,
    security_options: Option<Vec<String>>,
}

impl Engine {
    /// The architecture, as images name it.
    pub fn image_architecture(&self) -> &str {
        image_architecture(&self.architecture)
    }

    /// Whether containers can only use files with a label for them, as with Fedora's Docker.
    pub fn has_selinux(&self) -> bool {
        self.security_options.iter().flatten().any(|option| option.starts_with("name=selinux"))
    }

    /// Whether Docker is a snap, which has a `/var/lib` of its own.
    pub(super) fn is_snap(&self) -> bool {
        self.docker_root_dir.starts_with("/var/snap/")
    }

    /// Whether a health check can have a `start_interval`.
    pub(super) fn has_start_interval(&self) -> bool {
        let major = self.server_version.split('.').next().and_then(|major| major.parse::<u32>().ok());
        major.is_some_and(|major| major >= 25)
    }
}

pub(super) fn image_architecture(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The output of `docker inspect`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ComposeContainer {
    /// The container's id.
    pub id: String,
    name: String,
    created: String,
    /// The id of its image.
    pub image: String,
    /// How often Docker has started it again by itself.
    pub restart_count: u32,
    pub(super) state: ProcessState,
    config: Settings,
    pub(super) host_config: HostSettings,
    pub(super) mounts: Vec<MountPoint>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ProcessState {
    pub(super) status: String,
    pub(super) exit_code: i32,
    pub(super) error: String,
    started_at: String,
    finished_at: String,
    pub(super) health: Value,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Settings {
    image: String,
    labels: Option<Labels>,
    exposed_ports: Value,
    healthcheck: Value,
    volumes: Value,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct HostSettings {
    network_mode: String,
    pid_mode: String,
    ipc_mode: String,
    port_bindings: Option<BTreeMap<String, Value>>,
    pub(super) restart_policy: Value,
    binds: Option<Vec<String>>,
    mounts: Value,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct MountPoint {
    #[serde(rename = "Type")]
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) source: PathBuf,
    pub(super) destination: String,
    #[serde(rename = "RW")]
    pub(super) is_writable: bool,
}

impl ComposeContainer {
    /// The container's name.
    pub fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    /// The value of a label, or an empty text.
    pub fn label(&self, key: &str) -> &str {
        self.config.labels.as_ref().and_then(|labels| labels.get(key)).map_or("", String::as_str)
    }

    /// The name of its service in the Compose file.
    pub fn service(&self) -> &str {
        self.label(SERVICE_LABEL)
    }

    /// The digest of the settings from which `overlayctl compose` has made it.
    pub fn revision(&self) -> &str {
        self.label(REVISION_LABEL)
    }

    /// Whether it was created as a spare.
    pub fn is_spare(&self) -> bool {
        !self.label(SPARE_LABEL).is_empty()
    }

    /// Whether it is a spare with all its files.
    pub(super) fn is_complete_spare(&self) -> bool {
        self.is_spare() && self.label(SPARE_LABEL) == self.name()
    }

    pub(super) fn image_fingerprint(&self) -> &str {
        self.label(IMAGE_LABEL)
    }

    /// The directory in which plain Compose has made it.
    pub fn plain_folder(&self) -> Option<&Path> {
        Some(Path::new(self.label(FOLDER_LABEL))).filter(|it| it.is_absolute() && self.revision().is_empty())
    }

    /// The name by which it has got its image.
    pub fn image_name(&self) -> &str {
        &self.config.image
    }

    /// Docker's word for its state, such as `running` or `exited`.
    pub fn status(&self) -> &str {
        &self.state.status
    }

    /// Whether it has processes.
    pub fn runs(&self) -> bool {
        ["running", "paused"].contains(&self.status())
    }

    /// The code with which it has ended last.
    pub const fn exit_code(&self) -> i32 {
        self.state.exit_code
    }

    /// The result of its own health check, if it has one.
    pub fn health(&self) -> Option<&str> {
        self.state.health["Status"].as_str().filter(|status| *status != "none")
    }

    /// Whether it has a health check with Docker's default intervals.
    pub(super) fn has_slow_check(&self) -> bool {
        let check = &self.config.healthcheck;
        items(&check["Test"]).first().is_some_and(|kind| kind != "NONE")
            && ["Interval", "StartInterval"].iter().all(|key| check[*key].as_u64().unwrap_or_default() == 0)
    }

    /// When it has started last, in milliseconds since the Unix epoch.
    pub fn started(&self) -> Option<i64> {
        unix_millis(&self.state.started_at)
    }

    /// Whether it has run at a time when the other container existed.
    pub(super) fn has_run_beside(&self, other: &Self) -> bool {
        unix_millis(&other.created)
            .zip(unix_millis(&self.state.finished_at))
            .is_some_and(|(created, end)| created < end)
    }

    /// Whether its labels make it a backend of a service of the cluster.
    pub fn is_backend(&self) -> bool {
        !self.label("overlay.service").is_empty()
    }

    /// The ports that it publishes on all hosts.
    pub fn published(&self) -> impl Iterator<Item = Publish> {
        self.label(PUBLISH_LABEL)
            .split([',', ' ', '\n'])
            .filter_map(|word| Some(families::parse(word).ok()?.0))
    }

    /// The TCP ports that it exposes.
    pub fn exposed(&self) -> BTreeSet<u16> {
        tcp_ports(&self.config.exposed_ports)
    }

    /// Whether it can write to a volume, or to a path of its host.
    pub fn writes_to_mount(&self) -> bool {
        self.mounts.iter().any(|mount| mount.is_writable && mount.kind != "tmpfs")
    }

    /// The paths of the host that both containers can write to.
    pub fn data_shared_with<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a PathBuf> {
        let is_shared = |own: &&MountPoint| {
            other.written_mounts().any(|it| (&it.name, &it.source) == (&own.name, &own.source))
        };
        self.written_mounts().filter(is_shared).map(|mount| &mount.source)
    }

    /// The paths of the host that it mounts.
    pub fn mounted_paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.mounts.iter().map(|mount| &mount.source)
    }

    /// The ports that it has asked of its own host, each with its target.
    pub fn host_ports(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.host_config.port_bindings.iter().flatten().flat_map(|(target, bindings)| {
            let bindings = bindings.as_array().into_iter().flatten();
            bindings.map(move |binding| {
                let [address, port] =
                    ["HostIp", "HostPort"].map(|key| binding[key].as_str().unwrap_or_default());
                (address, port, target.as_str())
            })
        })
    }

    /// Those of its host's ports that no other container can have.
    pub(super) fn fixed_host_ports(&self) -> impl Iterator<Item = (Protocol, u16)> {
        self.host_ports()
            .filter_map(|(_, port, target)| {
                Some((target.rsplit('/').next()?.parse().ok()?, port.parse().ok()?))
            })
            .filter(|(_, port)| *port != 0)
    }

    /// The ids of the containers whose namespaces it shares.
    pub fn joined(&self) -> impl Iterator<Item = &str> {
        let HostSettings { network_mode, pid_mode, ipc_mode, .. } = &self.host_config;
        [network_mode, pid_mode, ipc_mode].into_iter().filter_map(|mode| mode.strip_prefix("container:"))
    }

    /// The first path at which it writes to a volume without a name.
    pub(super) fn anonymous_volume(&self) -> Option<&str> {
        let mount =
            self.mounts.iter().find(|it| it.kind == "volume" && it.is_writable && is_anonymous(&it.name));
        mount.map(|mount| mount.destination.as_str())
    }

    /// Whether its image has a `VOLUME` at a path.
    pub(super) fn declares_volume(&self, path: &str) -> bool {
        self.config.volumes.get(path).is_some()
    }

    pub(super) fn mounts_volume(&self, name: &str) -> bool {
        self.mounts.iter().any(|mount| mount.kind == "volume" && mount.name == name)
    }

    /// Whether it was created with the name of a volume. Docker never removes such a volume with the container.
    pub(super) fn asks_for_volume(&self, name: &str) -> bool {
        let HostSettings { binds, mounts, .. } = &self.host_config;
        binds.iter().flatten().any(|bind| bind.split(':').next() == Some(name))
            || items(mounts).iter().any(|mount| mount["Source"] == name)
    }
}

/// Whether a volume is anonymous: Docker gives those a name of 64 hexadecimal digits.
pub(super) fn is_anonymous(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}
