//! Decides which batch makes the cluster as a manifest says.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{FloatingAddress, Labels, Level, Name, NetworkId, Policy, Publish, ServiceId};
use overlay_api::{
    ApiError, AppliedChange, AppliedObject, ApplyResult, Difference, ErrorCode, NetworkCreate, ObjectKind,
    ServiceCreate,
};

use super::existing::differs;
use super::file::{Manifest, OWNER, invalid};
use super::settings::item_differences;
use super::settings::{Settings, completed, keep_owner, network_request, service_request};
use super::{floating, policies};
use crate::cluster::intent::{
    Batch, CreateNetwork, CreateService, Intent, ServiceChange, UpdateNetwork, warning_of_docker_pool,
};
use crate::cluster::model::{Network, Service};
use crate::services::declared::{self, Members, OPERATORS_NETWORKS};
use crate::services::stand_in::{ALIASES_LABEL, AWAIT_LABEL};

/// The labels that a service of containers keeps, although its manifest lacks them.
const KEPT_LABELS: [&str; 5] = [
    Service::FOLLOWS_LABELS.0,
    OPERATORS_NETWORKS,
    ALIASES_LABEL.0,
    AWAIT_LABEL,
    "com.docker.compose.project",
];

/// The settings that endpoints have built on. A network with other values is another network.
const FIXED: [&str; 3] = ["subnets", "gateways", "internal"];

/// What applying a manifest takes.
#[derive(Debug, Default)]
pub struct Plan {
    /// What happens to each network and service.
    pub objects: Vec<AppliedObject>,
    /// What happens to each policy.
    pub policies: Vec<AppliedChange>,
    /// What happens to each floating address.
    pub floating: Vec<AppliedChange>,
    /// The changes. It is empty if the cluster is as the manifest says.
    pub batch: Batch,
    /// The networks that are removed or replaced. No container may need them.
    pub removed_networks: Vec<Network>,
    /// The ports that are newly published, with their services. No process may use them.
    pub opens: Vec<(Name, Publish)>,
    /// What the user may not expect.
    pub warnings: Vec<String>,
}

/// Plans the changes, and checks that the managers will accept them. `random` draws the ids of new objects.
///
/// # Errors
/// The first obstacle, with the line and key that it concerns.
pub fn plan(
    manifest: &Manifest,
    prune: bool,
    intent: &Intent,
    members: &Members<'_>,
    mut random: impl FnMut() -> [u8; 16],
) -> Result<Plan, ApiError> {
    if prune && manifest.name.is_none() {
        let cause = format!("{}: --prune needs a name, to tell what this file has created", manifest.file);
        return Err(invalid(cause, "add a line such as `name: shop` to the file, or give --name"));
    }
    let networks = intent.networks.values().map(|network| (network.name.as_str(), network.id)).collect();
    let mut planner = Planner { manifest, intent, members, networks, plan: Plan::default() };
    for network in &manifest.networks {
        planner.network(network, &mut random)?;
    }
    for service in &manifest.services {
        planner.service(service, &mut random)?;
    }
    manifest.policies.iter().try_for_each(|policy| planner.policy(policy))?;
    manifest.floating.iter().try_for_each(|address| planner.floating(address))?;
    if prune {
        planner.prune()?;
    }
    planner.adapt_services_of_labels();
    let mut plan = planner.plan;
    intent.choose_subnets(&mut plan.batch.create_networks)?;
    // The pool must not hand out a subnet that a later network names, and only the later one of two may allow an overlap.
    let has_ipv4 = |network: &CreateNetwork| network.subnets.iter().any(|net| net.addr().is_ipv4());
    plan.batch.create_networks.sort_by_key(|network| (!has_ipv4(network), network.options.allow_overlap));
    manifest.check(&plan.batch, intent)?;
    Ok(plan)
}

struct Planner<'a> {
    manifest: &'a Manifest,
    intent: &'a Intent,
    members: &'a Members<'a>,
    /// The ids that the networks will have.
    networks: BTreeMap<&'a str, NetworkId>,
    plan: Plan,
}

