//! The texts of `compose up`: its plan, and its result.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use overlay_api::model::Publish;
use overlay_api::text::list;
use overlay_deploy::compose::{
    Change, ClusterSurvey, ComposeContainer, Holder, HostPlan, ImageSource, Project, ProjectPlan,
    ServicePlan, Store,
};

use crate::commands::compose::count;
use crate::output::{printable, table};

/// How many names a line lists.
const MAX_NAMES: usize = 10;

pub(super) fn plan(
    project: &Project,
    cluster: &ClusterSurvey,
    plan: &ProjectPlan<'_>,
    orphans: &[String],
    removes: bool,
) -> String {
    let rows = plan.services.iter().flat_map(|service| {
        let row = |(host, on_host): (&usize, &HostPlan<'_>)| {
            [service.service.name.clone(), cluster.hosts[*host].name().to_owned(), changes(on_host)]
        };
        service.hosts.iter().map(row)
    });
    let mut lines =
        Vec::from_iter(plan.networks.iter().map(|it| format!("The network {} is created.", it.name)));
    lines.extend(plan.policies.lines.iter().cloned());
    lines.extend(images(cluster, plan));
    lines.extend(data(project, cluster, plan));
    for service in plan.services.iter().filter(|service| service.hosts.values().any(HostPlan::starts)) {
        let notes = notes(cluster, service).into_iter();
        lines.extend(notes.map(|note| format!("{}: {note}.", service.service.name)));
    }
    match (list(orphans, MAX_NAMES), removes) {
        _ if orphans.is_empty() => {}
        (names, true) => {
            lines
                .push(format!("The containers of {names} are removed, because the file no longer has them."));
        }
        (names, false) => {
            lines
                .push(format!("The file no longer has {names}. With --remove-orphans, their containers go."));
        }
    }
    lines.extend(plan.notes.iter().map(|note| format!("Note: {note}.")));
    let lines: String = lines.iter().map(|line| printable(line) + "\n").collect();
    let gap = if lines.is_empty() { "" } else { "\n" };
    format!("Plan for {}:\n\n{}\n{lines}{gap}", project.name, table(["SERVICE", "NODE", "CHANGE"], rows))
}

fn changes(host: &HostPlan<'_>) -> String {
    let names =
        |containers: Vec<&ComposeContainer>| list(&Vec::from_iter(containers.iter().map(|it| it.name())), 3);
    let (mut parts, mut replaced, mut removed) = (Vec::new(), Vec::new(), Vec::new());
    for change in &host.changes {
        match change {
            Change::Add(new) => {
                let stopped = Vec::from_iter(host.kept.iter().copied().filter(|it| !it.runs()));
                parts.extend((!stopped.is_empty()).then(|| format!("start {} again", names(stopped))));
                parts.extend((*new > 0).then(|| format!("start {}", count(*new, "container"))));
            }
            Change::Replace(old) => replaced.push(*old),
            Change::Recreate(old) if old.len() < host.count => {
                replaced.extend(old);
                parts.push(format!("start {}", count(host.count - old.len(), "container")));
            }
            Change::Recreate(old) => replaced.extend(old),
            Change::Remove(old) => removed.push(*old),
        }
    }
    let reason = host.reason.as_deref().unwrap_or_default();
    parts.extend((!replaced.is_empty()).then(|| format!("replace {} ({reason})", names(replaced))));
    parts.extend((!removed.is_empty()).then(|| format!("remove {}", names(removed))));
    if parts.is_empty() { format!("keep {}", names(host.kept.clone())) } else { parts.join(", ") }
}

fn images(cluster: &ClusterSurvey, plan: &ProjectPlan<'_>) -> Vec<String> {
    let mut ways: BTreeMap<(&str, String), BTreeSet<usize>> = BTreeMap::new();
    for service in &plan.services {
        for (host, on_host) in &service.hosts {
            let way = match &on_host.image {
                ImageSource::Present => continue,
                ImageSource::Registry => "pulled on".to_owned(),
                ImageSource::Copy { digest: Some(_), .. } => "pulled or copied to".to_owned(),
                ImageSource::Copy { from: Holder::User, .. } => "copied to".to_owned(),
                ImageSource::Copy { from: Holder::Host(from), .. } => {
                    format!("copied from {} to", cluster.hosts[*from].name())
                }
            };
            ways.entry((&service.service.image, way)).or_default().insert(*host);
        }
    }
    let line = |((image, way), hosts): ((&str, String), BTreeSet<usize>)| {
        format!("The image {image} is {way} {}.", host_names(cluster, hosts.into_iter()))
    };
    ways.into_iter().map(line).collect()
}

