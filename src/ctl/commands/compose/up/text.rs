//! The texts of `compose up`: its plan, and its result.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::HOLD_TIME;
use overlay_api::model::{Firewall, Publish};
use overlay_api::text::list;
use overlay_core::cluster::model::release::revision_id;
use overlay_deploy::compose::{
    Change, ClusterSurvey, ComposeContainer, Holder, HostPlan, ImageSource, Project, ProjectPlan, Seed,
    ServicePlan, SparePlan, Store, SurveyedHost, deliveries,
};

use crate::commands::compose::count;
use crate::output::{printable, table};

/// How many names a line lists.
const MAX_NAMES: usize = 10;

pub(crate) fn plan(
    project: &Project,
    cluster: &ClusterSurvey,
    plan: &ProjectPlan<'_>,
    orphans: &[String],
    removes: bool,
) -> String {
    let mut rows = Vec::new();
    for service in &plan.services {
        let row = |host: &usize, change| {
            [service.service.name.clone(), cluster.hosts[*host].name().to_owned(), change]
        };
        rows.extend(service.hosts.iter().map(|(host, it)| row(host, changes(&cluster.hosts[*host], it))));
        rows.extend(service.spares.iter().filter_map(|(host, it)| Some(row(host, spare_change(it)?.into()))));
    }
    let mut lines =
        Vec::from_iter(plan.networks.iter().map(|it| format!("The network {} is created.", it.name)));
    lines.extend(plan.policies.lines.iter().cloned());
    lines.extend(images(project, cluster, plan));
    lines.extend(data(project, cluster, plan));
    for service in &plan.services {
        let starts = service.hosts.values().any(HostPlan::starts);
        let notes =
            if starts { notes(cluster, service) } else { Vec::from_iter(service.unused_data.clone()) };
        let notes =
            notes.into_iter().chain(interruptions(cluster, service)).chain(service.spare_note.clone());
        lines.extend(notes.map(|note| format!("{}: {note}.", service.service.name)));
    }
    if !orphans.is_empty() {
        let names = list(orphans, MAX_NAMES);
        lines.push(match removes {
            true => format!("The containers of {names} are removed, because the file no longer has them."),
            false => format!("The file no longer has {names}. With --remove-orphans, their containers go."),
        });
    }
    lines.extend(plan.notes.iter().map(|note| format!("Note: {note}.")));
    let lines: String = lines.iter().map(|line| printable(line) + "\n").collect();
    let gap = if lines.is_empty() { "" } else { "\n" };
    format!("Plan for {}:\n\n{}\n{lines}{gap}", project.name, table(["SERVICE", "NODE", "CHANGE"], rows))
}

fn changes(surveyed: &SurveyedHost, host: &HostPlan<'_>) -> String {
    let names =
        |containers: Vec<&ComposeContainer>| list(&Vec::from_iter(containers.iter().map(|it| it.name())), 3);
    let mut parts = Vec::new();
    let mut replaced = Vec::new();
    let mut removed = Vec::new();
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
    let awaited = Vec::from_iter(host.kept.iter().copied().filter(|it| is_starting(surveyed, it)));
    parts.extend((!awaited.is_empty()).then(|| format!("wait for {}", names(awaited))));
    if parts.is_empty() { format!("keep {}", names(host.kept.clone())) } else { parts.join(", ") }
}

const fn spare_change(spare: &SparePlan) -> Option<&'static str> {
    match (spare.creates(), spare.kept.is_some(), spare.old.is_empty()) {
        (true, _, true) => Some("create a spare"),
        (true, _, false) => Some("replace the spare"),
        (false, true, _) => Some("keep the spare"),
        (false, false, false) => Some("remove the spare"),
        (false, false, true) => None,
    }
}

/// Whether a container runs that no run has seen to serve.
fn is_starting(host: &SurveyedHost, container: &ComposeContainer) -> bool {
    let starting = host.footprint.starting.get(container.service());
    container.runs()
        && starting.is_some_and(|it| revision_id(&it.revision) == revision_id(container.revision()))
}

