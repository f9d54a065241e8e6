//! What makes a container a [spare](overlay_core::spares), and what it needs before a node can start it without Compose.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use overlay_api::model::{Availability, parse_duration};
use overlay_core::cluster::model::Node;
use overlay_core::projects::{Lifetime, Projects};
use overlay_core::spares::{SPARE_LABEL, all_needs, uncovered_needs};
use serde_json::{Map, Value};

use super::json::{items, section, text};
use super::render::has_check;
use super::{
    ComposeContainer, ComposeService, Dependencies, Footprint, HostSurvey, Image, Project, SurveyedHost,
    record_of,
};

/// The `interval` of a spare's health check on a Docker without `start_interval`, in seconds.
const SHORT_INTERVAL: u64 = 2;

/// A config or secret that is no file of the host. Compose writes these into a container when it starts that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InjectedFile {
    /// Its absolute path in the container.
    pub path: String,
    /// Its content.
    pub content: String,
    /// Its permissions.
    pub mode: u32,
    /// Its user and group, if the file names either.
    pub owner: Option<[u64; 2]>,
}

/// A container's role when a host fails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Failover {
    /// For a spare that runs: the hosts that lack containers which take clients.
    pub stands_in_for: Vec<String>,
    /// For a container that runs: whether another host runs its service too, or has a spare that could start, and the same
    /// holds for all that it needs on its host.
    pub survives_host: Option<bool>,
}

/// The services that each service of a project cannot do without.
#[derive(Debug, Clone, Default)]
pub struct RequiredServices(BTreeMap<String, BTreeSet<String>>);

impl RequiredServices {
    /// Reads the dependencies. The project's record wins over labels, because a change of `depends_on` replaces no container.
    pub fn read(project: &str, hosts: &[SurveyedHost]) -> Self {
        let mut needs = BTreeMap::<String, BTreeSet<String>>::new();
        let labelled = Dependencies::of_containers(hosts);
        for (service, other, _) in labelled.edges().filter(|(.., need)| need.condition.is_required) {
            needs.entry(service.to_owned()).or_default().insert(other.to_owned());
        }
        let recorded = record_of(project, hosts).services.into_iter();
        needs.extend(
            recorded.filter(|(_, it)| it.lifetime != Lifetime::Unknown).map(|(name, it)| (name, it.needs)),
        );
        Self(needs)
    }
}

impl Failover {
    /// Judges a container of one of these hosts.
    pub fn of(
        project: &str,
        hosts: &[SurveyedHost],
        needs: &RequiredServices,
        container: &ComposeContainer,
    ) -> Self {
        if !container.runs() {
            return Self::default();
        }
        let service = container.service();
        let assignment = |host: &SurveyedHost, service: &str| host.project(project).spares.remove(service);
        let (own, others): (Vec<_>, Vec<_>) = hosts
            .iter()
            .partition(|host| host.containers().iter().chain(host.spares()).any(|it| it.id == container.id));
        let serving = |host: &SurveyedHost, service: &str| match host.node.availability {
            Availability::Drain => 0,
            _ => host.containers_of(service).filter(|it| it.runs()).count(),
        };
        let homes = own
            .iter()
            .filter(|_| container.is_spare())
            .filter_map(|host| assignment(host, service))
            .flat_map(|it| it.homes);
        let short = homes.filter_map(|(id, count)| match hosts.iter().find(|it| it.node.id == id) {
            Some(home) => (serving(home, service) < count.into()).then(|| home.name().to_owned()),
            None => Some("a removed node".to_owned()),
        });
        // A host starts its spare only while it reaches most nodes.
        let is_majority_left = 2 * others.iter().filter(|it| !it.is_absent()).count() > hosts.len();
        let can_stand_in = |host: &SurveyedHost, service: &str| {
            host.node.availability != Availability::Drain
                && assignment(host, service).is_some_and(|it| !it.stopped)
                && host.spares_of(service).any(|it| it.runs() || it.is_complete_spare() && is_majority_left)
        };
        let survives = |service: &str| {
            others.iter().any(|host| serving(host, service) > 0 || can_stand_in(host, service))
        };
        let runs_here = |need: &&str| {
            own.iter()
                .any(|host| host.containers_of(need).chain(host.spares_of(need)).any(ComposeContainer::runs))
        };
        let needed = all_needs(service, |it| needs.0.get(it).into_iter().flatten().map(String::as_str));
        Self {
            stands_in_for: short.collect(),
            survives_host: Some(survives(service) && needed.into_iter().filter(runs_here).all(survives)),
        }
    }
}