impl<'a> Planner<'a> {
    fn network(
        &mut self,
        request: &'a NetworkCreate,
        random: impl FnOnce() -> [u8; 16],
    ) -> Result<(), ApiError> {
        let (kind, name) = (ObjectKind::Network, &request.name);
        let wanted = match self.intent.network_named(name) {
            None => {
                self.report(kind, name, ApplyResult::Created, Settings::of_network(request).into_new());
                NetworkCreate { labels: self.marked(&request.labels), ..request.clone() }
            }
            Some(present) => {
                let wanted = completed(request, present);
                let differences = Settings::of_network(&network_request(present))
                    .differences(&Settings::of_network(&wanted));
                if differences.is_empty() {
                    self.report(kind, name, ApplyResult::Unchanged, differences);
                    return Ok(());
                }
                self.check_owner(
                    ["networks", name.as_str()],
                    &request.labels,
                    &present.labels,
                    &differences,
                )?;
                let is_replaced =
                    differences.iter().any(|difference| FIXED.contains(&difference.key.as_str()));
                self.report(kind, name, ApplyResult::Changed, differences);
                if !is_replaced {
                    let NetworkCreate { options, labels, .. } = wanted;
                    self.plan.batch.update_networks.push(UpdateNetwork { id: present.id, options, labels });
                    return Ok(());
                }
                self.remove_network(present);
                wanted
            }
        };
        let id = NetworkId::from_bytes(random());
        self.networks.insert(name.as_str(), id);
        let NetworkCreate { name, subnets, gateways, options, labels } = wanted;
        self.plan.warnings.extend(warning_of_docker_pool(&subnets).map(|warning| warning.to_string()));
        self.plan.batch.create_networks.push(CreateNetwork { id, name, subnets, gateways, options, labels });
        Ok(())
    }

    fn service(
        &mut self,
        request: &ServiceCreate,
        random: impl FnOnce() -> [u8; 16],
    ) -> Result<(), ApiError> {
        let (kind, name) = (ObjectKind::Service, &request.name);
        let present = self.intent.service_named(name);
        let wanted = self.wanted_service(request, present)?;
        let networks = self.network_ids(&wanted)?;
        let mut open = Vec::new();
        if let Some(present) = present {
            let differences = Settings::of_service(&service_request(self.intent, present))
                .differences(&Settings::of_service(&wanted));
            if differences.is_empty() && networks.iter().all(|id| present.networks.contains(id)) {
                self.report(kind, name, ApplyResult::Unchanged, differences);
                return Ok(());
            }
            self.check_owner(["services", name.as_str()], &request.labels, &present.labels, &differences)?;
            self.report(kind, name, ApplyResult::Changed, differences);
            self.warn_of_lost_backends(present, &networks);
            open = self.members.open_ports(present);
        } else {
            self.report(kind, name, ApplyResult::Created, Settings::of_service(request).into_new());
        }
        let opens = request.publish.iter().filter(|port| !open.contains(port));
        self.plan.opens.extend(opens.map(|port| (name.clone(), *port)));
        let id = present.map_or_else(|| ServiceId::from_bytes(random()), |present| present.id);
        let ServiceCreate { name, publish, options, labels, .. } = wanted;
        self.plan.batch.put_services.push(CreateService { id, name, networks, publish, options, labels });
        Ok(())
    }

    fn policy(&mut self, request: &Policy) -> Result<(), ApiError> {
        let (present, mut wanted) = (self.intent.policies.get(&request.name), request.clone());
        wanted.labels =
            present.map_or_else(|| request.labels.clone(), |it| keep_owner(&request.labels, &it.labels));
        let before = present.map(|it| (policies::settings(it), &it.labels));
        let change =
            self.compare(("policies", &request.name), &request.labels, before, &policies::settings(&wanted))?;
        if change.result != ApplyResult::Unchanged {
            // So a manifest owns the policy that has learned its rules, once it has replaced that.
            wanted.labels = self.marked(&wanted.labels);
            self.plan.batch.put_policies.push(wanted);
        }
        self.plan.policies.push(change);
        Ok(())
    }

    fn floating(&mut self, request: &FloatingAddress) -> Result<(), ApiError> {
        let (present, mut wanted) = (self.intent.floating.get(&request.name), request.clone());
        wanted.labels =
            present.map_or_else(|| request.labels.clone(), |it| keep_owner(&request.labels, &it.labels));
        let before = present.map(|it| (floating::settings(it), &it.labels));
        let change = self.compare(
            ("addresses", &request.name),
            &request.labels,
            before,
            &floating::settings(&wanted),
        )?;
        if change.result == ApplyResult::Created {
            wanted.labels = self.marked(&wanted.labels);
        }
        self.plan.batch.put_floating.extend((change.result != ApplyResult::Unchanged).then_some(wanted));
        self.plan.floating.push(change);
        Ok(())
    }

