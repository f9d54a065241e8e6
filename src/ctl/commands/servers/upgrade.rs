//! `overlayctl node upgrade`

use std::io::Write;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::model::Level;
use overlay_api::text::{Hinted, list};
use overlay_api::{ClusterLevel, ManagerState, NodeDetail, routes};
use overlay_core::cluster::awaited;
use overlay_core::cluster::intent::CLEAR_TEXT_HINT;
use overlay_core::config::Config;
use overlay_core::diagnosis::doctor::FindingKind;
use overlay_deploy::servers::Step;
use overlay_deploy::servers::upgrade::{self, NodeUpgrade};

use super::fleet::{Fleet, Unreached};
use super::login::Login;
use super::packages::Candidates;
use super::plan::{PlanArgs, refused};
use super::watch::{await_health, diagnose};
use crate::client::Client;
use crate::commands::cluster::encryption;
use crate::commands::consent;
use crate::error::{Error, failure};
use crate::output::{printable, warn};
use crate::steps::Reporter;

/// How long the cluster must be without a new fault before the next node follows. Nodes notice lost packets within five seconds.
const QUIET: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// Node: a host name, an id, an id prefix, or "self"
    #[arg(required_unless_present = "all", value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    nodes: Vec<String>,
    /// Upgrade all nodes: the workers first, and the leader last; workers that are down are left out
    #[arg(long, conflicts_with = "nodes")]
    all: bool,
    /// Also install a package that is older than the one that a node has
    #[arg(long)]
    allow_downgrade: bool,
    #[command(flatten)]
    plan: PlanArgs,
}

pub(in crate::commands) const UPGRADE_EXAMPLES: &str = "\
Examples:
  overlayctl node upgrade --all
  overlayctl node upgrade --yes --package overlayd_amd64.deb n1 n2
  overlayctl node upgrade --allow-downgrade --package former/ n1";

pub(in crate::commands) fn upgrade(
    entry: &Client,
    args: &UpgradeArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let candidates = Candidates::find(&args.plan)?;
    if let Err(silence) = entry.watchful().call(routes::STATUS.request()) {
        let fleet = host_without_agent(entry, args)?.ok_or(silence)?;
        let has_more = args.all || args.nodes.len() > 1;
        if !revive(entry, &fleet, &candidates, args, out, progress)? || !has_more {
            return Ok(());
        }
    }
    upgrade::check_members(&entry.watchful().call(routes::LIST_NODES.request())?)
        .map_err(|refusal| refused(vec![refusal], progress))?;
    let mut fleet = Fleet::default();
    let Unreached { mut dead_workers, others: mut unreached } =
        fleet.add_nodes(entry, &select(entry, args)?, progress);
    if !args.all {
        unreached.extend(dead_workers.take());
    }
    if !unreached.is_empty() {
        let hint = |error: &Error| format!("{}; or name the other nodes", error.hint().unwrap_or_default());
        let with_hint = |error: &Error| Hinted::new(error.to_string(), hint(error));
        return Err(refused(unreached.iter().map(with_hint).collect(), progress));
    }
    let upgrades = plan(&fleet, &candidates, args, progress)?;
    let level = entry.call(routes::STATUS.request())?.level.unwrap_or_default();
    upgrade::check_level(&upgrades, level).map_err(|refusal| refused(vec![refusal], progress))?;

    if args.all && !upgrade::faults_of_upgraded(&upgrades, &diagnose(entry)?).is_empty() {
        // The last node of an interrupted run may only need a moment more.
        writeln!(progress, "waiting for the nodes that have the package already")?;
        await_health(entry, Duration::ZERO, |now| upgrade::faults_of_upgraded(&upgrades, now))
            .map_err(|faults| stopped(entry, None, &faults.join("; "), &upgrades))?;
    }
    upgrade::check_majority(&upgrades, &entry.call(routes::LIST_NODES.request())?)
        .map_err(|refusal| refused(vec![refusal], progress))?;
    let before = diagnose(entry)?;
    let known = before
        .findings
        .iter()
        .map(|it| printable(&format!("this fault does not stop the upgrade: {}", it.summary)));
    warn(&Vec::from_iter(known), progress)?;
    if level < Level::FIFTH {
        warn_of_labels(entry, progress)?;
    }
    let left_out = dead_workers.map(|dead| printable(&dead.to_string()));
    if let Some(dead) = &left_out {
        writeln!(progress, "warning: {dead}, and is left out")?;
        writeln!(progress, "hint: run this command again when a worker returns; {}", awaited::PRUNE)?;
    }
    let hosts = upgrades.iter().map(|node| (node.hostname.as_str(), node.lines()));
    if !args.plan.propose(&Vec::from_iter(hosts), out, progress)? {
        return Ok(());
    }

    Reporter::show(progress, |reporter| {
        for (index, (login, node)) in fleet.logins.iter().zip(&upgrades).enumerate() {
            let watch = || await_health(entry, QUIET, |after| upgrade::new_faults(&before, after));
            install(login, node, reporter, watch)
                .map_err(|faults| stopped(entry, Some(node), &faults, &upgrades[index + 1..]))?;
        }
        Ok::<_, Error>(())
    })?;
    let upgraded =
        Vec::from_iter(upgrades.iter().filter(|node| node.step.is_some()).map(|node| &node.hostname));
    if !upgraded.is_empty() {
        writeln!(out, "Upgraded without a new fault: {}.", printable(&list(&upgraded, 10)))?;
    }
    if let Some(dead) = &left_out {
        writeln!(out, "Left out: {dead}.")?;
    }
    let choice = ask_about_clear_text(entry, args.plan.yes, out, progress);
    if args.all {
        list_closing_ports(entry, out)?;
        offer_level(entry, args.plan.yes, out, progress)?;
    }
    choice
}

