//! A release: all that it takes to deploy a project as it was, without its sources.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use overlay_api::model::NodeId;
use overlay_core::cluster::model::release::UNNAMED;
use overlay_core::services::manifest::Strictness;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::EditedFiles;
use crate::compose::json::{entries, items, text};
use crate::compose::project::Scale;
use crate::compose::revision::is_same;
use crate::compose::{
    ClusterSurvey, ComposeContainer, ComposeError, ComposeService, Fingerprint, POLICIES_KEY, Project,
    ProjectPlan, SECRETS_LABEL, ServicePlan, SurveyedHost, sha256,
};

/// What a project ran after an `up` that succeeded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Release {
    /// The runs of `up` that have deployed its services, from the oldest on. After one for the whole project, that is the only one.
    pub parts: Vec<ReleasePart>,
    /// The services that ran too, and of which nothing is recorded.
    unrecorded: BTreeSet<String>,
    /// Its files in writable mounts.
    #[serde(skip_serializing_if = "EditedFiles::is_empty")]
    pub edited: EditedFiles,
}

/// What one run of `up` has deployed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleasePart {
    /// The time of the run, as text for users.
    pub time: String,
    /// The two outputs of Compose that [`Project::read`] has parsed.
    pub(super) outputs: [String; 2],
    folder: PathBuf,
    /// The fingerprint of each of [`ComposeService::copies`](crate::compose::ComposeService::copies).
    pub copies: BTreeMap<PathBuf, String>,
    /// The value of each of [`Project::secret_variables`].
    pub variables: BTreeMap<String, String>,
    /// The digest of the policies.
    policies: String,
    /// Whether the run was for all services of its file.
    pub(super) is_whole: bool,
    pub(super) services: BTreeMap<String, DeployedService>,
    /// Whether the first run of a tool would change its containers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_idle_tools: bool,
    /// The workers on whose word it rests, if neither a digest nor a trusted host has confirmed it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) vouchers: BTreeSet<NodeId>,
    /// The [settings](super::settings) of its services, as far as a host has supplied them.
    #[serde(skip)]
    pub(super) settings: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DeployedService {
    /// The digest of its [settings](super::settings).
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) digest: String,
    pub(super) revision: String,
    /// The digest of the placement, which the revision leaves out.
    placement: String,
    /// The number of replicas, or `None` for a global service.
    replicas: Option<usize>,
    /// The image of its containers, for each architecture.
    images: BTreeSet<KeptImage>,
    /// The images of its hooks and mounts.
    other_images: BTreeSet<KeptImage>,
    /// The names of the variables of its secrets and configs.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    variables: BTreeSet<String>,
}

/// The image that a name has stood for on the hosts of one architecture.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptImage {
    /// The name.
    pub name: String,
    /// The hosts' architecture.
    pub architecture: String,
    /// The image's fingerprint.
    pub fingerprint: String,
    /// The name under which a registry may have it.
    pub digest: Option<String>,
    /// Its platform, if the file names one.
    pub platform: Option<String>,
}

impl Release {
    /// The release once `part` is deployed, and the `removed` services are gone.
    pub(super) fn after(
        before: Option<&Self>,
        part: ReleasePart,
        plan: &ProjectPlan<'_>,
        hosts: &[SurveyedHost],
        removed: &BTreeSet<String>,
    ) -> Self {
        let mut parts = before.map(|release| release.parts.clone()).unwrap_or_default();
        for earlier in &mut parts {
            // A service that has neither containers nor a place in the file any more must not come back.
            let is_gone = |name: &String| part.is_whole && !running(hosts).contains(name.as_str());
            earlier.services.retain(|name, _| !part.has(name) && !removed.contains(name) && !is_gone(name));
        }
        parts.retain(|earlier| !earlier.services.is_empty());
        parts.push(part);
        let is_unrecorded =
            |name: &&str| !removed.contains(*name) && !parts.iter().any(|part| part.has(name));
        let unrecorded = running(hosts).into_iter().filter(is_unrecorded).map(str::to_owned).collect();
        let edited = before.map(|release| release.edited.after(plan)).unwrap_or_default();
        Self { parts, unrecorded, edited }
    }

