//! What a Compose file asks for. Compose has merged its files, replaced the variables, and written each setting in its long
//! form. This module reads only what matters across hosts, and refuses what cannot work there. The rest goes back to Compose.
//!
//! | module | reads |
//! |---|---|
//! | `keys` | what becomes of each key of Compose's schema |
//! | `service` | a service, with its dependencies |
//! | `dependencies` | those of all services, from the file or from the containers |
//! | `hooks` | what runs before and after a container's start, and before its stop |
//! | `deploy` | how many containers it has, where, and how they are replaced |
//! | `ports` | which ports are open on all hosts |
//! | `mounts` | which files are copied, and which are data |
//! | `profiles` | what the services of inactive profiles write to |
//! | `settled` | what only the hosts tell: whether those have run, and what `~` stands for |
//! | `networks` | which networks become the cluster's |
//! | `policies` | the policies, with the names that they have in the cluster |

mod dependencies;
mod deploy;
mod hooks;
mod keys;
mod labels;
mod mounts;
mod networks;
mod policies;
mod ports;
mod profiles;
mod service;
mod settled;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use overlay_api::model::{Policy, Prefix};
use overlay_core::services::manifest::Strictness;
use serde_json::Value;

pub use self::dependencies::Dependencies;
pub(super) use self::deploy::{HostConstraint, Pace, Scale};
pub use self::hooks::{HOOK_LABEL, Hook, PreStart};
use self::keys::Remarks;
pub use self::keys::is_classified;
#[cfg(test)]
pub(crate) use self::keys::obeyed_keys;
pub(crate) use self::keys::{difference as differing_key, refusal as refused_key};
pub(super) use self::mounts::{Source, data_path};
pub use self::mounts::{Store, resolve};
pub(super) use self::networks::ProjectNetwork;
pub(super) use self::policies::is_confined;
pub(super) use self::service::NAMESPACE_KEYS;
pub use self::service::{ComposeService, Condition};
use super::ComposeError;
use super::json::{entries, items, text};

/// A project of Compose.
#[derive(Debug, Clone)]
pub struct Project {
    /// The project's name.
    pub name: String,
    /// The directory from which relative paths start, on the user's machine.
    pub folder: PathBuf,
    /// The services by their names.
    pub services: BTreeMap<String, ComposeService>,
    /// The subnets of its networks that are read otherwise than they are written.
    pub warnings: Vec<String>,
    /// The values of those [`Project::secret_variables`] that are set.
    pub variables: BTreeMap<String, String>,
    /// The services of inactive profiles, each with what it writes to.
    pub(super) inactive: BTreeMap<String, BTreeSet<Store>>,
    /// The stores that are data only because those services write to them.
    tool_data: BTreeSet<Store>,
    /// Whether further stores would be data once such a service has run.
    pub(super) has_idle_tools: bool,
    /// The bind mounts whose source begins with `~`.
    home_mounts: Vec<settled::HomeMount>,
    /// The networks by their keys.
    pub(super) networks: BTreeMap<String, ProjectNetwork>,
    /// The policies by the keys that lead to them in the file.
    pub(super) policies: BTreeMap<Vec<String>, Policy>,
    /// Compose's output, for the definitions of volumes, configs and secrets.
    pub(super) document: Value,
    /// The two texts that it was read from.
    pub(super) outputs: [String; 2],
    remarks: Remarks,
}

impl Project {
    /// Reads what `docker compose config --format json` prints. `unresolved` is the same with `--no-path-resolution`. It may
    /// also have the services of inactive profiles, whose names policies may use, and whose data others may read.
    ///
    /// # Errors
    /// The text is not Compose's, or a setting cannot work on several hosts.
    pub fn read(config: &str, unresolved: &str, folder: &Path) -> Result<Self, ComposeError> {
        Self::read_as(config, unresolved, folder, Strictness::Strict, &BTreeSet::new())
    }