fn warn_of_labels(entry: &Client, progress: &mut dyn Write) -> Result<(), Error> {
    let networks = entry.call(routes::LIST_NETWORKS.request())?;
    let services = entry.call(routes::LIST_SERVICES.request())?;
    let networks = networks.iter().map(|it| ("network", &it.name, &it.labels));
    let all = networks.chain(services.iter().map(|row| ("service", &row.service.name, &row.service.labels)));
    let warnings =
        all.filter_map(|(kind, name, labels)| upgrade::warning_of_labels(kind, name.as_str(), labels));
    warn(&Vec::from_iter(warnings), progress)
}

/// Whether all members support the highest level.
fn are_all_upgraded(entry: &Client) -> Result<bool, Error> {
    let nodes = entry.call(routes::LIST_NODES.request())?;
    Ok(nodes.iter().all(|node| Level::of_version(&node.version) >= Level::SUPPORTED))
}

/// Names the published ports that the firewalls will close when the level rises, and those that pass `DOCKER-USER` by.
fn list_closing_ports(entry: &Client, out: &mut dyn Write) -> Result<(), Error> {
    let kinds = [FindingKind::PortWillClose, FindingKind::DockerUserBypassed];
    for finding in diagnose(entry)?.findings.iter().filter(|it| kinds.iter().any(|kind| kind.is(&it.kind))) {
        writeln!(out, "{}", printable(&format!("{}; {}.", finding.summary, finding.hint)))?;
    }
    Ok(())
}

/// Offers the rise to the highest level. It ends the way back, so `--yes` does not agree to it.
fn offer_level(
    entry: &Client,
    yes: bool,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let level = Level::SUPPORTED;
    if entry.call(routes::STATUS.request())?.level >= Some(level) || !are_all_upgraded(entry)? {
        return Ok(());
    }
    out.flush()?;
    let question = format!("Raise the cluster to level {level}? No node can go back to 0.6.0 then. [y/N] ");
    if !yes && matches!(consent::answer(&question, progress)?.as_deref(), Some("y" | "yes")) {
        entry.call(routes::RAISE_LEVEL.request(&ClusterLevel { level, firewall: None }))?;
        return Ok(writeln!(out, "The cluster has level {level}.")?);
    }
    let command = format!("overlayctl cluster update --level {level}");
    Ok(writeln!(out, "Each node can still go back. To complete the upgrade, run `{command}`.")?)
}