    /// The names of its services.
    pub fn services(&self) -> BTreeSet<&String> {
        self.parts.iter().flat_map(|part| part.services.keys()).collect()
    }

    /// The services that have containers now, and had none then.
    pub fn later_services(&self, hosts: &[SurveyedHost]) -> BTreeSet<String> {
        let later = hosts.iter().flat_map(SurveyedHost::containers).map(ComposeContainer::service);
        let later = later.filter(|name| self.service(name).is_none() && !self.unrecorded.contains(*name));
        later.map(str::to_owned).collect()
    }

    /// Whether it is another release than the one `before`. The containers of the `changed` services were touched since.
    pub(super) fn differs_from(&self, before: &Self, changed: &BTreeSet<String>) -> bool {
        let differs = |name: &&String| match (self.service(name), before.service(name)) {
            (Some(now), Some(then)) => {
                now.differs_from(then) || changed.contains(*name) && now.layout() != then.layout()
            }
            _ => changed.contains(*name),
        };
        let policies = |release: &Self| release.parts.last().map(|part| part.policies.clone());
        self.services().union(&before.services()).any(differs)
            || !self.with_other_inputs(before).is_disjoint(changed)
            || !changed.is_empty() && (policies(self) != policies(before) || self.edited != before.edited)
    }

    /// The services that have other inputs than in another release. Inputs are what a container gets although its labels do not show
    /// it: the variables of its secrets and configs, and the images of its hooks and mounts.
    pub(super) fn with_other_inputs(&self, other: &Self) -> BTreeSet<String> {
        let differs = |name: &String| {
            let [ours, theirs] = [self.part_with(name)?, other.part_with(name)?];
            let [now, then] = [ours, theirs].map(|part| &part.services[name]);
            let mut variables = now.variables.union(&then.variables);
            Some(
                variables.any(|variable| ours.variables.get(variable) != theirs.variables.get(variable))
                    || has_other_image(&now.other_images, &then.other_images),
            )
        };
        self.services().into_iter().filter(|name| differs(name) == Some(true)).cloned().collect()
    }

    /// The values of the variables of a service's secrets and configs.
    pub fn variables_of(&self, service: &str) -> Option<&BTreeMap<String, String>> {
        self.part_with(service).map(|part| &part.variables)
    }

    /// The services whose secrets have other values in the project, and whose containers are too old to have a label that tells.
    pub fn with_former_secrets(&self, project: &Project, hosts: &[SurveyedHost]) -> BTreeSet<String> {
        let differs = |service: &&ComposeService| {
            let mut containers = hosts.iter().flat_map(|host| host.containers_of(&service.name));
            let values = |name| project.variables.get(name).zip(self.variables_of(&service.name)?.get(name));
            containers.any(|it| it.label(SECRETS_LABEL).is_empty())
                && project.variables_of(service).filter_map(values).any(|(now, then)| now != then)
        };
        project.services.values().filter(differs).map(|service| service.name.clone()).collect()
    }

    fn part_with(&self, service: &str) -> Option<&ReleasePart> {
        self.parts.iter().find(|part| part.has(service))
    }

    /// Its services, each with where and how often it runs.
    pub(super) fn layout(&self) -> BTreeMap<&String, (&str, Option<usize>)> {
        self.parts
            .iter()
            .flat_map(|part| &part.services)
            .map(|(name, service)| (name, service.layout()))
            .collect()
    }

    /// Whether one of its services has containers, and none of them is of this release.
    pub(super) fn is_displaced(&self, hosts: &[SurveyedHost]) -> bool {
        self.parts.iter().filter(|part| !part.has_idle_tools).flat_map(|part| &part.services).any(
            |(name, service)| {
                let mut containers = hosts.iter().flat_map(|host| host.containers_of(name)).peekable();
                containers.peek().is_some() && !containers.any(|container| service.has_made(container))
            },
        )
    }

    fn service(&self, name: &str) -> Option<&DeployedService> {
        self.parts.iter().find_map(|part| part.services.get(name))
    }
}