    /// What happens to an object in a section, given its keys with their values.
    fn compare(
        &self,
        (section, name): (&str, &Name),
        labels: &Labels,
        present: Option<(BTreeSet<(String, String)>, &Labels)>,
        to: &BTreeSet<(String, String)>,
    ) -> Result<AppliedChange, ApiError> {
        let (from, owner) = present.unzip();
        let differences = item_differences(&from.unwrap_or_default(), to);
        let result = match owner {
            None => ApplyResult::Created,
            Some(_) if differences.is_empty() => ApplyResult::Unchanged,
            Some(owner) => self
                .check_owner([section, name.as_str()], labels, owner, &differences)
                .map(|()| ApplyResult::Changed)?,
        };
        Ok(AppliedChange::new(name.clone(), result, differences))
    }

    fn warn_of_lost_backends(&mut self, service: &Service, networks: &[NetworkId]) {
        let lost = self.members.left_behind(service, networks);
        if let Some(example) = lost.first() {
            let (name, count) = (&service.name, lost.len());
            self.plan
                .warnings
                .push(format!("the service {name} loses {count} of its running backends, such as {example}"));
        }
    }

    /// The containers of a service that follows labels decide about all that the manifest does not name. If the manifest says that it
    /// follows them, they also decide about its networks.
    fn wanted_service(
        &self,
        request: &ServiceCreate,
        present: Option<&Service>,
    ) -> Result<ServiceCreate, ApiError> {
        let follows = Service::marks_as_following(&request.labels);
        if follows && !request.publish.is_empty() && !request.labels.contains_key(Service::OPERATORS_PORTS) {
            let hint = format!("remove `publish`, or the label {}", Service::FOLLOWS_LABELS.0);
            let error = invalid("the service follows labels, so its containers publish its ports", hint);
            return Err(self.manifest.locate_service(&request.name, "publish", None, error));
        }
        let Some(present) = present else {
            return Ok(ServiceCreate { labels: self.marked(&request.labels), ..request.clone() });
        };
        let mut wanted =
            ServiceCreate { labels: keep_owner(&request.labels, &present.labels), ..request.clone() };
        let written = self.manifest.lines.below("services").below(request.name.as_str());
        let stays = present.follows_labels() && !request.labels.contains_key(Service::FOLLOWS_LABELS.0);
        let options =
            declared::named_options(&request.options, |key| written.has(key) || !(stays || follows));
        let mut named =
            ServiceChange { options, labels_add: request.labels.clone(), ..ServiceChange::default() };
        if follows && present.follows_labels() {
            wanted.networks = service_request(self.intent, present).networks;
        }
        if stays {
            let kept =
                present.shown_labels().into_iter().filter(|(key, _)| KEPT_LABELS.contains(&key.as_str()));
            wanted.labels = kept.chain(wanted.labels).collect();
            let networks = self.network_ids(request)?;
            named.networks_add =
                networks.iter().filter(|id| !present.networks.contains(id)).copied().collect();
            named.networks_rm =
                present.networks.iter().filter(|id| !networks.contains(id)).copied().collect();
        }
        if stays && written.has("publish") {
            self.intent.check_level(Level::EIGHTH)?;
            wanted.labels.insert(Service::OPERATORS_PORTS.to_owned(), "1-65535/tcp,1-65535/udp".to_owned());
        } else if stays || follows {
            let after = Service { labels: wanted.labels.clone(), ..present.clone() };
            wanted.publish.extend(present.publish.iter().filter(|port| after.leaves_to_labels(port)));
        }
        if stays || follows {
            let pinned = if stays { named.options.clone() } else { Default::default() };
            declared::keep_chosen(present, &pinned, &mut wanted.options, &mut wanted.labels);
        }
        declared::take_over(self.members, present, &mut named)?;
        wanted.labels.extend(named.labels_add);
        Ok(wanted)
    }

    fn network_ids(&self, service: &ServiceCreate) -> Result<Vec<NetworkId>, ApiError> {
        let id = |(item, name): (usize, &String)| {
            self.networks.get(name.as_str()).copied().ok_or_else(|| {
                let error = ApiError::new(ErrorCode::NotFound, format!("no network is called {name:?}"))
                    .hint(
                        "add it to the file's `networks`; `overlayctl network ls` lists those of the cluster",
                    );
                self.manifest.locate_service(&service.name, "networks", Some(item), error)
            })
        };
        service.networks.iter().enumerate().map(id).collect()
    }

