//! Which nodes get a package, and which faults stop the upgrade.

use overlay_api::model::{EGRESS_LABEL, Labels, Level, Multicast, VIP_LABEL};
use overlay_api::text::{Hinted, list};
use overlay_api::{Diagnosis, Finding, ManagerState, NodeRow, Place, Severity};
use overlay_core::cluster::awaited::{self, OLD_MEMBER_HINT};
use overlay_core::config::Destination;
use overlay_core::diagnosis::doctor::FindingKind;

use super::package::{Installed, Packages};
use super::step::Step;
use super::survey::{Server, numbers};
use crate::words::{overlayctl_on, quoted};

/// What happens to one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeUpgrade {
    /// The node's name.
    pub hostname: String,
    /// The version that it has.
    pub version: String,
    /// Whether that is the package's, and the package manager has finished its work.
    pub has_the_package: bool,
    /// What is left to do.
    pub step: Option<Step>,
    /// What must come before that step.
    pub repair: Option<Step>,
}

impl NodeUpgrade {
    /// The plan in words. It is empty if there is nothing to do.
    pub fn lines(&self) -> Vec<String> {
        let Some(step) = &self.step else { return Vec::new() };
        let install = format!("{step}, in place of {}, and restart the agent", self.version);
        self.repair.iter().map(Step::to_string).chain([install, Step::RestartStandby.to_string()]).collect()
    }
}

/// Why the upgrade has stopped at a node, or else at one of an earlier run. The commands name the login `entry`, since no agent
/// of a remembered cluster may be left to answer.
pub fn stopped(
    entry: Option<&Destination>,
    at: Option<&NodeUpgrade>,
    faults: &str,
    later: &[NodeUpgrade],
) -> Hinted {
    let overlayctl = overlayctl_on(entry);
    let waiting =
        Vec::from_iter(later.iter().filter(|it| !it.has_the_package).map(|it| quoted(&it.hostname)));
    let go_on = match waiting.is_empty() {
        true => String::new(),
        false => format!("; to go on in spite of the fault, name the other nodes: {}", waiting.join(" ")),
    };
    let place = at.map_or("a node that has the package already", |node| &node.hostname);
    let node = quoted(at.map_or("NODE", |node| &node.hostname));
    let is_changed = |node: &&NodeUpgrade| matches!(&node.step, Some(Step::InstallAgent(new)) if new.version != node.version);
    let version = at.filter(is_changed).map_or("its former version", |node| &node.version);
    Hinted::new(
        format!("the upgrade has stopped at {place}: {faults}"),
        format!(
            "`{overlayctl} doctor` names the fix; to try again, name only that node in this command; to take the node back, \
             run `{overlayctl} node upgrade --allow-downgrade --package FORMER {node}` with the package of {version}{go_on}"
        ),
    )
}

/// The plan for each server.
///
/// # Errors
/// Each server that cannot take its package.
pub fn plan(
    servers: &[Server],
    packages: &Packages,
    allow_downgrade: bool,
) -> Result<Vec<NodeUpgrade>, Vec<Hinted>> {
    let mut upgrades = Vec::new();
    let mut refusals = Vec::new();
    for server in servers {
        match plan_one(server, packages, allow_downgrade) {
            Ok(upgrade) => upgrades.push(upgrade),
            Err(error) => refusals.push(server.refusal(error)),
        }
    }
    if refusals.is_empty() { Ok(upgrades) } else { Err(refusals) }
}

fn plan_one(server: &Server, packages: &Packages, allow_downgrade: bool) -> Result<NodeUpgrade, Hinted> {
    let installed = Installed::on(&server.survey).ok_or_else(|| {
        Hinted::new(
            "its agent is not known to come from a package",
            "upgrade it by hand, and name the other nodes",
        )
    })?;
    let package = packages.for_server(&server.survey)?;
    if package.is_older_than(installed.version) && !allow_downgrade {
        return Err(Hinted::new(
            format!(
                "it has {}, and {} has the older {}",
                installed.version,
                package.file.display(),
                package.version
            ),
            "name a newer package with --package, or add --allow-downgrade",
        ));
    }
    let has_the_package = package.version == installed.version && installed.is_complete;
    let is_done = has_the_package && server.survey.has_agent();
    Ok(NodeUpgrade {
        hostname: server.survey.hostname(),
        version: installed.version.to_owned(),
        has_the_package,
        step: (!is_done).then_some(Step::InstallAgent(package)),
        repair: server.survey.has("unfinished_dpkg").then_some(Step::FinishDpkg),
    })
}

/// Refuses a cluster with members that are older than the last release.
///
/// # Errors
/// They could not work beside an upgraded node.
pub fn check_members(nodes: &[NodeRow]) -> Result<(), Hinted> {
    let too_old = nodes.iter().filter(|node| Level::of_version(&node.version) < Level::SEVENTH);
    let too_old = Vec::from_iter(too_old.map(|node| node.hostname.clone()));
    if too_old.is_empty() {
        return Ok(());
    }
    Err(Hinted::new(
        format!("these nodes are older than 0.6.0: {}", awaited::names(&too_old)),
        OLD_MEMBER_HINT,
    ))
}

/// Refuses a package that is too old for a cluster of this `level`. A package's version does not name its level.
///
/// # Errors
/// The package's agent would not start, or could not work beside the other nodes.
pub fn check_level(upgrades: &[NodeUpgrade], level: Level) -> Result<(), Hinted> {
    let oldest = if level <= Level::SEVENTH { [0, 6] } else { [0, 7] };
    for upgrade in upgrades {
        if let Some(Step::InstallAgent(package)) = &upgrade.step
            && numbers(&package.version)[..] < oldest[..]
        {
            return Err(Hinted::new(
                format!("the cluster has level {level}, and no node can go back to {}", package.version),
                "name a newer package with --package; the only way back is a new cluster, from an earlier backup",
            ));
        }
    }
    Ok(())
}

