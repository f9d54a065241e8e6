//! Corrects a project by what its hosts have. The file does not tell whether a tool has run, nor whose home `~` is.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use overlay_core::services::manifest::Strictness;
use serde_json::Value;

use super::{Project, Store, ports};
use crate::compose::json::{entries, escape, items, text};
use crate::compose::survey::Presence;
use crate::compose::{ComposeError, SurveyedHost, record_of};

/// A bind mount whose source begins with `~`.
#[derive(Debug, Clone)]
pub(super) struct HomeMount {
    service: String,
    /// Its place among the service's mounts.
    index: usize,
    /// What Compose has put in place of `~`, and the rest of the path.
    home: String,
    rest: String,
}

pub(super) fn home_mounts(document: &Value, unresolved: &Value) -> Vec<HomeMount> {
    let read = |service: &String, index, mount: &Value| {
        let written = items(&unresolved["services"][service]["volumes"])
            .iter()
            .find(|it| it["target"] == mount["target"])?;
        let rest = text(&written["source"]).strip_prefix('~')?.trim_end_matches('/');
        let home = text(&mount["source"]).trim_end_matches('/').strip_suffix(rest)?;
        Some(HomeMount { service: service.clone(), index, home: home.to_owned(), rest: rest.to_owned() })
    };
    let mut mounts = Vec::new();
    for (service, settings) in entries(&document["services"]) {
        for (index, mount) in items(&settings["volumes"]).iter().enumerate() {
            mounts.extend(read(service, index, mount));
        }
    }
    mounts
}

impl Project {
    /// Whether [`Project::settled`] may change it.
    pub fn depends_on_hosts(&self) -> bool {
        !self.tool_data.is_empty() || !self.home_mounts.is_empty()
    }

    /// The project with the home of its first deployment, and without the data of tools that have never run.
    ///
    /// # Errors
    /// As [`Project::read`].
    pub fn settled(&self, hosts: &[SurveyedHost]) -> Result<Self, ComposeError> {
        let mut config: Value = serde_json::from_str(&self.outputs[0]).unwrap_or_default();
        let recorded = record_of(&self.name, hosts).home;
        for mount in &self.home_mounts {
            if let Some(home) = mount.home_of_data(hosts).or(recorded.as_deref()) {
                let source = &mut config["services"][&mount.service]["volumes"][mount.index]["source"];
                *source = format!("{home}{}", mount.rest).into();
                escape(source);
            }
        }
        let idle: BTreeSet<Store> =
            self.tool_data.iter().filter(|store| !self.may_be_written(store, hosts)).cloned().collect();
        self.read_again(&config, &idle)
    }

    /// Whether a port has an address that may be a floating IP.
    pub fn may_use_floating_ips(&self) -> bool {
        self.services.values().flat_map(|it| it.ports.addresses()).any(|address| !address.is_loopback())
    }

    /// The project with its ports on these floating IPs published by the cluster. No host's Docker could keep them open.
    ///
    /// # Errors
    /// As [`Project::read`].
    pub fn with_floating_ips(&self, floating: &BTreeSet<IpAddr>) -> Result<Self, ComposeError> {
        let mut config: Value = serde_json::from_str(&self.outputs[0]).unwrap_or_default();
        let services = config["services"].as_object_mut().into_iter().flat_map(|all| all.values_mut());
        services.for_each(|settings| ports::move_to_label(settings, floating));
        self.read_again(&config, &BTreeSet::new())
    }

    /// Reads a corrected output of Compose, and keeps what the command has set.
    fn read_again(&self, config: &Value, idle: &BTreeSet<Store>) -> Result<Self, ComposeError> {
        let mut settled =
            Self::read_as(&config.to_string(), &self.outputs[1], &self.folder, Strictness::AsWritten, idle)?;
        for (name, service) in &mut settled.services {
            service.deploy = self.services[name].deploy.clone();
        }
        Ok(Self { policies: self.policies.clone(), variables: self.variables.clone(), ..settled })
    }

    /// The directory that `~` stands for, if a mount has it.
    pub(crate) fn home(&self) -> Option<String> {
        self.home_mounts.first().map(|mount| mount.home.clone())
    }

    /// Whether a tool may have written to a store. `run` records that, and plain Compose leaves only traces.
    fn may_be_written(&self, store: &Store, hosts: &[SurveyedHost]) -> bool {
        let name = self.describe(store);
        let is_new = hosts.iter().all(|host| !host.footprint.is_worth_keeping());
        let has_traces = |host: &SurveyedHost| {
            host.survey().is_some_and(|survey| match store {
                Store::Folder(_) => {
                    !survey.containers.is_empty() || !survey.is_local && !survey.former_folders.is_empty()
                }
                Store::HostPath(path) => survey.presence(path) == Presence::Content,
                Store::Volume(_) | Store::Network(_) => self.is_on(host, store),
            })
        };
        hosts.iter().any(|host| {
            host.footprint.data.values().any(|stores| stores.contains(&name)) || is_new && has_traces(host)
        }) || record_of(&self.name, hosts).data.iter().any(|place| place.stores.contains(&name))
    }
}

impl HomeMount {
    /// The home directory in which the service has its data at this path. Earlier releases have recorded only that.
    fn home_of_data<'h>(&self, hosts: &'h [SurveyedHost]) -> Option<&'h str> {
        let stores = hosts.iter().filter_map(|host| host.footprint.data.get(&self.service)).flatten();
        stores.filter_map(|path| path.strip_suffix(&self.rest)).find(|home| {
            *home == "/root"
                || Path::new(home).parent().is_some_and(|parent| parent == "/home" || parent == "/Users")
        })
    }
}