    fn prune(&mut self) -> Result<(), ApiError> {
        let (manifest, intent) = (self.manifest, self.intent);
        let is_own = |labels: &Labels| {
            labels.get(OWNER).map(String::as_str) == manifest.name.as_ref().map(Name::as_str)
        };
        let removed = |name: &Name| AppliedChange::new(name.clone(), ApplyResult::Removed, Vec::new());
        let is_listed = |name: &Name| manifest.floating.iter().any(|it| it.name == *name);
        for address in intent.floating.values().filter(|it| is_own(&it.labels) && !is_listed(&it.name)) {
            self.plan.batch.remove_floating.push(address.name.clone());
            self.plan.floating.push(removed(&address.name));
        }
        let listed: BTreeSet<&Name> = manifest.policies.iter().map(|policy| &policy.name).collect();
        for policy in intent.policies.values().filter(|it| is_own(&it.labels) && !listed.contains(&it.name)) {
            self.plan.batch.remove_policies.push(policy.name.clone());
            self.plan.policies.push(removed(&policy.name));
        }

        let listed: BTreeSet<&Name> = manifest.services.iter().map(|service| &service.name).collect();
        let mut services: Vec<&Service> =
            intent.services.values().filter(|it| is_own(&it.labels) && !listed.contains(&it.name)).collect();
        services.sort_by_key(|service| &service.name);
        for service in services {
            self.warn_of_lost_backends(service, &[]);
            self.remove_service(service);
        }

        let listed: BTreeSet<&Name> = manifest.networks.iter().map(|network| &network.name).collect();
        let mut networks: Vec<&Network> =
            intent.networks.values().filter(|it| is_own(&it.labels) && !listed.contains(&it.name)).collect();
        networks.sort_by_key(|network| &network.name);
        for network in networks {
            for service in &manifest.services {
                if let Some(item) = service.networks.iter().position(|name| name == network.name.as_str()) {
                    let cause = format!("--prune would remove the network {}", network.name);
                    let error =
                        invalid(cause, "add it to the file's `networks`, or take the service out of it");
                    return Err(manifest.locate_service(&service.name, "networks", Some(item), error));
                }
            }
            self.report(ObjectKind::Network, &network.name, ApplyResult::Removed, Vec::new());
            self.remove_network(network);
        }
        Ok(())
    }

    /// Services that labels have made outlive their containers. As for single commands, they give up the ports that no
    /// container declares any more, and leave the networks that are removed.
    fn adapt_services_of_labels(&mut self) {
        let taken: Vec<Publish> = self.plan.opens.iter().map(|(_, port)| *port).collect();
        for service in self.intent.services.values().filter(|service| service.follows_labels()) {
            let batch = &mut self.plan.batch;
            let keeps = |port: &Publish| {
                Publish::first_shared(&[*port], &taken).is_none() || self.members.is_open(service, port)
            };
            if let Some(put) = batch.put_services.iter_mut().find(|put| put.id == service.id) {
                let after = Service { labels: put.labels.clone(), ..service.clone() };
                put.publish.retain(|port| !after.leaves_to_labels(port) || keeps(port));
                continue;
            }
            let CreateService { id, name, mut networks, mut publish, options, labels } =
                service.clone().into();
            publish.retain(keeps);
            networks.retain(|network| !batch.remove_networks.contains(network));
            if batch.remove_services.contains(&id)
                || (&networks, &publish) == (&service.networks, &service.publish)
            {
                continue;
            }
            if networks.is_empty() {
                self.remove_service(service);
            } else {
                batch.put_services.push(CreateService { id, name, networks, publish, options, labels });
            }
        }
    }

    /// Two manifests that disagree would undo each other's changes at each run.
    fn check_owner(
        &self,
        keys: [&str; 2],
        wanted: &Labels,
        present: &Labels,
        differences: &[Difference],
    ) -> Result<(), ApiError> {
        let (Some(name), Some(owner)) = (&self.manifest.name, present.get(OWNER)) else { return Ok(()) };
        if owner == name.as_str() || wanted.contains_key(OWNER) {
            return Ok(());
        }
        differs(&format!("it belongs to the manifest {owner:?}"), differences).map_err(|error| {
            let hint =
                format!("change it in that manifest, or take it over with the label `{OWNER}: {name}`");
            self.manifest.locate(&keys, None, error.hint(hint))
        })
    }

    /// The labels of a new object.
    fn marked(&self, labels: &Labels) -> Labels {
        let owner = self.manifest.name.iter().map(|name| (OWNER.to_owned(), name.to_string()));
        owner.chain(labels.clone()).collect()
    }

    fn remove_network(&mut self, network: &Network) {
        self.plan.batch.remove_networks.push(network.id);
        self.plan.removed_networks.push(network.clone());
    }

    fn remove_service(&mut self, service: &Service) {
        self.plan.batch.remove_services.push(service.id);
        self.report(ObjectKind::Service, &service.name, ApplyResult::Removed, Vec::new());
    }

    fn report(&mut self, kind: ObjectKind, name: &Name, result: ApplyResult, differences: Vec<Difference>) {
        self.plan.objects.push(AppliedObject { kind, name: name.clone(), result, differences });
    }
}
