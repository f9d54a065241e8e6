//! A service of a Compose file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};

use overlay_api::model::{Name, Protocol, Publish, ServiceOptions};
use overlay_core::services::declared::options_in;
use serde_json::{Map, Value, json};

use super::Project;
use super::dependencies::{self, DEPENDENCIES_LABEL};
use super::deploy::{self, Deploy, MAX_REPLICAS, Scale};
use super::hooks::{HAS_HOOKS_LABEL, Hook};
use super::labels::{self, OWN_LABELS};
use super::mounts::{self, Source, Store};
use super::ports::Ports;
use crate::compose::json::{entries, items, section, text};
use crate::compose::{ComposeError, PullPolicy};

/// The settings that can name the container whose namespace a service shares.
pub(crate) const NAMESPACE_KEYS: [&str; 3] = ["network_mode", "pid", "ipc"];

/// The settings that do not describe a container. Compose does not get them.
const OWN_KEYS: [&str; 7] = ["build", "depends_on", "develop", "links", "profiles", "pull_policy", "scale"];

/// A service of a Compose file.
#[derive(Debug, Clone)]
pub struct ComposeService {
    /// The service's name.
    pub name: String,
    /// The name of its image.
    pub image: String,
    /// Whether Compose can build the image.
    pub is_built: bool,
    /// When the image is pulled or built.
    pub pull_policy: PullPolicy,
    /// The platform of the image, if the file names one.
    pub platform: Option<String>,
    /// What it waits for, by the names of the other services.
    pub dependencies: BTreeMap<String, Condition>,
    /// The name of the cluster's service, if its containers are backends.
    pub cluster_service: Name,
    /// The services whose namespaces or volumes it takes over.
    pub joins: BTreeSet<String>,
    /// What runs once for each release, before its first container starts.
    pub pre_start: Vec<Hook>,
    /// The images that the hooks of `pre_start` name, without the service's own.
    pub hook_images: BTreeSet<String>,
    /// Whether new connections wait while `up` recreates its containers. A start that needs a connection cannot bear that.
    pub is_held: bool,
    /// Its `depends_on`, as the value of a label.
    depends_on: String,
    /// The section `bind` of its mounts as Compose has printed it, by their targets. Versions of Compose differ in its defaults.
    bind_options: BTreeMap<String, Value>,
    /// The services that take its containers with them when theirs are replaced.
    pub(crate) follows: BTreeSet<String>,
    pub(crate) deploy: Deploy,
    /// How many spares it asks for.
    pub(crate) spares: usize,
    pub(crate) ports: Ports,
    /// The keys of its networks.
    pub(crate) networks: Vec<String>,
    /// What it uses of its host, and whether it writes to that.
    pub(crate) stores: BTreeMap<Store, bool>,
    /// Those of the stores that any service writes to.
    pub(crate) data: BTreeSet<Store>,
    /// The path at which it writes to a volume without a name.
    pub(crate) anonymous_volume: Option<String>,
    /// Its bind mounts by their targets.
    pub(crate) binds: BTreeMap<String, Source>,
    /// The files of its configs and secrets, with the name of their setting.
    pub(crate) files: BTreeMap<PathBuf, &'static str>,
    /// The files of its configs and secrets that containers write to. The hosts get no copy of these.
    pub(crate) shared_files: BTreeMap<PathBuf, Source>,
    /// What works differently than on one host.
    pub(crate) notes: Vec<String>,
    /// The settings that Compose gets.
    pub(crate) settings: Map<String, Value>,
}

/// What a service waits for before it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Condition {
    /// The other service must serve, and not only run.
    pub is_healthy: bool,
    /// Whether the dependency must exit with code 0 (`service_completed_successfully`).
    pub is_completed: bool,
    /// Whether a failure of the other service stops this one.
    pub is_required: bool,
}

impl Condition {
    pub(super) fn new(condition: &str, is_required: bool) -> Self {
        let is_completed = condition == "service_completed_successfully";
        Self { is_healthy: condition == "service_healthy", is_completed, is_required }
    }
}

