//! The texts of `compose down`: its plan, and its result.

use overlay_api::text::list;
use overlay_deploy::compose::{Disposition, HostTeardown, Teardown};

use super::cluster::ClusterTeardown;
use crate::commands::compose::count;
use crate::error::Error;
use crate::output::{TableArgs, printable};

/// Formats the plan. `hosts` has the name and plan of each host that answers, and `absences` the errors of the others.
pub(super) fn plan(
    project: &str,
    hosts: &[(&str, &HostTeardown<'_>)],
    cluster: &ClusterTeardown,
    absences: &[Error],
) -> String {
    let mut rows = Vec::new();
    let mut add = |node: &str, kind: &str, name: &str, disposition: &Disposition| {
        rows.push([node, kind, name, &change(kind, disposition)].map(printable));
    };
    for (node, plan) in hosts {
        plan.containers.iter().for_each(|it| add(node, "container", it.name(), &Disposition::Goes));
        plan.foreign.iter().for_each(|it| add(node, "container", it.name(), &Disposition::NotDeployed));
        plan.networks.iter().for_each(|(name, disposition)| add(node, "network", name, disposition));
        for (name, disposition) in plan.volumes.iter().chain(&plan.anonymous_volumes) {
            add(node, "volume", name, disposition);
        }
    }
    cluster.policies.iter().for_each(|name| add("cluster", "policy", name.as_str(), &Disposition::Goes));
    cluster.services.iter().for_each(|it| add("cluster", "service", it.name.as_str(), &Disposition::Goes));
    for (network, disposition) in &cluster.networks {
        add("cluster", "network", network.name.as_str(), disposition);
    }
    // A volume that stays is deleted by its whole name.
    let whole = TableArgs { no_trunc: true, ..TableArgs::default() };
    let changes = match rows.is_empty() {
        true => "Nothing is removed.\n".to_owned(),
        false => whole.table(["NODE", "KIND", "NAME", "CHANGE"], rows),
    };
    let mut text = format!("Plan for {project}:\n\n{changes}\n");
    for absence in absences {
        text += &format!(
            "Note: {}. Until it answers, the cluster keeps its part.\n\n",
            printable(&absence.to_string())
        );
    }
    text
}

fn change(kind: &str, disposition: &Disposition) -> String {
    let reason = match disposition {
        Disposition::Goes if kind == "volume" => return "delete, with its data".to_owned(),
        Disposition::Goes => return "remove".to_owned(),
        Disposition::NotDeployed => "it may be another application's",
        Disposition::NotCreated => "Compose has not made it for this project",
        Disposition::External => "the file declares it external",
        Disposition::NotInFile => "no active service of the file has it",
        Disposition::NeedsFile => "without the file, it is unknown whether it may go",
        Disposition::Inherited => "it is from an earlier container",
        Disposition::InUse(containers) => &format!("it is in use by {}", list(containers, 5)),
    };
    format!("keep: {reason}")
}

pub(super) fn summary(teardown: &Teardown<'_>, hosts: &[(&str, &HostTeardown<'_>)]) -> String {
    let removed = hosts.iter().map(|(_, plan)| plan.containers.len()).sum();
    let dispositions =
        hosts.iter().flat_map(|(_, plan)| plan.volumes.values().chain(plan.anonymous_volumes.values()));
    let (deleted, kept): (Vec<_>, Vec<_>) =
        dispositions.partition(|disposition| **disposition == Disposition::Goes);
    let deleted = count(deleted.len(), "volume");
    let volumes = match kept.len() {
        _ if !teardown.volumes => "Its volumes stay.".to_owned(),
        0 => format!("Deleted {deleted}."),
        kept => format!("Deleted {deleted}, and kept the {kept} that the plan names."),
    };
    format!("Removed {} of {}. {volumes}\n", count(removed, "container"), teardown.project)
}
