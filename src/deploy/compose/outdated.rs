//! Decides the [marks](overlay_core::cluster::typed::release) by which all nodes know the outdated containers of a host that
//! a deployment could not reach.

use std::collections::BTreeSet;

use overlay_api::model::Labels;
use overlay_core::cluster::typed::release::{Mark, Release, Renewal};

use super::{
    AttemptLabel, ClusterSurvey, ComposeContainer, Footprint, HostPlan, HostSurvey, ServicePlan, SurveyedHost,
};

/// A change of a node's label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkChange {
    /// The host, by its place in [`ClusterSurvey::hosts`].
    pub host: usize,
    /// The label's key.
    pub key: String,
    /// Its value. `None` removes it.
    pub value: Option<String>,
}

/// The changes before the first container of a service starts. On a host that has come back, the new containers must count as
/// current. Its outdated ones stay outdated, because the run may fail.
pub fn marks_before(project: &str, cluster: &ClusterSurvey, plan: &ServicePlan<'_>) -> Vec<MarkChange> {
    let service = &plan.service.name;
    let widened = |(index, _): (&usize, &HostPlan<'_>)| {
        let host = &cluster.hosts[*index];
        let images = images(host.survey()?, plan, &plan.hosts[index]);
        let mut mark = Mark::of(&host.node.labels, project, service)?;
        for release in images.iter().filter_map(|image| image.release(plan)) {
            if mark.outdates(Some(release)) {
                mark.releases.insert(release);
            }
        }
        // An agent of 0.2.0 tells no releases, so nobody could tell its new containers from the old ones.
        mark.renewal = Renewal::Unknown;
        change(*index, host, Mark::key(project, service), Some(mark.to_string()))
    };
    plan.hosts.iter().filter(|(_, on_host)| on_host.starts()).filter_map(widened).collect()
}

/// The changes after a service has succeeded. The hosts that have answered have only current containers now.
pub fn marks_after(project: &str, cluster: &ClusterSurvey, plan: &ServicePlan<'_>) -> Vec<MarkChange> {
    let service = &plan.service.name;
    let mut deployed = Vec::new();
    let mut replaced = Vec::new();
    for (index, on_host) in &plan.hosts {
        let host = &cluster.hosts[*index];
        let Some(survey) = host.survey() else { continue };
        deployed.extend(images(survey, plan, on_host));
        let running = host.containers_of(service).filter(|container| container.runs());
        let architecture = architecture(survey, plan);
        replaced.extend(running.map(|container| Release {
            revision: container.revision(),
            architecture,
            image: container.image_fingerprint(),
        }));
    }
    let mut current = BTreeSet::from_iter(deployed.iter().filter_map(|image| image.release(plan)));
    if current.is_empty() {
        current.extend(Release::new(&plan.revision, "", ""));
    }
    let of_host = |(index, host): (usize, &SurveyedHost)| {
        let is_left_out = host.survey().is_none() && host.footprint.services.contains(service);
        let former = Mark::of(&host.node.labels, project, service).unwrap_or_default();
        let value = is_left_out.then(|| renewed(&former, &current, &replaced, &plan.revision).to_string());
        change(index, host, Mark::key(project, service), value)
    };
    cluster.hosts.iter().enumerate().filter_map(of_host).collect()
}

/// The keys of the marks on a node whose services have no containers there any more, and of the [`AttemptLabel`] once the
/// project has left the node.
pub fn obsolete_marks(project: &str, node_labels: &Labels, footprint: &Footprint) -> Vec<String> {
    let marked = Mark::services(node_labels).filter(|(owner, _)| *owner == project);
    let gone = marked.filter(|(_, service)| !footprint.services.contains(*service));
    let attempt = footprint.is_empty().then(|| AttemptLabel::of(project).key);
    let attempt = attempt.filter(|key| node_labels.contains_key(key));
    gone.map(|(_, service)| Mark::key(project, service)).chain(attempt).collect()
}