/// The warning for a network or a service of a cluster below level 5, where these labels are the user's own.
pub fn warning_of_labels(kind: &str, name: &str, labels: &Labels) -> Option<String> {
    let keys = [VIP_LABEL, EGRESS_LABEL, Multicast::LABEL, Multicast::SHARED_LABEL];
    let keys = Vec::from_iter(keys.into_iter().filter(|key| labels.contains_key(*key)));
    (!keys.is_empty()).then(|| {
        format!(
            "the upgrade raises the cluster to level 7, at which Overlay obeys {} of the {kind} {name}; \
             remove the label first if it is meant for another program",
            list(&keys, keys.len())
        )
    })
}

/// Refuses to restart a manager without which the others have no majority, while that is only so because managers are away. Those
/// that get the package themselves do not count as away: they come first, and the upgrade stops unless they start.
///
/// # Errors
/// A package that fails would leave the cluster without a majority.
pub fn check_majority(upgrades: &[NodeUpgrade], nodes: &[NodeRow]) -> Result<(), Hinted> {
    let restarts =
        |node: &NodeRow| upgrades.iter().any(|it| it.hostname == node.hostname && it.step.is_some());
    let is_away = |node: &NodeRow| node.manager == Some(ManagerState::Unreachable);
    let managers = Vec::from_iter(nodes.iter().filter(|node| node.manager.is_some()));
    let away =
        Vec::from_iter(managers.iter().filter(|it| is_away(it) && !restarts(it)).map(|it| &it.hostname));
    let has_one_to_spare = 2 * managers.len().saturating_sub(away.len() + 1) > managers.len();
    match managers.iter().find(|node| !is_away(node) && restarts(node)) {
        Some(needed) if !away.is_empty() && !has_one_to_spare => Err(Hinted::new(
            format!("without {}, the managers need {} for their majority", list(&away, 5), needed.hostname),
            "bring the missing manager back, or replace it; workers can be upgraded meanwhile",
        )),
        _ => Ok(()),
    }
}

/// The faults in `after` that `before` did not have. A node that can no longer be examined is one.
pub fn new_faults(before: &Diagnosis, after: &Diagnosis) -> Vec<String> {
    let is_known = |new: &Finding| {
        before
            .findings
            .iter()
            .any(|old| old.kind == new.kind && covers(old, new) && old.severity >= new.severity)
    };
    let was_unexamined = |hostname: &str| before.unexamined.iter().any(|node| node.hostname == hostname);
    faults(after, |finding| !is_known(finding), |hostname| !was_unexamined(hostname))
}

/// Whether the place of `old` includes that of `new`. Dead nodes may return or be removed during an upgrade.
fn covers(old: &Finding, new: &Finding) -> bool {
    let has_no_further_node = new.place.nodes.iter().all(|node| old.place.nodes.contains(node));
    has_no_further_node && old.place == Place { nodes: old.place.nodes.clone(), ..new.place.clone() }
}

/// The errors of the nodes that have their package already, if others wait for it. An earlier run may have stopped at these, and
/// a second run must not take them for old faults and spread them.
pub fn faults_of_upgraded(upgrades: &[NodeUpgrade], diagnosis: &Diagnosis) -> Vec<String> {
    if upgrades.iter().all(|node| node.has_the_package) {
        return Vec::new();
    }
    let is_upgraded =
        |hostname: &str| upgrades.iter().any(|node| node.has_the_package && node.hostname == hostname);
    let concerns_them = |finding: &Finding| {
        finding.severity == Severity::Error && finding.place.nodes.iter().any(|node| is_upgraded(node))
    };
    faults(diagnosis, concerns_them, is_upgraded)
}

fn faults(
    diagnosis: &Diagnosis,
    counts: impl Fn(&Finding) -> bool,
    node_counts: impl Fn(&str) -> bool,
) -> Vec<String> {
    let findings = diagnosis.findings.iter().filter(|finding| counts(finding) && !comes_from_load(finding));
    // The cluster had these faults before an agent could report them. The command comes back to them at its end.
    let awaited = [FindingKind::ClearText, FindingKind::PortWillClose, FindingKind::DockerUserBypassed];
    let findings = findings.filter(|finding| !awaited.iter().any(|kind| kind.is(&finding.kind)));
    // An upgrade replaces no container. A manager of 0.6.0 takes those of an upgraded node for another release, because that
    // node keeps the digest of their settings to itself.
    let findings = findings.filter(|finding| !FindingKind::ReleasesMixed.is(&finding.kind));
    let unexamined = diagnosis.unexamined.iter().filter(|node| node_counts(&node.hostname));
    findings
        .map(|finding| finding.summary.clone())
        .chain(unexamined.map(|node| format!("{} cannot be examined: {}", node.hostname, node.cause)))
        .collect()
}

/// Such faults come and go whatever the agent's version is.
fn comes_from_load(finding: &Finding) -> bool {
    use FindingKind::{ContainersUnexamined, HostStalls, KernelDrops, ResolverSlow};
    match FindingKind::of(&finding.kind) {
        Some(KernelDrops | HostStalls | ResolverSlow | ContainersUnexamined) => true,
        Some(FindingKind::RequestsUnanswered) => finding.severity == Severity::Warning,
        _ => false,
    }
}
