//! Decides where and how the container of `compose run` runs. The ordinary plan finds its host, so it has the service's data.
//! Nothing here may change a container that runs, or give the new one any of the service's clients.

use std::collections::BTreeSet;

use overlay_api::text::{Hinted, list};
use overlay_core::spares::all_needs;
use serde_json::{Value, json};

use super::json::{entries, items, section, text};
use super::project::{HostConstraint, Scale};
use super::{
    Access, ClusterSurvey, ComposeContainer, ComposeError, ComposeService, Condition, Footprint, HostSurvey,
    IMAGE_LABEL, PolicyPlan, Project, ProjectPlan, REVISION_LABEL, Store, SurveyedHost, UpOptions, plan,
};

/// The label of a container that `overlayctl compose run` has made. Its value is new for each.
pub const RUN_LABEL: &str = "overlay.compose.run";

/// The settings of a service, and of its networks, by which clients find its containers. Docker resolves `hostname` too.
const IDENTITY_KEYS: [&str; 4] = ["container_name", "hostname", "mac_address", "ports"];
const NETWORK_IDENTITY_KEYS: [&str; 5] =
    ["aliases", "ipv4_address", "ipv6_address", "link_local_ips", "mac_address"];

/// What the user asks of `compose run`.
#[derive(Debug, Clone, Copy)]
pub struct OneOff<'a> {
    /// The service.
    pub service: &'a str,
    /// The node that the user has chosen.
    pub node: Option<&'a str>,
}

/// All that the plan of a one-off container is made from.
#[derive(Debug, Clone)]
pub struct OneOffInput<'a> {
    one_off: OneOff<'a>,
    /// The project, in which the service has a container and no published port.
    pub project: Project,
    /// The cluster.
    pub cluster: ClusterSurvey,
    /// The options for which a plan starts a container on each host of the service.
    pub options: UpOptions,
}

impl<'a> OneOff<'a> {
    /// The services that it needs, also by way of others, and that run nowhere. One whose host serves but cannot be asked may run.
    pub fn missing(&self, project: &Project, cluster: &ClusterSurvey) -> BTreeSet<String> {
        let needs_of = |name| project.services.get(name).into_iter().flat_map(|it| it.dependencies.keys());
        let needed = all_needs(self.service, |name| needs_of(name).map(String::as_str)).into_iter();
        needed
            .filter(|name| !cluster.hosts.iter().any(|host| may_run(host, name)))
            .map(str::to_owned)
            .collect()
    }

    /// The running services that have their own copies of what it is about to write for the first time. They must mount the data.
    pub fn readers(&self, project: &Project, cluster: &ClusterSurvey) -> BTreeSet<String> {
        let writers = |store| project.services.values().filter(move |it| it.stores.get(store) == Some(&true));
        let shares = |reader: &ComposeService, store| {
            let name = project.describe(store);
            let mut recorded = cluster.hosts.iter().filter_map(|host| host.footprint.data.get(&reader.name));
            !store.contains(&Store::Folder(project.folder.clone()))
                && writers(store).map(|it| it.name.as_str()).eq([self.service])
                && !recorded.any(|stores| stores.contains(&name))
        };
        let running =
            project.services.values().filter(|it| cluster.hosts.iter().any(|host| may_run(host, &it.name)));
        let readers = running.filter(|it| {
            it.name != self.service && !it.deploy.is_spread() && it.data.iter().any(|store| shares(it, store))
        });
        readers.map(|it| it.name.clone()).collect()
    }

    /// Checks that the container's name is none by which clients find a service.
    ///
    /// # Errors
    /// It is such a name.
    pub fn check_name(project: &Project, name: &str) -> Result<(), Hinted> {
        let owner = project.services.values().find(|service| {
            let aliases = entries(service.setting("networks")).flat_map(|(_, it)| items(&it["aliases"]));
            let names =
                aliases.chain(["container_name", "hostname"].map(|key| service.setting(key))).map(text);
            let number = name.strip_prefix(&format!("{}-{}-", project.name, service.name));
            number.is_some_and(|number| number.parse::<u32>().is_ok())
                || (names.chain([service.name.as_str(), service.cluster_service.as_str()]))
                    .any(|taken| !taken.is_empty() && taken.eq_ignore_ascii_case(name))
        });
        owner.map_or(Ok(()), |service| {
            Err(Hinted::new(
                format!("{name} is a name of the service {}", service.name),
                "choose another --name",
            ))
        })
    }