/// The services that have containers, also on hosts that do not answer.
fn running(hosts: &[SurveyedHost]) -> BTreeSet<&str> {
    hosts.iter().flat_map(SurveyedHost::services).collect()
}

impl ReleasePart {
    /// Records what a plan deploys. The hosts of `cluster` have got its images.
    pub fn new(project: &Project, cluster: &ClusterSurvey, plan: &ProjectPlan<'_>) -> Self {
        let service =
            |it: &ServicePlan<'_>| (it.service.name.clone(), DeployedService::new(project, cluster, it));
        Self {
            outputs: project.outputs.clone(),
            folder: project.folder.clone(),
            copies: cluster.copies.clone(),
            variables: project.variables.clone(),
            policies: Fingerprint::of(project.document[POLICIES_KEY].clone()),
            is_whole: plan.services.len() == project.services.len(),
            services: plan.services.iter().map(service).collect(),
            has_idle_tools: project.has_idle_tools,
            ..Self::default()
        }
    }

    /// The project as its file was then.
    ///
    /// # Errors
    /// The record is damaged, or has a setting that this version refuses.
    pub fn project(&self) -> Result<Project, ComposeError> {
        let [config, unresolved] = &self.outputs;
        let mut project =
            Project::read_as(config, unresolved, &self.folder, Strictness::AsWritten, &BTreeSet::new())?;
        project.variables.clone_from(&self.variables);
        for (name, service) in &self.services {
            project.service(name)?;
            service.replicas.map_or(Ok(()), |replicas| project.scale(name, replicas))?;
        }
        Ok(project)
    }

    /// The names of the services that it still stands for.
    pub fn services(&self) -> BTreeSet<String> {
        self.services.keys().cloned().collect()
    }

    /// The services that a rollback deploys. It leaves out those without settings that the `current` release is known to have too.
    pub fn deployable(&self, current: &Release) -> BTreeSet<String> {
        let is_needed = |(name, service): &(&String, &DeployedService)| {
            self.settings.contains_key(*name)
                || service.revision == UNNAMED && !service.images.is_empty()
                || current
                    .service(name)
                    .is_none_or(|now| now.differs_from(service) || now.layout() != service.layout())
        };
        self.services.iter().filter(is_needed).map(|(name, _)| name.clone()).collect()
    }

    /// The images of those services.
    pub fn images(&self) -> BTreeSet<&KeptImage> {
        self.services
            .values()
            .flat_map(|service| service.images.iter().chain(&service.other_images))
            .collect()
    }

    /// Restores the inputs of the release `before` for the services that have not `changed`. New inputs do not reach them.
    pub(super) fn keep_inputs(&mut self, before: &Release, changed: &BTreeSet<String>) {
        let renewed = self.services.iter().filter(|(name, _)| changed.contains(*name));
        let arrived = BTreeSet::from_iter(renewed.flat_map(|(_, service)| service.variables.clone()));
        for (name, service) in self.services.iter_mut().filter(|(name, _)| !changed.contains(*name)) {
            let Some(part) = before.part_with(name) else { continue };
            // A service without containers gets a new id from each command, which makes no new release.
            if service.images.is_empty() {
                service.revision.clone_from(&part.services[name].revision);
            } else if !is_same(&part.services[name].revision, &service.revision) {
                continue;
            }
            service.other_images.clone_from(&part.services[name].other_images);
            for variable in service.variables.difference(&arrived) {
                self.variables.extend(part.variables.get(variable).map(|it| (variable.clone(), it.clone())));
            }
        }
    }

    pub(super) fn has(&self, service: &str) -> bool {
        self.services.contains_key(service)
    }
}