/// Names the containers that are stopped before they have served.
fn interruptions(cluster: &ClusterSurvey, service: &ServicePlan<'_>) -> Vec<String> {
    let mut notes = Vec::new();
    for (index, on_host) in &service.hosts {
        let host = &cluster.hosts[*index];
        let going = host
            .containers_of(&service.service.name)
            .filter(|it| on_host.kept.iter().all(|kept| kept.id != it.id));
        // A run that was killed has not recorded what it has seen.
        let has_served = |container: &ComposeContainer| {
            container.restart_count > 0
                || cluster.endpoints_of(container).any(|it| it.service.is_some() && it.is_healthy())
        };
        let early = going.filter(|container| is_starting(host, container) && !has_served(container));
        notes.extend(
            early.map(|it| format!("{} has not served yet, and may still be writing data", it.name())),
        );
    }
    notes
}

fn images(project: &Project, cluster: &ClusterSurvey, plan: &ProjectPlan<'_>) -> Vec<String> {
    let mut ways: BTreeMap<(&str, String), BTreeSet<usize>> = BTreeMap::new();
    for delivery in deliveries(project, cluster, plan) {
        let way = match delivery.source {
            ImageSource::Present => continue,
            ImageSource::Registry => "pulled on".to_owned(),
            ImageSource::Copy { digest: Some(_), .. } => "pulled or copied to".to_owned(),
            ImageSource::Copy { from: Holder::User, .. } => "copied to".to_owned(),
            ImageSource::Copy { from: Holder::Host(from), .. } => {
                format!("copied from {} to", cluster.hosts[from].name())
            }
        };
        ways.entry((delivery.name, way)).or_default().insert(delivery.host);
    }
    let line = |((image, way), hosts): ((&str, String), BTreeSet<usize>)| {
        format!("The image {image} is {way} {}.", host_names(cluster, hosts.into_iter()))
    };
    ways.into_iter().map(line).collect()
}

fn notes(cluster: &ClusterSurvey, service: &ServicePlan<'_>) -> Vec<String> {
    let mut notes = Vec::new();
    let published = service.cluster_service.iter().flat_map(|cluster_service| &cluster_service.publish);
    let port = |port: &Publish| {
        let address = port.address().map(|address| format!(" of {address}")).unwrap_or_default();
        format!("{}/{}{address}", port.published(), port.protocol())
    };
    // A port that is open to everybody is never left out of a list.
    let ports = Vec::from_iter(published.map(port));
    if !ports.is_empty() {
        let verb = if ports.len() == 1 { "is" } else { "are" };
        let (ports, clients) = (list(&ports, usize::MAX), service.service.options().allow_from);
        let open = if clients.is_any() { "public".to_owned() } else { format!("open to {clients}") };
        let ignores = service.service.options().firewall == Firewall::Ignore;
        let firewalls = if ignores { ", whatever their firewalls say" } else { "" };
        notes.push(format!("{ports} {verb} {open} on all hosts{firewalls}"));
    }
    let own = service.own_host_ports();
    let hosts = service.hosts.iter().filter(|(_, it)| it.count > 0).map(|it| *it.0);
    if !own.is_empty() {
        let verb = if own.len() == 1 { "stays" } else { "stay" };
        notes.push(format!("{} {verb} on {}", list(&own, MAX_NAMES), host_names(cluster, hosts)));
    }
    notes.extend(outage(service).into_iter().flatten());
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
        let place = place.map(|it| format!(" The project's directories are below {}.", it.folder.display()));
        lines.push(format!(
            "New data begins on {}: {}.{}",
            host.name(),
            names(stores),
            place.unwrap_or_default()
        ));
    }
    let begun = plan.services.iter().flat_map(|it| it.hosts.values()).flat_map(|it| &it.new_data).copied();
    let copied = BTreeSet::from_iter(begun.filter(|it| seed(cluster, it).is_some_and(Seed::has_content)));
    if !copied.is_empty() {
        lines.push(format!("The data in {} begins as a copy of your files.", names(copied)));
    }
    let folders = plan.services.iter().flat_map(ServicePlan::data_folders);
    let unlisted =
        BTreeSet::from_iter(folders.filter(|it| seed(cluster, it).is_some_and(|seed| seed.sums.is_none())));
    if !unlisted.is_empty() {
        lines.push(format!(
            "Your files in {} are too large to compare, or unreadable. They are copied only once.",
            names(unlisted)
        ));
    }
    lines
}

