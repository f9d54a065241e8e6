//! Finds the services that must run on the same host, because they share data, a namespace or a network of that host.

use std::collections::BTreeSet;

use super::Planner;
use crate::compose::project::Scale;
use crate::compose::{ComposeError, ComposeService, Store};

impl<'a> Planner<'a> {
    /// All services of the project, in groups that stay together.
    pub(super) fn groups(self) -> Result<Vec<Vec<&'a ComposeService>>, ComposeError> {
        let mut groups: Vec<Vec<&ComposeService>> = Vec::new();
        for service in self.project.services.values() {
            let mut merged = vec![service];
            for group in std::mem::take(&mut groups) {
                let mut is_bound = false;
                for other in &group {
                    is_bound |= self.are_bound(service, other)?;
                }
                if is_bound { merged.extend(group) } else { groups.push(group) }
            }
            merged.sort_by_key(|service| &service.name);
            groups.push(merged);
        }
        Ok(groups)
    }

    fn are_bound(self, one: &ComposeService, other: &ComposeService) -> Result<bool, ComposeError> {
        let (spread, rest) = if one.deploy.is_spread() { (one, other) } else { (other, one) };
        let joins = one.joins.contains(&other.name) || other.joins.contains(&one.name);
        // A service on every host finds a path of the host beside the other service too, as a collector of logs does.
        let counts = |store: &&Store| !(spread.deploy.is_spread() && matches!(store, Store::HostPath(_)));
        let shared =
            self.ties(one).intersection(&self.ties(other)).find(counts).map(|it| self.project.describe(it));
        let Some(what) = shared.or(joins.then(|| "a container".to_owned())) else { return Ok(false) };
        if spread.deploy.is_spread()
            && (spread.deploy.scale, rest.deploy.scale) != (Scale::Global, Scale::Global)
        {
            let key = if spread.deploy.scale == Scale::Global {
                "deploy.mode"
            } else {
                "deploy.placement.max_replicas_per_node"
            };
            let cause = format!("it runs on several hosts, but shares {what} with {}", rest.name);
            return Err(spread.error(key, cause, "remove this setting, or make both global"));
        }
        Ok(true)
    }

    /// What a service uses that only one host has: data, and networks that are not the cluster's.
    pub(super) fn ties(self, service: &ComposeService) -> BTreeSet<Store> {
        let keys = self.networks_of(service).1;
        let networks = keys.iter().filter_map(|key| self.project.networks.get(key));
        let networks = networks.map(|network| Store::Network(network.name().to_owned()));
        service.data.iter().filter(|store| !self.project.is_remote(store)).cloned().chain(networks).collect()
    }

    pub(super) fn is_tied(self, service: &ComposeService) -> bool {
        !self.ties(service).is_empty()
    }

    /// A path at which the service has a volume without a name, by its file, its image or its containers.
    pub(super) fn anonymous_volume(self, service: &'a ComposeService) -> Option<&'a str> {
        let containers = self.hosts().flat_map(|(_, host)| host.containers_of(&service.name));
        let mut paths = containers.filter_map(|it| it.anonymous_volume());
        self.new_anonymous_volume(service).or_else(|| paths.find(|path| is_uncovered(service, path)))
    }

    /// A path at which new containers of the service have a volume without a name, by its file or its image.
    pub(super) fn new_anonymous_volume(self, service: &'a ComposeService) -> Option<&'a str> {
        let of_hosts = self.hosts().filter_map(|(_, host)| host.survey()?.images.get(&service.image));
        let images = of_hosts.chain(self.cluster.images.get(&service.image));
        let mut paths = images.flat_map(|it| it.volumes().map(String::as_str));
        service.anonymous_volume.as_deref().or_else(|| paths.find(|path| is_uncovered(service, path)))
    }
}

fn is_uncovered(service: &ComposeService, path: &str) -> bool {
    !service.mount_targets().contains(&path.trim_end_matches('/'))
}