impl DeployedService {
    fn new(project: &Project, cluster: &ClusterSurvey, plan: &ServicePlan<'_>) -> Self {
        let service = plan.service;
        let mut images = BTreeMap::new();
        for (host, on_host) in plan.hosts.iter().filter(|(_, on_host)| on_host.count > 0) {
            let Some(survey) = cluster.hosts[*host].survey() else { continue };
            let architecture = survey.engine.image_architecture();
            for wanted in project.images_of(service) {
                // A host on which nothing starts may have another image under the name than its containers run.
                let container = on_host.kept.first().filter(|_| wanted.name == service.image);
                let named = survey.images.get(wanted.name);
                let fingerprint = container.map(|it| it.image_fingerprint().to_owned());
                let Some(fingerprint) = fingerprint.or_else(|| Some(named?.fingerprint())) else { continue };
                let kept = images.entry((wanted.name, architecture)).or_insert_with(|| KeptImage {
                    name: wanted.name.to_owned(),
                    architecture: architecture.to_owned(),
                    fingerprint,
                    digest: None,
                    platform: wanted.platform.map(str::to_owned),
                });
                let named = named.filter(|image| image.fingerprint() == kept.fingerprint);
                kept.digest = kept.digest.take().or_else(|| named?.digest(wanted.name).map(str::to_owned));
            }
        }
        let (images, other_images) = images.into_values().partition(|image| image.name == service.image);
        let deploy = &project.document["services"][&service.name]["deploy"];
        Self {
            digest: String::new(),
            revision: plan.revision.clone(),
            placement: Fingerprint::of(json!(BTreeMap::from_iter(entries(&deploy["placement"])))),
            replicas: match service.deploy.scale {
                Scale::Replicas(replicas) => Some(replicas),
                Scale::Global => None,
            },
            images,
            other_images,
            variables: project.variables_of(service).map(str::to_owned).collect(),
        }
    }

    fn differs_from(&self, other: &Self) -> bool {
        !is_same(&self.revision, &other.revision) || has_other_image(&self.images, &other.images)
    }

    fn layout(&self) -> (&str, Option<usize>) {
        (&self.placement, self.replicas)
    }

    fn has_made(&self, container: &ComposeContainer) -> bool {
        let has_image = self.images.iter().any(|image| image.fingerprint == container.image_fingerprint());
        (is_same(container.revision(), &self.revision) || self.revision == UNNAMED)
            && (has_image || self.images.is_empty())
    }
}

/// Whether a name stands for another image on the hosts of an architecture.
fn has_other_image(now: &BTreeSet<KeptImage>, then: &BTreeSet<KeptImage>) -> bool {
    let differ = |one: &KeptImage, other: &KeptImage| {
        one.name == other.name
            && one.architecture == other.architecture
            && one.fingerprint != other.fingerprint
    };
    now.iter().any(|one| then.iter().any(|other| differ(one, other)))
}

impl Project {
    /// The variables that configs and secrets take their content from. Compose's output has only their names.
    pub fn secret_variables(&self) -> BTreeSet<&str> {
        let definitions = ["configs", "secrets"].into_iter().flat_map(|kind| entries(&self.document[kind]));
        definitions.filter_map(|(_, definition)| definition["environment"].as_str()).collect()
    }

    fn variables_of<'a>(&'a self, service: &'a ComposeService) -> impl Iterator<Item = &'a str> {
        let definitions = ["configs", "secrets"].into_iter().flat_map(move |kind| {
            items(service.setting(kind)).iter().map(move |it| &self.document[kind][text(&it["source"])])
        });
        definitions.filter_map(|definition| definition["environment"].as_str())
    }

    /// The digest of the variables of a service's secrets and configs, unless it has none or one is not set. The revision salts it.
    pub(in crate::compose) fn secrets_digest(&self, plan: &ServicePlan<'_>) -> Option<String> {
        let values = self.variables_of(plan.service).map(|name| self.variables.get(name));
        let values = values.collect::<Option<Vec<_>>>().filter(|values| !values.is_empty())?;
        Some(sha256(json!([plan.revision, values]).to_string()))
    }

    /// Whether a container is known to have got other values than these.
    pub(in crate::compose) fn has_new_secrets(
        &self,
        plan: &ServicePlan<'_>,
        container: &ComposeContainer,
    ) -> bool {
        let had = container.label(SECRETS_LABEL);
        !had.is_empty() && self.secrets_digest(plan).is_some_and(|digest| digest != had)
    }
}