    /// Adapts the project and the cluster to a container that replaces none and gets no clients.
    ///
    /// # Errors
    /// The service cannot run, or not on the chosen node.
    pub fn input(self, project: &Project, cluster: &ClusterSurvey) -> Result<OneOffInput<'a>, ComposeError> {
        let services = [self.service.to_owned()].into();
        let options = UpOptions { services, force_recreate: true, is_one_off: true, ..UpOptions::default() };
        let mut input =
            OneOffInput { one_off: self, project: project.clone(), cluster: cluster.clone(), options };
        for host in &mut input.cluster.hosts {
            // `up` refuses to leave out containers that get clients. Here they stay as they are anyway.
            if let Access::Absent { serves, .. } = &mut host.access {
                *serves = false;
            }
        }
        let mut service = project.service(self.service)?.clone();
        service.ports.everywhere.clear();
        if service.deploy.scale == Scale::Replicas(0) {
            service.deploy.scale = Scale::Replicas(1);
        }
        input.project.services.insert(service.name.clone(), service.clone());
        let Some(node) = self.node else { return Ok(input) };
        let Some(index) = cluster.hosts.iter().position(|host| host.name() == node) else {
            let cause = format!("the cluster has no node {node}");
            return Err(service.error("", cause, "`overlayctl node ls` shows the nodes"));
        };
        // A constraint could choose an old copy of the data, so only a service that has nothing on its hosts gets one.
        let is_free = service.data.is_empty() && service.joins.is_empty();
        let can_leave =
            plan(&input.project, &input.cluster, &input.options)?.services.iter().all(|service_plan| {
                is_free && service_plan.local_networks.is_empty() && !service_plan.runs_on(index)
            });
        if can_leave {
            let constraint = format!("node.id=={}", cluster.hosts[index].node.id).parse();
            service.deploy.constraints.extend(constraint.map(HostConstraint::Node));
            service.deploy.scale = Scale::Replicas(1);
            input.project.services.insert(service.name.clone(), service);
        }
        Ok(input)
    }
}