fn notes(cluster: &ClusterSurvey, service: &ServicePlan<'_>) -> Vec<String> {
    let mut notes = Vec::new();
    let published = service.front.iter().flat_map(|front| &front.publish);
    let port = |port: &Publish| {
        let address = port.address().map(|address| format!(" of {address}")).unwrap_or_default();
        format!("{}/{}{address}", port.published(), port.protocol())
    };
    // A port that is open to everybody is never left out of a list.
    let ports = Vec::from_iter(published.map(port));
    if !ports.is_empty() {
        let verb = if ports.len() == 1 { "is" } else { "are" };
        notes.push(format!(
            "{} {verb} public on all hosts, whatever their firewalls say",
            list(&ports, usize::MAX)
        ));
    }
    let (own, hosts) =
        (service.own_host_ports(), service.hosts.iter().filter(|(_, it)| it.count > 0).map(|it| *it.0));
    if !own.is_empty() {
        let verb = if own.len() == 1 { "stays" } else { "stay" };
        notes.push(format!("{} {verb} on {}", list(&own, MAX_NAMES), host_names(cluster, hosts)));
    }
    notes.extend(outage(service));
    notes.extend(service.notes.iter().cloned());
    notes
}

/// Says where data begins, and which of the user's files no longer reach a host.
fn data(project: &Project, cluster: &ClusterSurvey, plan: &ProjectPlan<'_>) -> Vec<String> {
    let names = |stores: BTreeSet<&Store>| {
        list(&Vec::from_iter(stores.into_iter().map(|store| project.describe(store))), MAX_NAMES)
    };
    let mut new: BTreeMap<usize, BTreeSet<&Store>> = BTreeMap::new();
    for (host, on_host) in plan.services.iter().flat_map(|service| &service.hosts) {
        new.entry(*host).or_default().extend(&on_host.new_data);
    }
    let mut lines = Vec::new();
    for (host, stores) in new.into_iter().filter(|(_, stores)| !stores.is_empty()) {
        let host = &cluster.hosts[host];
        let place = host.survey().filter(|_| stores.iter().any(|store| matches!(store, Store::Folder(_))));
        let place = place.map(|it| format!(" The project's folders are below {}.", it.folder.display()));
        lines.push(format!(
            "New data begins on {}: {}.{}",
            host.name(),
            names(stores),
            place.unwrap_or_default()
        ));
    }
    let has_content = |path: &Path| path.is_file() || path.read_dir().is_ok_and(|mut it| it.next().is_some());
    let folders = plan.services.iter().flat_map(ServicePlan::data_folders);
    let seeds =
        BTreeSet::from_iter(folders.filter(|it| matches!(it, Store::Folder(path) if has_content(path))));
    if !seeds.is_empty() {
        lines.push(format!(
            "Containers can write to {}, so your files there are copied only once. With `:ro`, each change is.",
            names(seeds)
        ));
    }
    lines
}

/// Says why a service is replaced with an interruption.
fn outage(service: &ServicePlan<'_>) -> Option<String> {
    let is_recreated =
        |change: &Change<'_>| matches!(change, Change::Recreate(old) if old.iter().any(|it| it.runs()));
    let why = service
        .stops_first
        .as_ref()
        .filter(|_| service.hosts.values().flat_map(|it| &it.changes).any(is_recreated));
    why.map(|why| format!("the old container stops before the new one starts, because {why}"))
}

/// What the images have added to a plan.
pub(super) fn news(printed: &ProjectPlan<'_>, plan: &ProjectPlan<'_>) -> Vec<String> {
    let pairs = printed.services.iter().zip(&plan.services).filter(|(before, _)| outage(before).is_none());
    pairs.filter_map(|(_, now)| Some(format!("{}: {}", now.service.name, outage(now)?))).collect()
}

pub(super) fn summary(project: &Project, plan: &ProjectPlan<'_>) -> String {
    let used = || plan.services.iter().flat_map(|service| &service.hosts).filter(|(_, host)| host.count > 0);
    let containers = count(used().map(|(_, host)| host.count).sum(), "container");
    let hosts = count(BTreeSet::from_iter(used().map(|(host, _)| host)).len(), "host");
    let state = if plan.has_changes() { "is deployed" } else { "is up to date" };
    let part = if plan.services.len() < project.services.len() { "This part of " } else { "" };
    format!("{part}{} {state}: {containers} on {hosts}.\n", project.name)
}

fn host_names(cluster: &ClusterSurvey, hosts: impl Iterator<Item = usize>) -> String {
    list(&Vec::from_iter(hosts.map(|host| cluster.hosts[host].name())), MAX_NAMES)
}