impl ComposeService {
    pub(super) fn read(
        project: &Project,
        name: &str,
        settings: &Value,
        unresolved: &Value,
    ) -> Result<Self, ComposeError> {
        let networks: Vec<String> = entries(&settings["networks"]).map(|(key, _)| key.clone()).collect();
        let its_networks = Vec::from_iter(networks.iter().filter_map(|key| project.networks.get(key)));
        let cluster_service = match text(&settings["labels"]["overlay.service"]).trim() {
            "" => Name::fit(&format!("{}_{name}", project.name)),
            label => label.parse().map_err(|error| {
                labels::refusal(name, format!("overlay.service: {error}"), "choose another name")
            })?,
        };
        let dependencies = || {
            entries(&settings["depends_on"]).filter(|(it, _)| project.document["services"].get(it).is_some())
        };
        let condition = |on: &Value| Condition::new(text(&on["condition"]), on["required"] != false);
        let mut service = Self {
            name: name.to_owned(),
            image: image_name(project, name, settings),
            is_built: !settings["build"].is_null(),
            pull_policy: PullPolicy::read(text(&settings["pull_policy"])),
            platform: settings["platform"].as_str().map(str::to_owned),
            dependencies: dependencies().map(|(other, on)| (other.clone(), condition(on))).collect(),
            cluster_service,
            joins: BTreeSet::new(),
            pre_start: Hook::read_all(&settings["pre_start"]),
            hook_images: BTreeSet::new(),
            depends_on: dependencies::label(&settings["depends_on"]),
            bind_options: items(&settings["volumes"])
                .iter()
                .filter_map(|mount| Some((text(&mount["target"]).to_owned(), mount.get("bind")?.clone())))
                .collect(),
            // Compose says `restart` for each link.
            follows: dependencies()
                .filter(|(other, on)| {
                    on["restart"] == true && !links(settings).any(|(linked, _)| linked == *other)
                })
                .map(|(other, _)| other.clone())
                .collect(),
            deploy: Deploy::read(name, settings)?,
            spares: labels::spares(name, settings)?,
            is_held: labels::is_held(name, settings)?,
            ports: Ports::read(name, settings, &its_networks)?,
            networks,
            stores: BTreeMap::new(),
            data: BTreeSet::new(),
            anonymous_volume: None,
            binds: BTreeMap::new(),
            files: BTreeMap::new(),
            shared_files: BTreeMap::new(),
            notes: Vec::new(),
            settings: for_compose(settings),
        };
        mounts::read(project, &mut service, settings, unresolved);
        service.read_joins(project)?;
        service.check_files(project)?;
        service.set_scale(service.deploy.scale)?;
        service.read_images(project);
        let is_socket = |it: &Store| matches!(it, Store::HostPath(path) if path.ends_with("docker.sock"));
        if service.stores.keys().any(is_socket) {
            service.notes.push("Docker's socket shows only the containers of one host".to_owned());
        }
        Ok(service)
    }

    /// Finds the further images that it needs. A mount may name a service for its image, and Compose gets no other service.
    fn read_images(&mut self, project: &Project) {
        let of_hooks = self.pre_start.iter().filter_map(|hook| hook.image.clone());
        self.hook_images = of_hooks.filter(|image| *image != self.image).collect();
        let mounts = self.settings.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten();
        for source in mounts.filter(|mount| mount["type"] == "image").filter_map(|it| it.get_mut("source")) {
            if let Some(other) = project.document["services"].get(text(source)) {
                *source = image_name(project, text(source), other).into();
            }
        }
    }

    /// Finds the services whose namespaces and volumes it uses. Afterwards, the settings name each as `service:NAME`.
    fn read_joins(&mut self, project: &Project) -> Result<(), ComposeError> {
        let mut join = |key: &str, reference: &str| {
            let (kind, rest) = reference.split_once(':').unwrap_or_default();
            let (name, mode) = rest.split_at(rest.find(':').unwrap_or(rest.len()));
            let mut services = entries(&project.document["services"]);
            let found = services.find(|(other, definition)| {
                if kind == "service" { *other == name } else { definition["container_name"] == name }
            });
            let (other, _) = found.ok_or_else(|| {
                let cause = format!("{name} is not of this project, so its host is unknown");
                ComposeError::of_service(
                    &self.name,
                    key,
                    cause,
                    "make it a service of the file, and name that",
                )
            })?;
            self.joins.insert(other.clone());
            Ok(Value::from(format!("service:{other}{mode}")))
        };
        for key in NAMESPACE_KEYS {
            if let Some(setting) = self.settings.get_mut(key)
                && ["service:", "container:"].iter().any(|kind| text(setting).starts_with(kind))
            {
                *setting = join(key, text(setting))?;
            }
        }
        for setting in
            self.settings.get_mut("volumes_from").and_then(Value::as_array_mut).into_iter().flatten()
        {
            let kind = if text(setting).starts_with("container:") { "" } else { "service:" };
            *setting = join("volumes_from", &format!("{kind}{}", text(setting)))?;
        }
        for other in &self.joins {
            self.dependencies.entry(other.clone()).or_insert(Condition::new("service_started", true));
            self.follows.insert(other.clone());
        }
        Ok(())
    }