/// Whether a node has a mark for the service of a container. If not, the container is current.
pub fn is_marked(node_labels: &Labels, project: &str, container: &ComposeContainer) -> bool {
    Mark::of(node_labels, project, container.service()).is_some()
}

/// Whether the mark of its node outdates a container. `image_architecture` is empty if it is unknown.
pub fn is_outdated(
    node_labels: &Labels,
    project: &str,
    container: &ComposeContainer,
    image_architecture: &str,
) -> bool {
    let release = Release::new(container.revision(), image_architecture, container.image_fingerprint());
    Mark::of(node_labels, project, container.service()).is_some_and(|mark| mark.outdates(release))
}

/// Whether a healthy container on a node without a mark has the same release. It is current then, whatever its own node's mark
/// says: see [`overlay_core::services::outdated::among`].
pub fn is_deployed_elsewhere(hosts: &[SurveyedHost], project: &str, container: &ComposeContainer) -> bool {
    let unmarked = hosts.iter().filter(|host| !is_marked(&host.node.labels, project, container));
    unmarked.flat_map(|host| host.containers_of(container.service())).any(|other| {
        other.status() == "running"
            && other.health().is_none_or(|health| health == "healthy")
            && !other.revision().is_empty()
            && other.revision() == container.revision()
            && other.image_fingerprint() == container.image_fingerprint()
    })
}

/// An image of the containers that a host has in the end.
struct DeployedImage<'a> {
    architecture: &'a str,
    fingerprint: String,
}

impl DeployedImage<'_> {
    fn release<'a>(&'a self, plan: &'a ServicePlan<'_>) -> Option<Release<'a>> {
        Release::new(&plan.revision, self.architecture, &self.fingerprint)
    }
}

/// Where no container starts, the image's name may stand for another image than the containers have.
fn images<'a>(
    survey: &'a HostSurvey,
    plan: &ServicePlan<'_>,
    on_host: &HostPlan<'_>,
) -> Vec<DeployedImage<'a>> {
    let named = survey.images.get(&plan.service.image).filter(|_| on_host.starts());
    let kept = on_host.kept.iter().map(|container| container.image_fingerprint().to_owned());
    let architecture = architecture(survey, plan);
    let fingerprints = kept.chain(named.map(|image| image.fingerprint()));
    fingerprints.map(|fingerprint| DeployedImage { architecture, fingerprint }).collect()
}

fn architecture<'a>(survey: &'a HostSurvey, plan: &ServicePlan<'_>) -> &'a str {
    let image = survey.images.get(&plan.service.image);
    image.map_or_else(|| survey.engine.image_architecture(), |image| image.architecture.as_str())
}

/// The mark that follows the `former` one of a host that is away. `before` are the releases that ran on the other hosts.
fn renewed<'a>(
    former: &Mark<'a>,
    current: &BTreeSet<Release<'a>>,
    before: &[Release<'a>],
    revision: &str,
) -> Mark<'a> {
    let mut mark = Mark { releases: current.clone(), renewal: Renewal::Unknown };
    let renewal_since = |old: &Release<'_>| match mark.outdates(Some(*old)) {
        false => Renewal::Unknown,
        true if old.revision == revision => Renewal::Image,
        true => Renewal::Settings,
    };
    // A mark that has a current release may also have those of runs that failed.
    let superseded = former.releases.iter().filter(|_| former.releases.is_disjoint(current));
    let renewal = before.iter().chain(superseded).map(renewal_since).max().unwrap_or_default();
    if renewal < Renewal::Image {
        let is_unlisted = |old: &&Release<'_>| {
            old.revision == revision
                && !old.image.is_empty()
                && current.iter().all(|it| it.architecture != old.architecture)
        };
        mark.releases.extend(former.releases.iter().filter(is_unlisted));
    }
    mark.renewal = renewal.max(former.renewal);
    mark
}

fn change(index: usize, host: &SurveyedHost, key: String, value: Option<String>) -> Option<MarkChange> {
    (host.node.labels.get(&key) != value.as_ref()).then_some(MarkChange { host: index, key, value })
}