/// Lets the operator of a public cluster in clear choose. Neither `--yes` nor silence is a choice.
fn ask_about_clear_text(
    entry: &Client,
    yes: bool,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let mut findings = entry.call(routes::STATUS.request())?.findings.into_iter();
    let Some(finding) = findings.find(|it| FindingKind::ClearText.is(&it.kind)) else { return Ok(()) };
    let fault = printable(&format!("{}: {}", finding.summary, finding.affected));
    // Only a cluster without earlier agents can store the choice of clear text.
    if !are_all_upgraded(entry)? {
        return warn(&[format!("{fault}; this command asks about it when all nodes are upgraded")], progress);
    }
    out.flush()?;
    let question = format!("{fault}.\nTurn encryption on, or leave it off for good? [on/off] ");
    match if yes { None } else { consent::answer(&question, progress)? }.as_deref() {
        Some(answer @ ("on" | "off")) => encryption::turn(entry, answer == "on", false, out, progress),
        _ => Err(failure(format!("the upgrade is complete, but a choice is left. {fault}"), CLEAR_TEXT_HINT)),
    }
}

fn plan(
    fleet: &Fleet,
    candidates: &Candidates,
    args: &UpgradeArgs,
    progress: &mut dyn Write,
) -> Result<Vec<NodeUpgrade>, Error> {
    let packages = candidates.for_servers(fleet.logins.iter().zip(&fleet.servers), progress)?;
    upgrade::plan(&fleet.servers, &packages, args.allow_downgrade)
        .map_err(|refusals| refused(refusals, progress))
}

/// Carries out the plan of one node, or returns the faults. Until `watch` succeeds, the standby for DNS may be all that answers.
fn install(
    login: &Login,
    node: &NodeUpgrade,
    reporter: &Reporter,
    watch: impl Fn() -> Result<(), Vec<String>>,
) -> Result<(), String> {
    let Some(step) = &node.step else { return Ok(()) };
    let apply = |step: &Step| login.apply(&node.hostname, step, reporter).map_err(|error| error.to_string());
    node.repair.iter().chain([step]).try_for_each(apply)?;
    reporter.say(&node.hostname, "watching for new faults");
    watch().map_err(|faults| faults.join("; ") + &login.agent_log())?;
    apply(&Step::RestartStandby)?;
    login.rest();
    Ok(())
}

/// The host of `entry`, if the user has named it and its agent does not even answer root.
fn host_without_agent(entry: &Client, args: &UpgradeArgs) -> Result<Option<Fleet>, Error> {
    let usual = Config::default();
    if entry.socket() != usual.socket || entry.session().is_none() && !usual.state_dir.exists() {
        return Ok(None);
    }
    let login = Login::beside(entry)?;
    let server = login.survey(false)?;
    let is_named = args.all || args.nodes.iter().any(|it| it == "self" || *it == server.survey.hostname());
    Ok((is_named && !server.survey.has_agent()).then(|| Fleet { logins: vec![login], servers: vec![server] }))
}

