//! What a plan writes into the project's record, and what it learns there of the data on removed nodes.

use overlay_api::model::NodeId;
use overlay_core::projects::{DataPlace, Lifetime, ProjectRecord, WantedService};

use super::risks::DataRisk;
use super::{ClusterSurvey, Planner, ProjectPlan, ServicePlan};
use crate::compose::image::record_images;
use crate::compose::json::text;
use crate::compose::project::Scale;
use crate::compose::{ComposeService, Project, record_of};

impl<'a> Planner<'a> {
    /// For how many containers of a service the cluster has had room on hosts that are now lost, drained or removed.
    pub(super) fn lost_room(self, service: &ComposeService) -> usize {
        let mut record = record_of(&self.project.name, &self.cluster.hosts);
        let WantedService { mut homes, unplaced, .. } =
            record.services.remove(&service.name).unwrap_or_default();
        // Of a project that 0.3.0 has deployed, a removed node leaves only its data in the record.
        for place in record.data.iter().filter(|it| it.service == service.name) {
            homes.entry(place.node).or_insert(1);
        }
        homes.retain(|node, _| !self.hosts().any(|(_, it)| it.node.id == *node && it.takes_containers()));
        homes.into_values().chain([unplaced]).map(usize::from).sum()
    }

    /// The data of the project on nodes that are no longer members.
    pub(super) fn removed_data(self) -> Vec<DataPlace> {
        let mut data = record_of(&self.project.name, &self.cluster.hosts).data;
        data.retain(|place| !self.cluster.has_node(place.node));
        data
    }

    /// The data risks of a service that begins on a host. A global one begins empty on each new host anyway.
    pub(super) fn on_removed_nodes(
        self,
        plan: &ServicePlan<'a>,
        index: usize,
        removed: &[DataPlace],
    ) -> Vec<DataRisk> {
        let service = plan.service;
        let Some(stores) = &plan.data else { return Vec::new() };
        // If a member has the service's only data, the other risks lead there.
        let hosts =
            if plan.has_data_per_host { &self.cluster.hosts[index..=index] } else { &self.cluster.hosts[..] };
        let is_superseded = |place: &DataPlace| {
            hosts
                .iter()
                .flat_map(|host| host.footprint.data.keys())
                .any(|it| *it == service.name || *it == place.service)
        };
        let is_local = stores.is_empty() || self.local_data(service).any(|store| !store.is_on_every_host());
        if !is_local || service.deploy.scale == Scale::Global && self.is_known(service) {
            return Vec::new();
        }
        let risk = |place: &DataPlace| DataRisk::Elsewhere {
            cause: format!("{} had {}, and has been removed from the cluster", place.host, place.describe()),
            fix: format!("let {} join again, with `overlayctl node add`", place.host),
        };
        removed.iter().filter(|it| it.is_for(&service.name, stores) && !is_superseded(it)).map(risk).collect()
    }
}

impl ClusterSurvey {
    fn has_node(&self, node: NodeId) -> bool {
        self.hosts.iter().any(|host| host.node.id == node)
    }
}

impl ProjectPlan<'_> {
    /// Records what should run after a rollout. A service that has not succeeded, by its place in the plan, keeps its numbers.
    pub fn record_wanted(
        &self,
        project: &Project,
        cluster: &ClusterSurvey,
        has_succeeded: impl Fn(usize) -> bool,
        record: &mut ProjectRecord,
    ) {
        record.home = project.home().or(record.home.take());
        record_images(project, cluster, self, &mut record.images);
        // No container is left by which `--remove-orphans` would find these.
        for (_, orphan) in
            record.services.iter_mut().filter(|(name, _)| !project.services.contains_key(*name))
        {
            orphan.homes.retain(|node, _| cluster.has_node(*node));
        }
        for (index, plan) in self.services.iter().enumerate() {
            let name = &plan.service.name;
            for store in &plan.service.data {
                if project.is_remote(store) || store.is_on_every_host() {
                    record.shared.insert(project.describe(store));
                } else {
                    record.shared.remove(&project.describe(store));
                }
            }
            if has_succeeded(index) && plan.hosts.values().any(|it| it.count > 0) {
                let is_renamed = |it: &DataPlace| {
                    !project.services.contains_key(&it.service)
                        && plan.data.as_ref().is_some_and(|stores| it.is_for(name, stores))
                };
                record.data.retain(|it| cluster.has_node(it.node) || it.service != *name && !is_renamed(it));
            }
            let is_new = || cluster.hosts.iter().all(|host| !host.footprint.services.contains(name));
            if has_succeeded(index) || is_new() {
                record.services.insert(name.clone(), plan.wanted(cluster));
            } else if let Some(former) = record.services.get_mut(name) {
                (former.stopped, former.may_be_stopped) = (false, false);
            }
        }
    }
}

impl ServicePlan<'_> {
    fn wanted(&self, cluster: &ClusterSurvey) -> WantedService {
        let service = self.service;
        let required = service.dependencies.iter().filter(|(_, on)| on.is_required).map(|(name, _)| name);
        let mut wanted = WantedService {
            needs: required.chain(&service.joins).cloned().collect(),
            lifetime: self.lifetime(),
            is_global: service.deploy.scale == Scale::Global,
            network: self.networks.first().cloned(),
            front: self.cluster_service.is_some().then(|| service.cluster_service.clone()),
            ..WantedService::default()
        };
        // A host that is left out keeps its container, unless another one has started in its place.
        let mut unplaced = match service.deploy.scale {
            Scale::Replicas(_) => self.unplaced(),
            Scale::Global => usize::MAX,
        };
        for (index, host) in cluster.hosts.iter().enumerate() {
            let count = if host.survey().is_none() && host.footprint.services.contains(&service.name) {
                let kept = unplaced.min(1);
                unplaced -= kept;
                if kept == 0 && self.hosts.values().any(|it| it.count > 0) {
                    wanted.replaced.insert(host.node.id);
                }
                Some(kept)
            } else {
                self.hosts.get(&index).map(|it| it.count)
            };
            wanted.homes.extend(count.map(|count| (host.node.id, count.try_into().unwrap_or(u16::MAX))));
        }
        if service.deploy.scale != Scale::Global {
            wanted.unplaced = unplaced.try_into().unwrap_or(u16::MAX);
        }
        wanted
    }

    /// Returns whether the service is a job, permanent, or may finish. A server also exits with 0 after `docker stop`, so the exit
    /// code counts only where the file allows an end.
    fn lifetime(&self) -> Lifetime {
        let service = self.service;
        let policies =
            [service.setting("restart"), &service.setting("deploy")["restart_policy"]["condition"]];
        let is_server = policies.iter().any(|it| ["always", "unless-stopped", "any"].contains(&text(it)))
            || !service.setting("ports").is_null()
            || service.spares > 0;
        match (self.is_job, is_server) {
            (true, _) => Lifetime::Job,
            (false, true) => Lifetime::Permanent,
            (false, false) => Lifetime::MayFinish,
        }
    }
}
