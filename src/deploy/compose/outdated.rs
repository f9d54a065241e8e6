//! Decides the [marks](overlay_core::cluster::model::release) by which all nodes know the outdated containers of a host that
//! a deployment could not reach.

use std::collections::BTreeSet;

use overlay_core::cluster::model::release::revision_id;
use overlay_core::cluster::model::release::{Mark, Release, Renewal};
use overlay_core::projects::HostChange;

use super::{ClusterSurvey, ComposeContainer, Footprint, HostPlan, HostSurvey, ServicePlan, SurveyedHost};

/// A change for the host at this place of [`ClusterSurvey::hosts`].
type MarkChange = (usize, HostChange);

/// The changes before the first container of a service starts. On a host that has come back, the new containers must count as
/// current. Its outdated ones stay outdated, because the run may fail.
pub fn marks_before(project: &str, cluster: &ClusterSurvey, plan: &ServicePlan<'_>) -> Vec<MarkChange> {
    let service = &plan.service.name;
    let widened = |(index, on_host): (&usize, &HostPlan<'_>)| {
        let host = &cluster.hosts[*index];
        let architecture = architecture(host.survey()?, plan);
        let images = images(host.survey()?, plan, on_host);
        let mut mark = Mark::of(&host.projects, project, service)?;
        for release in images.iter().filter_map(|image| Release::new(&plan.revision, architecture, image)) {
            if mark.outdates(Some(release)) {
                mark.releases.insert(release);
            }
        }
        // Nobody could tell new containers from the old ones, if their revision has no id.
        mark.renewal = Renewal::Unknown;
        change(*index, host, project, service, Some(mark.to_string()))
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
        let architecture = architecture(survey, plan);
        deployed.extend(images(survey, plan, on_host).into_iter().map(|image| (architecture, image)));
        let running = host.containers_of(service).filter(|container| container.runs());
        replaced.extend(running.map(|container| Release {
            revision: revision_id(container.revision()),
            architecture,
            image: container.image_fingerprint(),
        }));
    }
    let releases =
        deployed.iter().map(|(architecture, image)| Release::new(&plan.revision, architecture, image));
    let mut current = BTreeSet::from_iter(releases.flatten());
    if current.is_empty() {
        current.extend(Release::new(&plan.revision, "", ""));
    }
    let of_host = |(index, host): (usize, &SurveyedHost)| {
        let is_left_out = host.survey().is_none() && host.footprint.services.contains(service);
        let former = Mark::of(&host.projects, project, service).unwrap_or_default();
        let ports = plan.service.ports.everywhere.iter().copied().collect();
        let value = is_left_out.then(|| {
            Mark { ports, ..renewed(&former, &current, &replaced, revision_id(&plan.revision)) }.to_string()
        });
        change(index, host, project, service, value)
    };
    cluster.hosts.iter().enumerate().filter_map(of_host).collect()
}

/// The changes after services were removed from the hosts that have answered. The others stop their containers when they are back.
pub fn marks_of_removal(
    project: &str,
    hosts: &[SurveyedHost],
    is_removed: impl Fn(&str) -> bool,
) -> Vec<MarkChange> {
    let absent = hosts.iter().enumerate().filter(|(_, host)| host.survey().is_none());
    let services = absent
        .flat_map(|(index, host)| host.footprint.services.iter().map(move |service| (index, host, service)));
    let mark = |(index, host, service): (_, _, &String)| {
        change(index, host, project, service, Some(Mark::REMOVED.to_owned()))
    };
    services.filter(|(.., service)| is_removed(service)).filter_map(mark).collect()
}

/// The changes that remove the marks of services without containers on a host, and the [attempt](super::Attempt) once the project
/// has left it.
pub fn obsolete_marks(project: &str, host: &SurveyedHost, footprint: &Footprint) -> Vec<HostChange> {
    let row = host.project(project);
    let gone = row.current.into_keys().filter(|service| !footprint.services.contains(service));
    let mut changes: Vec<_> = gone.map(|service| HostChange::Current(service, None)).collect();
    if footprint.is_empty() && row.attempt.is_some() {
        changes.push(HostChange::Attempt(None));
    }
    changes
}

/// Whether a node has a mark for the service of a container. If not, the container is current.
pub fn is_marked(host: &SurveyedHost, project: &str, container: &ComposeContainer) -> bool {
    Mark::of(&host.projects, project, container.service()).is_some()
}

/// Whether the mark of its node outdates a container. `image_architecture` is empty if it is unknown.
pub fn is_outdated(
    host: &SurveyedHost,
    project: &str,
    container: &ComposeContainer,
    image_architecture: &str,
) -> bool {
    let release = Release::new(container.revision(), image_architecture, container.image_fingerprint());
    Mark::of(&host.projects, project, container.service()).is_some_and(|mark| mark.outdates(release))
}

/// Whether a healthy container on a node without a mark has the same release. It is current then, whatever its own node's mark
/// says: see [`overlay_core::services::outdated::among`].
pub fn is_deployed_elsewhere(hosts: &[SurveyedHost], project: &str, container: &ComposeContainer) -> bool {
    let unmarked = hosts.iter().filter(|host| !is_marked(host, project, container));
    unmarked.flat_map(|host| host.containers_of(container.service())).any(|other| {
        other.status() == "running"
            && other.health().is_none_or(|health| health == "healthy")
            && !other.revision().is_empty()
            && other.revision() == container.revision()
            && other.image_fingerprint() == container.image_fingerprint()
    })
}

/// Returns the fingerprints of a host's images after the plan. Where no container starts, the name may stand for another image than
/// they run.
fn images(survey: &HostSurvey, plan: &ServicePlan<'_>, on_host: &HostPlan<'_>) -> Vec<String> {
    let named = survey.images.get(&plan.service.image).filter(|_| on_host.starts());
    let kept = on_host.kept.iter().map(|container| container.image_fingerprint().to_owned());
    kept.chain(named.map(|image| image.fingerprint())).collect()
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
    let mut mark = Mark { releases: current.clone(), ..Mark::default() };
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

fn change(
    index: usize,
    host: &SurveyedHost,
    project: &str,
    service: &str,
    mark: Option<String>,
) -> Option<MarkChange> {
    (host.project(project).current.get(service) != mark.as_ref())
        .then(|| (index, HostChange::Current(service.to_owned(), mark)))
}