impl OneOffInput<'_> {
    /// The container's host, and a plan with only the service on that host. It tells what the host needs, and is not carried out.
    ///
    /// # Errors
    /// `up` would refuse the service, or the chosen node is none of its hosts.
    pub fn plan(&self) -> Result<(usize, ProjectPlan<'_>), ComposeError> {
        let OneOff { service, node } = self.one_off;
        let hosts = &self.cluster.hosts;
        let mut plan = plan(&self.project, &self.cluster, &self.options)?;
        plan.services.retain(|it| it.service.name == service);
        plan.services.iter_mut().for_each(|it| it.spares.clear());
        let places = plan.services.iter().flat_map(|it| &it.hosts).filter(|(_, on_host)| on_host.count > 0);
        let allowed =
            places.clone().filter(|(index, _)| node.is_none_or(|node| hosts[**index].name() == node));
        let best = allowed.min_by_key(|(index, on_host)| {
            (!on_host.new_data.is_empty(), !hosts[**index].containers_of(service).any(ComposeContainer::runs))
        });
        let Some((&index, _)) = best else {
            let names = Vec::from_iter(places.map(|(index, _)| hosts[*index].name()));
            let (cause, hint) = match node.filter(|_| !names.is_empty()) {
                Some(node) => (
                    format!("what it needs is on {}, and not on {node}", list(&names, 5)),
                    "leave out --node",
                ),
                None => ("none of its hosts answers".to_owned(), "`overlayctl compose ps` says why"),
            };
            return Err(ComposeError::of_service(service, "", cause, hint));
        };
        plan.services.iter_mut().for_each(|it| it.hosts.retain(|host, _| *host == index));
        plan.spare_what_runs(&self.cluster);
        Ok((index, plan))
    }

    /// What the project has on the host from now on. It has the container's data, but no further container of the service.
    pub fn footprint(&self, plan: &ProjectPlan<'_>, index: usize) -> Footprint {
        let host = &self.cluster.hosts[index];
        let mut footprint = host.footprint.clone();
        let mut of_up = host.footprint.clone();
        plan.record_start(index, &mut of_up);
        footprint.volumes.extend(of_up.volumes);
        for (service, stores) in of_up.data.into_iter().filter(|(_, stores)| !stores.is_empty()) {
            footprint.data.entry(service).or_default().extend(stores);
        }
        let folder =
            host.survey().and_then(|survey| survey.folder.to_str()).filter(|_| !footprint.is_empty());
        footprint.folder = footprint.folder.take().or(folder.map(str::to_owned));
        footprint
    }

    /// Makes the file for the service's containers into the one for this container. `id` is the value of [`RUN_LABEL`].
    pub fn file(&self, rendered: &str, survey: &HostSurvey, id: &str) -> String {
        let mut document: serde_json::Map<_, _> = serde_json::from_str(rendered).unwrap_or_default();
        // Compose would make a volume or a network again whose settings have changed, and remove its containers for that.
        for (kind, existing) in [("volumes", &survey.volumes), ("networks", &survey.networks)] {
            let definitions = section(&mut document, kind).values_mut();
            for definition in definitions.filter(|it| existing.contains(text(&it["name"]))) {
                *definition = json!({"name": definition["name"], "external": true});
            }
        }
        let settings = section(section(&mut document, "services"), self.one_off.service);
        settings.retain(|key, _| !IDENTITY_KEYS.contains(&key.as_str()));
        settings.insert("pull_policy".to_owned(), "never".into());
        let networks = settings.get_mut("networks").and_then(Value::as_object_mut).into_iter().flatten();
        for network in networks.filter_map(|(_, it)| it.as_object_mut()) {
            network.retain(|key, _| !NETWORK_IDENTITY_KEYS.contains(&key.as_str()));
        }
        let labels = section(settings, "labels");
        labels.retain(|key, _| {
            !["overlay.service", "overlay.publish", REVISION_LABEL, IMAGE_LABEL].contains(&key.as_str())
        });
        labels.insert("traefik.enable".to_owned(), "false".into());
        labels.insert(RUN_LABEL.to_owned(), id.into());
        Value::Object(document).to_string()
    }

    /// The value for Compose's `--volume`, and the path that the host must have for it. A mount that made a new volume or directory
    /// would hide the user's data on a host, where no later command knows of it.
    ///
    /// # Errors
    /// The source is a relative path, or a volume whose data the host does not have.
    pub fn mount<'m>(&self, mount: &'m str, index: usize) -> Result<(String, Option<&'m str>), Hinted> {
        let host = &self.cluster.hosts[index];
        let Some((source, rest)) = mount.split_once(':') else { return Ok((mount.to_owned(), None)) };
        let name = self.project.document["volumes"][source]["name"].as_str().unwrap_or(source);
        let mut marks = host.record.other_moves.values().flatten().chain(&host.footprint.moves);
        if let Some(mark) = marks.find(|it| it.stores.contains(name)) {
            let hint = format!("add --node {}", mark.peer);
            return Err(Hinted::new(format!("{name}: {}", mark.cause(host.name())), hint));
        }
        if source.starts_with('/') {
            return Ok((mount.to_owned(), Some(source)));
        }
        if source.starts_with(['.', '~']) {
            return Err(Hinted::new(
                format!("{source} is a path of this machine, and the container runs on {}", host.name()),
                "pass files through the standard input and output, or with `overlayctl compose cp --all`",
            ));
        }
        let is_recorded =
            |host: &SurveyedHost| host.footprint.data.values().any(|stores| stores.contains(name));
        let is_elsewhere = !is_recorded(host) && self.cluster.hosts.iter().any(is_recorded);
        match host.survey().is_some_and(|survey| survey.volumes.contains(name)) && !is_elsewhere {
            true => Ok((format!("{name}:{rest}"), None)),
            false => Err(Hinted::new(
                format!(
                    "the container runs on {}, which does not have the data of the volume {name}",
                    host.name()
                ),
                "choose the volume's host with --node, or create a new volume there with `docker volume create`",
            )),
        }
    }
}

impl ProjectPlan<'_> {
    /// Leaves the policies to `up` if any container of the project runs, since they would change what it may do.
    pub fn spare_what_runs(&mut self, cluster: &ClusterSurvey) {
        let has_any = |host: &SurveyedHost| {
            host.containers().iter().any(ComposeContainer::runs)
                || host.survey().is_none() && !host.footprint.services.is_empty()
        };
        if cluster.hosts.iter().any(has_any) {
            self.policies = PolicyPlan::default();
        }
    }
}

impl ComposeContainer {
    /// Whether `overlayctl compose run` has made it.
    pub fn is_of_run(&self) -> bool {
        !self.label(RUN_LABEL).is_empty()
    }
}

impl Condition {
    /// Whether a container that was already there meets the condition by now.
    ///
    /// # Errors
    /// It never will.
    pub fn is_met_by(self, container: &ComposeContainer) -> Result<bool, String> {
        match (container.status(), container.health()) {
            ("exited", _) if self.is_completed && container.exit_code() == 0 => Ok(true),
            ("exited" | "dead", _) => Err(format!("has exited with code {}", container.exit_code())),
            (_, Some("unhealthy")) if self.is_healthy => Err("is unhealthy".to_owned()),
            (_, health) => Ok(!(self.is_completed || self.is_healthy && health == Some("starting"))),
        }
    }
}

fn may_run(host: &SurveyedHost, service: &str) -> bool {
    match host.access {
        Access::Absent { serves, .. } => serves && host.footprint.services.contains(service),
        _ => host.containers_of(service).any(|it| it.is_up()),
    }
}