fn seed<'a>(cluster: &'a ClusterSurvey, store: &Store) -> Option<&'a Seed> {
    if let Store::Folder(path) = store { cluster.seeds.get(path) } else { None }
}

/// Says why a service is replaced with an interruption, and what its clients notice.
fn outage(service: &ServicePlan<'_>) -> Option<[String; 2]> {
    let changes = || service.hosts.values().flat_map(|it| &it.changes);
    let is_recreated =
        |change: &Change<'_>| matches!(change, Change::Recreate(old) if old.iter().any(|it| it.runs()));
    let is_moved = service.hosts.values().any(HostPlan::starts)
        && service.hosts.values().all(|it| it.kept.is_empty())
        && changes().any(|change| matches!(change, Change::Remove(old) if old.runs()));
    let why = service.stops_first.as_ref().filter(|_| is_moved || changes().any(is_recreated))?;
    Some([
        format!("the old container stops before the new one starts, because {why}"),
        pause(service, is_moved),
    ])
}

/// Describes what clients notice during a pause. Only connections through a network of the cluster can be held.
fn pause(service: &ServicePlan<'_>, is_moved: bool) -> String {
    if service.networks.is_empty() {
        return match service.service.joins.iter().find(|other| service.service.is_in_network_of(other)) {
            Some(other) => format!("its clients are refused meanwhile, unless they wait for a new {other}"),
            None => "it has no network of the cluster, so its clients are refused meanwhile".to_owned(),
        };
    }
    let own = service.own_host_ports();
    let refused = match own.is_empty() {
        true => String::new(),
        false => format!("; those to {} are refused", list(&own, MAX_NAMES)),
    };
    let seconds = HOLD_TIME.0;
    match service.hosts.values().filter(|it| it.count > 0).count() {
        2.. if !is_moved => format!("new connections go to its other hosts meanwhile{refused}"),
        _ if !service.service.is_held && !is_moved => "its clients are refused meanwhile".to_owned(),
        _ => format!(
            "it pauses: new connections wait until the new container serves, for at most {seconds} s{refused}"
        ),
    }
}

/// What the images have added to a plan.
pub(crate) fn news(printed: &ProjectPlan<'_>, plan: &ProjectPlan<'_>) -> Vec<String> {
    let mut news = Vec::new();
    for (before, now) in printed.services.iter().zip(&plan.services) {
        let outage = outage(now).filter(|_| outage(before).is_none()).into_iter().flatten();
        let notes = now.notes.iter().filter(|note| !before.notes.contains(note)).cloned();
        let notes = notes.chain(now.spare_note.clone().filter(|_| now.spare_note != before.spare_note));
        news.extend(outage.chain(notes).map(|note| format!("{}: {note}", now.service.name)));
    }
    news
}

pub(super) fn summary(project: &Project, cluster: &ClusterSurvey, plan: &ProjectPlan<'_>) -> String {
    let used = || plan.services.iter().flat_map(|service| &service.hosts).filter(|(_, host)| host.count > 0);
    let containers = count(used().map(|(_, host)| host.count).sum(), "container");
    let hosts = count(BTreeSet::from_iter(used().map(|(host, _)| host)).len(), "host");
    let has_waited = used().any(|(host, it)| it.kept.iter().any(|it| is_starting(&cluster.hosts[*host], it)));
    let state = if plan.has_changes() || has_waited { "is deployed" } else { "is up to date" };
    let part = if plan.services.len() < project.services.len() { "This part of " } else { "" };
    let spares = plan.services.iter().flat_map(|it| it.spares.values());
    let spares = match spares.filter(|it| it.assignment.is_some()).count() {
        0 => String::new(),
        number => format!(", and {}", count(number, "spare")),
    };
    let mut text = format!("{part}{} {state}: {containers} on {hosts}{spares}.\n", project.name);
    for service in &plan.services {
        let name = printable(&service.service.name);
        if service.unplaced() > 0 {
            text += &format!("But {name} lacks {}.\n", count(service.unplaced(), "container"));
        }
        if let Some(note) = &service.unused_data {
            text += &format!("But {name} has other data, too: {}.\n", printable(note));
        }
    }
    text
}

fn host_names(cluster: &ClusterSurvey, hosts: impl Iterator<Item = usize>) -> String {
    list(&Vec::from_iter(hosts.map(|host| cluster.hosts[host].name())), MAX_NAMES)
}