/// The services of all projects that run on one host and have no spare, or need such a one there, as in
/// `shop/db on n1`. A single node has no choice.
pub fn without_failover(projects: &Projects<'_>) -> Vec<String> {
    let mut hosts = BTreeMap::<String, Vec<&str>>::new();
    let has_choice = projects.members.len() > 1;
    let mut covered = BTreeSet::new();
    for (Node { hostname, .. }, host) in projects.hosts() {
        covered.extend(host.assignments().map(|(service, _)| service));
        for (project, Footprint { services, completed, .. }) in host.footprints() {
            for service in services.difference(completed) {
                hosts.entry(format!("{project}/{service}")).or_default().push(hostname);
            }
        }
    }
    let uncovered = uncovered_needs(projects);
    hosts.retain(|service, hosts| {
        let needs_host = uncovered.get(service).into_iter().flatten().any(|(_, host)| hosts.contains(host));
        has_choice && hosts.len() == 1 && (needs_host || !covered.contains(service))
    });
    hosts.into_iter().map(|(service, hosts)| format!("{service} on {}", hosts[0])).collect()
}

/// The name of a service's spare on a host. It is the name of its endpoints too, so it differs between hosts.
pub fn spare_name(project: &str, service: &str, host: &SurveyedHost) -> String {
    let host = host.name().split('.').next().unwrap_or_default();
    format!("{project}-{service}-spare-{}", host.replace(|it: char| !it.is_ascii_alphanumeric(), "-"))
}

/// Makes a file of [`render`](super::render) into that of a spare. Only its node starts a spare, also after a reboot or a crash.
pub fn as_spare(rendered: &str, service: &str, name: &str, host: &HostSurvey) -> Option<String> {
    let mut document: Value = serde_json::from_str(rendered).ok()?;
    let settings = document.get_mut("services")?.get_mut(service)?.as_object_mut()?;
    settings.insert("restart".to_owned(), "no".into());
    if let Some(deploy) = settings.get_mut("deploy").and_then(Value::as_object_mut) {
        deploy.remove("restart_policy");
    }
    section(settings, "labels").insert(SPARE_LABEL.to_owned(), name.into());
    check_often(settings, host);
    Some(document.to_string())
}

/// Makes a spare's health check run sooner. It gets no clients before that passes, and Docker's default is 30 s.
fn check_often(settings: &mut Map<String, Value>, host: &HostSurvey) {
    let image = settings.get("image").and_then(|name| host.images.get(text(name)));
    let of_image = image.map_or(&Value::Null, Image::health_check);
    let of_file = settings.get("healthcheck").cloned().unwrap_or_default();
    if !has_check(&of_file, of_image) {
        return;
    }
    let check = section(settings, "healthcheck");
    if host.engine.has_start_interval() {
        // The period ends with the first success. A short one would leave a slow spare waiting for a whole interval.
        check.insert("start_period".to_owned(), "10m".into());
        check.entry("start_interval").or_insert("500ms".into());
        return;
    }
    let intervals =
        [parse_duration(text(&of_file["interval"])), of_image["Interval"].as_u64().map(Duration::from_nanos)];
    let seconds = intervals.into_iter().flatten().find(|it| !it.is_zero()).map_or(30, |it| it.as_secs());
    let retries =
        [&of_file["retries"], &of_image["Retries"]].into_iter().filter_map(Value::as_u64).find(|it| *it > 0);
    if seconds > SHORT_INTERVAL {
        // It may fail for as long as before.
        let retries = retries.unwrap_or(3).saturating_mul(seconds).div_ceil(SHORT_INTERVAL);
        check.insert("interval".to_owned(), format!("{SHORT_INTERVAL}s").into());
        check.insert("retries".to_owned(), retries.into());
    }
}

impl Project {
    /// The files that Compose would write into a container of a service. `variables` has the values of
    /// [`Project::secret_variables`].
    pub fn injected_files(
        &self,
        service: &ComposeService,
        variables: &BTreeMap<String, String>,
    ) -> Vec<InjectedFile> {
        let mut files = Vec::new();
        for (kind, folder) in [("configs", "/"), ("secrets", "/run/secrets/")] {
            for usage in items(service.setting(kind)) {
                let definition = &self.document[kind][text(&usage["source"])];
                let of_variable = definition["environment"].as_str().and_then(|name| variables.get(name));
                let Some(content) = of_variable.map(String::as_str).or(definition["content"].as_str()) else {
                    continue;
                };
                let target = usage["target"].as_str().unwrap_or(text(&usage["source"]));
                // Compose prints a mode as a number or, in later versions, as an octal text.
                let octal = || u32::from_str_radix(text(&usage["mode"]).trim_start_matches("0o"), 8).ok();
                let owner = ["uid", "gid"].map(|key| text(&usage[key]).parse().ok());
                files.push(InjectedFile {
                    path: Path::new(folder).join(target).display().to_string(),
                    content: content.to_owned(),
                    mode: usage["mode"]
                        .as_u64()
                        .and_then(|mode| mode.try_into().ok())
                        .or_else(octal)
                        .unwrap_or(0o444),
                    owner: (owner != [None; 2]).then(|| owner.map(Option::unwrap_or_default)),
                });
            }
        }
        files
    }
}