    fn check_files(&self, project: &Project) -> Result<(), ComposeError> {
        for kind in ["configs", "secrets"] {
            let mut keys = items(self.setting(kind)).iter().map(|it| text(&it["source"]));
            if let Some(key) = keys.find(|key| project.document[kind][key]["external"] == true) {
                let cause = format!("{key} is external, and only Swarm stores those");
                return Err(self.error(kind, cause, "define it with `file` or `environment`"));
            }
        }
        Ok(())
    }

    pub(super) fn set_scale(&mut self, scale: Scale) -> Result<(), ComposeError> {
        match (scale, self.fixed_address()) {
            (Scale::Replicas(count), _) if count > MAX_REPLICAS => {
                let cause = format!("a service has at most {MAX_REPLICAS} containers");
                return Err(self.error("deploy.replicas", cause, "ask for fewer"));
            }
            (Scale::Replicas(2..), _) if self.settings.contains_key("container_name") => {
                return Err(self.error(
                    "container_name",
                    "several containers cannot have one name",
                    "remove it",
                ));
            }
            (Scale::Replicas(2..) | Scale::Global, Some(address)) => {
                let cause = format!("several containers cannot have the address {address}");
                return Err(self.error("networks", cause, "remove the address"));
            }
            _ => self.deploy.scale = scale,
        }
        Ok(())
    }

    /// The options that its labels ask of the cluster's service.
    pub fn options(&self) -> ServiceOptions {
        let labels = entries(self.setting("labels"));
        options_in(&labels.map(|(key, value)| (key.clone(), text(value).trim().to_owned())).collect())
    }

    /// Creates an error about one of its settings.
    pub fn error(&self, key: &str, cause: impl Display, hint: impl Display) -> ComposeError {
        ComposeError::of_service(&self.name, key, cause, hint)
    }

    pub(crate) fn setting(&self, key: &str) -> &Value {
        self.settings.get(key).unwrap_or(&Value::Null)
    }

    /// The paths at which the file mounts anything. A `VOLUME` of the image has no effect there.
    pub(crate) fn mount_targets(&self) -> Vec<&str> {
        let mounts = items(self.setting("volumes")).iter().map(|mount| text(&mount["target"]));
        let tmpfs = items(self.setting("tmpfs")).iter().filter_map(|it| text(it).split(':').next());
        mounts.chain(tmpfs).map(|path| path.trim_end_matches('/')).collect()
    }

    /// Whether it has hooks that run in its containers. They are read from the file of the revision, so the host must keep that.
    pub fn has_exec_hooks(&self) -> bool {
        ["post_start", "pre_stop"].iter().any(|key| !items(self.setting(key)).is_empty())
    }

    /// Makes the changes to its settings for Compose that are no part of the revision, and so replace no container.
    pub(crate) fn add_unrevisioned_settings(&self, settings: &mut Map<String, Value>) {
        // Compose would run the hooks again. It has read the files of labels, which a rollback does not have.
        settings.retain(|key, _| !["pre_start", "label_file"].contains(&key.as_str()));
        let labels = section(settings, "labels");
        labels.insert(DEPENDENCIES_LABEL.to_owned(), self.depends_on.as_str().into());
        labels.insert(HAS_HOOKS_LABEL.to_owned(), self.has_exec_hooks().to_string().into());
        // A path of the host may be on a disk that is not mounted, and the file decides whether it is then created.
        for mount in settings.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten() {
            let target = text(&mount["target"]);
            let is_of_host = matches!(self.binds.get(target), Some(Source::Host(_)));
            if let Some((options, bind)) =
                self.bind_options.get(target).filter(|_| is_of_host).zip(mount.get_mut("bind"))
            {
                bind.clone_from(options);
            }
        }
    }

    /// Whether it runs in the network namespace of this service, whose ports it may then serve.
    pub fn is_in_network_of(&self, other: &str) -> bool {
        text(self.setting("network_mode")).strip_prefix("service:") == Some(other)
    }

    pub(crate) fn fixed_address(&self) -> Option<&str> {
        let of_networks = entries(self.setting("networks"))
            .flat_map(|(_, it)| ["ipv4_address", "ipv6_address", "mac_address"].map(|key| &it[key]));
        of_networks.chain([self.setting("mac_address")]).find_map(Value::as_str)
    }