    /// Reads a project with a given strictness. `idle` has the stores that only services would write to which have never run.
    pub(super) fn read_as(
        config: &str,
        unresolved: &str,
        folder: &Path,
        strictness: Strictness,
        idle: &BTreeSet<Store>,
    ) -> Result<Self, ComposeError> {
        let outputs = [config, unresolved].map(str::to_owned);
        let refuse = |cause: &str, hint: &str| ComposeError::new("services", "", "", cause, hint);
        // Compose prints a file that it could read again.
        let parse = |text: &str| {
            serde_json::from_str::<Value>(&text.replace("$$", "$")).map_err(|error| {
                let cause = format!("Compose has printed no JSON: {error}");
                refuse(&cause, "check what `docker compose config --format json` prints")
            })
        };
        let mut document = parse(config)?;
        let unresolved = if unresolved.is_empty() { Value::Null } else { parse(unresolved)? };
        let name = text(&document["name"]).to_owned();
        if name.is_empty() || entries(&document["services"]).next().is_none() {
            return Err(refuse("there are none", "add one, or choose a --profile"));
        }
        service::mend_output(&mut document["services"]);
        let remarks = Remarks::read(&document, strictness)?;
        ports::bind_to_networks(&mut document)?;
        service::links_to_aliases(&mut document["services"]);
        labels::respell(&mut document["services"]);
        let mut warnings = Vec::new();
        let mut networks = BTreeMap::new();
        for (key, definition) in entries(&document["networks"]) {
            networks.insert(key.clone(), ProjectNetwork::read(&name, key, definition)?);
            if let Some(cause) =
                labels::misplaced(&definition["labels"]).filter(|_| strictness == Strictness::Strict)
            {
                return Err(ComposeError::new("networks", key, "labels", cause, labels::MOVE_HINT));
            }
            let subnets = items(&definition["ipam"]["config"]).iter().map(|pool| text(&pool["subnet"]));
            warnings
                .extend(subnets.flat_map(Prefix::warnings).map(|it| format!("networks.{key}.ipam: {it}")));
        }
        let mut project = Self {
            name,
            folder: folder.to_owned(),
            services: BTreeMap::new(),
            warnings: Vec::new(),
            variables: BTreeMap::new(),
            inactive: BTreeMap::new(),
            tool_data: BTreeSet::new(),
            has_idle_tools: !idle.is_empty(),
            home_mounts: settled::home_mounts(&document, &unresolved),
            networks,
            policies: Default::default(),
            document,
            outputs,
            remarks,
        };
        let mut services = BTreeMap::new();
        for (name, settings) in entries(&project.document["services"]) {
            if strictness == Strictness::Strict {
                labels::check_restrictions(name, settings)?;
            }
            let unresolved = &unresolved["services"][name];
            services.insert(name.clone(), ComposeService::read(&project, name, settings, unresolved)?);
        }
        project.inactive = profiles::read(&project, &unresolved);
        project.tool_data = &profiles::read_by_active(&project, &services) - idle;
        mounts::find_data(&mut services, project.tool_data.clone(), folder);
        ports::check_unique(&services)?;
        project.services = services;
        let policies = policies::read(&project, &unresolved, strictness)?;
        Ok(Self { warnings, policies, ..project })
    }

    /// What the plan must say about the settings of these services, and about those of the whole project.
    pub fn notes(&self, services: &BTreeSet<String>) -> Vec<String> {
        self.remarks.about(services)
    }

    /// Whether a service has a port without an address.
    pub fn has_port_without_address(&self) -> bool {
        self.services.values().any(|service| service.ports.lacks_address)
    }

    /// Whether one of its networks asks for encryption.
    pub fn needs_encryption(&self) -> bool {
        self.networks.values().any(|it| matches!(it, ProjectNetwork::Own { is_encrypted: true, .. }))
    }

    /// Whether a service has a port for IPv6 alone, and no network with IPv6.
    pub fn needs_nat64(&self) -> bool {
        self.services.values().any(|service| service.ports.needs_nat64)
    }

    /// Gives a service another number of containers.
    ///
    /// # Errors
    /// There is no such service, or it cannot have that many.
    pub fn scale(&mut self, service: &str, replicas: usize) -> Result<(), ComposeError> {
        self.service(service)?;
        self.services.get_mut(service).map_or(Ok(()), |it| it.set_scale(Scale::Replicas(replicas)))
    }

    /// Finds a service that the user has named.
    ///
    /// # Errors
    /// There is no such service.
    pub fn service(&self, name: &str) -> Result<&ComposeService, ComposeError> {
        self.services.get(name).ok_or_else(|| {
            let known = overlay_api::text::list(&Vec::from_iter(self.services.keys()), 20);
            ComposeError::of_service(name, "", "there is no such service", format!("the project has {known}"))
        })
    }

    /// These services, and those that they need. Without names, all services.
    ///
    /// # Errors
    /// A service is unknown.
    pub fn select(
        &self,
        names: &[String],
        with_dependencies: bool,
    ) -> Result<BTreeSet<String>, ComposeError> {
        let mut open =
            if names.is_empty() { self.services.keys().cloned().collect() } else { names.to_vec() };
        let mut selected = BTreeSet::new();
        while let Some(name) = open.pop() {
            let service = self.service(&name)?;
            if selected.insert(name.clone()) {
                let needed = service.dependencies.keys().filter(|_| with_dependencies);
                // A container in the namespace of another one must be replaced with it.
                let joiners = self.services.values().filter(|it| it.joins.contains(&name)).map(|it| &it.name);
                open.extend(needed.chain(joiners).cloned());
            }
        }
        Ok(selected)
    }

    /// How the file names a store.
    pub fn describe(&self, store: &Store) -> String {
        match store {
            Store::Volume(name) | Store::Network(name) => name.clone(),
            Store::Folder(path) => mounts::relative(&self.folder, path).display().to_string(),
            Store::HostPath(path) => path.display().to_string(),
        }
    }

    /// The definition of the volume with this name.
    pub(super) fn volume(&self, name: &str) -> &Value {
        let mut definitions = entries(&self.document["volumes"]).map(|(_, definition)| definition);
        definitions.find(|definition| definition["name"] == name).unwrap_or(&Value::Null)
    }
}