/// Installs the package on that host, and returns whether the user has agreed. No diagnosis exists with which to compare.
fn revive(
    entry: &Client,
    fleet: &Fleet,
    candidates: &Candidates,
    args: &UpgradeArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<bool, Error> {
    let node = plan(fleet, candidates, args, progress)?.remove(0);
    let name = printable(&node.hostname);
    warn(&[format!("the agent of {name} does not answer, so this plan is only for that node")], progress)?;
    if !args.plan.propose(&[(&node.hostname, node.lines())], out, progress)? {
        return Ok(false);
    }
    let watch = || await_health(entry, QUIET, |_| Vec::new());
    Reporter::show(progress, |reporter| install(&fleet.logins[0], &node, reporter, watch))
        .map_err(|faults| stopped(entry, Some(&node), &faults, &[]))?;
    writeln!(out, "The agent of {name} answers again.")?;
    Ok(true)
}

/// The nodes in the order of their upgrade.
fn select(entry: &Client, args: &UpgradeArgs) -> Result<Vec<NodeDetail>, Error> {
    let mut nodes = Vec::<NodeDetail>::new();
    let mut references = args.nodes.clone();
    if args.all {
        let rows = entry.watchful().call(routes::LIST_NODES.request())?;
        references.extend(rows.iter().map(|row| row.id.to_string()));
    }
    for reference in &references {
        let node = entry.call(routes::INSPECT_NODE.request(reference))?;
        if nodes.iter().all(|other| other.row.id != node.row.id) {
            nodes.push(node);
        }
    }
    nodes.sort_by_key(|node| match node.row.manager {
        Some(ManagerState::Unreachable) => 0,
        None => 1,
        Some(ManagerState::Reachable) => 2,
        Some(ManagerState::Leader) => 3,
    });
    Ok(nodes)
}

fn stopped(entry: &Client, at: Option<&NodeUpgrade>, faults: &str, later: &[NodeUpgrade]) -> Error {
    Error::Step(upgrade::stopped(entry.session().as_ref().map(|it| it.destination()), at, faults, later))
}

#[cfg(test)]
mod tests {
    use overlay_api::{Place, Status};
    use serde_json::json;

    use super::*;
    use crate::client::tests::{FakeAgent, http};
    use crate::tests::status_json;

    fn nodes(version: &str) -> serde_json::Value {
        json!([{
            "id": "2b".repeat(16), "hostname": "n1", "this": true, "status": "ready", "availability": "active",
            "manager": "leader", "addr": "198.18.0.1", "version": version,
        }])
    }

    /// The outcome of the question with `--yes`, and its warnings, if the only node has this version.
    fn with_yes(is_exposed: bool, version: &str) -> (Result<(), Error>, String) {
        let mut status: Status = serde_json::from_str(&status_json(true, "")).unwrap();
        status.findings.extend(is_exposed.then(|| FindingKind::ClearText.finding(Place::default())));
        let answers = [json!(status)].into_iter().chain(is_exposed.then(|| nodes(version)));
        let agent = FakeAgent::with_responses(answers.map(|it| http(200, &it.to_string())).collect());
        let mut progress = Vec::new();
        let outcome =
            ask_about_clear_text(&Client::new(&agent.socket()), true, &mut Vec::new(), &mut progress);
        assert!(agent.requests().iter().all(|request| request.starts_with("GET")));
        (outcome, String::from_utf8(progress).unwrap())
    }

    #[test]
    fn the_rise_is_offered_when_all_nodes_are_upgraded_and_yes_does_not_take_it() {
        for (level, version, is_offered) in [
            (Level::SEVENTH, "0.7.0+1a2b3c4.level8", true),
            (Level::SEVENTH, "0.6.0+eb28f16.level7", false),
            (Level::EIGHTH, "0.7.0+1a2b3c4.level8", false),
        ] {
            let status =
                Status { level: Some(level), ..serde_json::from_str(&status_json(true, "")).unwrap() };
            let answers = [json!(status)].into_iter().chain((level < Level::EIGHTH).then(|| nodes(version)));
            let agent = FakeAgent::with_responses(answers.map(|it| http(200, &it.to_string())).collect());
            let mut out = Vec::new();
            offer_level(&Client::new(&agent.socket()), true, &mut out, &mut Vec::new()).unwrap();
            assert_eq!(String::from_utf8(out).unwrap().contains("cluster update --level 8"), is_offered);
            assert!(agent.requests().iter().all(|request| request.starts_with("GET")));
        }
    }

    #[test]
    fn yes_is_no_choice_of_clear_text() {
        let hint = with_yes(true, "0.7.0+1a2b3c4.level8").0.unwrap_err().hint().unwrap();
        assert!(hint.contains("cluster encryption on") && hint.contains("cluster encryption off"), "{hint}");
        assert!(
            matches!(with_yes(true, "0.6.0+eb28f16.level7"), (Ok(()), said) if said.contains("asks about it"))
        );
        assert!(matches!(with_yes(false, "0.7.0+1a2b3c4.level8"), (Ok(()), said) if said.is_empty()));
    }
}