    /// The paths of the user's machine that each of its hosts gets a copy of, with the name of their setting.
    pub fn copies(&self) -> impl Iterator<Item = (&Path, &'static str)> {
        let binds = self.binds.values().filter_map(|source| match source {
            Source::Copy(path) => Some((path.as_path(), "volumes")),
            Source::Data(_) | Source::Host(_) => None,
        });
        binds.chain(self.files.iter().map(|(path, kind)| (path.as_path(), *kind)))
    }

    /// The paths of the user's machine that it writes to, and that so become data in the project's directory.
    pub fn written_paths(&self) -> impl Iterator<Item = &Path> {
        self.binds.values().chain(self.shared_files.values()).filter_map(|source| match source {
            Source::Data(path) => Some(path.as_path()),
            Source::Copy(_) | Source::Host(_) => None,
        })
    }

    /// The single UDP ports that it publishes, if it has no TCP port to be judged by. Those of a range open on demand.
    pub fn only_udp_ports(&self) -> BTreeSet<u16> {
        let targets = self.ports.everywhere.iter().map(Publish::targets);
        let single = targets.filter(|it| it.first() == it.last()).map(|it| it.first());
        single.filter(|_| self.ports.everywhere.iter().all(|it| it.protocol() == Protocol::Udp)).collect()
    }
}

fn image_name(project: &Project, service: &str, settings: &Value) -> String {
    settings["image"].as_str().map_or_else(|| format!("{}-{service}", project.name), str::to_owned)
}

/// The settings without those that only say where and when containers run, and without what versions of Compose differ in.
fn for_compose(settings: &Value) -> Map<String, Value> {
    let mut settings = settings.as_object().cloned().unwrap_or_default();
    section(&mut settings, "deploy")
        .retain(|key, it| !deploy::OWN_KEYS.contains(&key.as_str()) && *it != json!({}));
    if let Some(labels) = settings.get_mut("labels").and_then(Value::as_object_mut) {
        labels.retain(|key, _| !OWN_LABELS.contains(&key.as_str()));
    }
    settings.retain(|key, value| {
        !OWN_KEYS.contains(&key.as_str()) && !key.starts_with("x-") && !value.is_null() && *value != json!({})
    });
    let mounts = settings.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten();
    for mount in mounts.filter(|mount| mount["type"] == "bind").filter_map(Value::as_object_mut) {
        section(mount, "bind").insert("create_host_path".to_owned(), true.into());
    }
    settings
}

/// Corrects what Compose prints and cannot read again: capital letters in the limits of devices, and no word of a limit of 0.
pub(super) fn mend_output(services: &mut Value) {
    fn values<'a>(parent: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
        parent.get_mut(key).and_then(Value::as_object_mut).into_iter().flat_map(Map::values_mut)
    }
    for settings in services.as_object_mut().into_iter().flat_map(Map::values_mut) {
        let devices = values(settings, "blkio_config").filter_map(Value::as_array_mut).flatten();
        for device in devices.filter_map(Value::as_object_mut) {
            *device = std::mem::take(device).into_iter().map(|(key, it)| (key.to_lowercase(), it)).collect();
        }
        for limit in values(settings, "ulimits").filter_map(Value::as_object_mut) {
            for key in ["soft", "hard"] {
                limit.entry(key).or_insert(0.into());
            }
        }
    }
}

/// The services that one is linked to, each with the name that it uses for it.
fn links(settings: &Value) -> impl Iterator<Item = (&str, &str)> {
    items(&settings["links"]).iter().map(text).map(|link| link.split_once(':').unwrap_or((link, link)))
}

/// Compose links only the containers of one host. An alias works on all.
pub(super) fn links_to_aliases(services: &mut Value) {
    let all = entries(services)
        .flat_map(|(_, settings)| links(settings))
        .filter(|(service, alias)| service != alias);
    let all: BTreeSet<(String, String)> =
        all.map(|(service, alias)| (service.to_owned(), alias.to_owned())).collect();
    for (service, alias) in all {
        let networks =
            services.get_mut(&service).and_then(|it| it.get_mut("networks")).and_then(Value::as_object_mut);
        let Some(networks) = networks else { continue };
        for key in Vec::from_iter(networks.keys().cloned()) {
            let aliases = section(networks, &key).entry("aliases").or_insert(Value::Null);
            *aliases = items(aliases).iter().cloned().chain([alias.as_str().into()]).collect();
        }
    }
}
