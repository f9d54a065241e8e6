//! `overlayctl node upgrade`

use std::io::Write;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::text::{Hinted, list};
use overlay_api::{ManagerState, NodeDetail, routes};
use overlay_deploy::servers::upgrade::{self, NodeUpgrade};

use super::fleet::Fleet;
use super::packages::Candidates;
use super::plan::{PlanArgs, refused};
use super::watch::{await_health, diagnose};
use crate::client::Client;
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
    /// Upgrade all nodes: the workers first, and the leader last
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
  overlayctl node upgrade --yes --package overlayd_0.4.0_amd64.deb n1 n2
  overlayctl node upgrade --allow-downgrade --package former/ n1";

pub(in crate::commands) fn upgrade(
    entry: &Client,
    args: &UpgradeArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let candidates = Candidates::find(&args.plan.packages)?;
    let mut fleet = Fleet::default();
    let unreached = fleet.add_nodes(entry, &select(entry, args)?, progress);
    if !unreached.is_empty() {
        let with_hint = |error: &Error| {
            Hinted::new(
                error.to_string(),
                format!("{}; or name the other nodes", error.hint().unwrap_or_default()),
            )
        };
        return Err(refused(unreached.iter().map(with_hint).collect(), progress));
    }
    let packages = candidates.for_servers(fleet.logins.iter().zip(&fleet.servers), progress)?;
    let upgrades = upgrade::plan(&fleet.servers, &packages, args.allow_downgrade);
    let upgrades = upgrades.map_err(|refusals| refused(refusals, progress))?;

    if args.all && !upgrade::faults_of_upgraded(&upgrades, &diagnose(entry)?).is_empty() {
        // The last node of an interrupted run may only need a moment more.
        writeln!(progress, "waiting for the nodes that have the package already")?;
        await_health(entry, Duration::ZERO, |now| upgrade::faults_of_upgraded(&upgrades, now))
            .map_err(|faults| stopped("a node that has the package already", &faults, &upgrades))?;
    }
    upgrade::check_majority(&upgrades, &entry.call(routes::LIST_NODES.request())?)
        .map_err(|refusal| refused(vec![refusal], progress))?;
    let before = diagnose(entry)?;
    let known = before
        .findings
        .iter()
        .map(|it| printable(&format!("this fault does not stop the upgrade: {}", it.summary)));
    warn(&Vec::from_iter(known), progress)?;
    let hosts = upgrades.iter().map(|node| {
        let line = node.step.iter().map(|step| format!("{step}, in place of {}", node.version));
        (node.hostname.as_str(), line.collect())
    });
    if !args.plan.propose(&Vec::from_iter(hosts), out, progress)? {
        return Ok(());
    }

    Reporter::show(progress, |reporter| {
        for (index, (login, node)) in fleet.logins.iter().zip(&upgrades).enumerate() {
            let Some(step) = &node.step else { continue };
            let stop = |faults: Vec<String>| stopped(&node.hostname, &faults, &upgrades[index + 1..]);
            login.apply(&node.hostname, step, reporter).map_err(|error| stop(vec![error.to_string()]))?;
            login.rest();
            reporter.say(&node.hostname, "watching for new faults");
            await_health(entry, QUIET, |after| upgrade::new_faults(&before, after)).map_err(stop)?;
        }
        Ok::<_, Error>(())
    })?;
    let upgraded =
        Vec::from_iter(upgrades.iter().filter(|node| node.step.is_some()).map(|node| &node.hostname));
    if !upgraded.is_empty() {
        writeln!(out, "Upgraded without a new fault: {}.", printable(&list(&upgraded, 10)))?;
    }
    Ok(())
}

/// The nodes in the order of their upgrade.
fn select(entry: &Client, args: &UpgradeArgs) -> Result<Vec<NodeDetail>, Error> {
    let mut nodes = Vec::<NodeDetail>::new();
    let references = match args.all {
        // An agent of the first release has no list of details.
        true => entry
            .watchful()
            .call(routes::LIST_NODES.request())?
            .iter()
            .map(|row| row.id.to_string())
            .collect(),
        false => args.nodes.clone(),
    };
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

fn stopped(at: &str, faults: &[String], later: &[NodeUpgrade]) -> Error {
    let waiting =
        Vec::from_iter(later.iter().filter(|it| !it.has_the_package).map(|it| it.hostname.as_str()));
    let go_on = match waiting.is_empty() {
        true => String::new(),
        false => format!("; `overlayctl node upgrade {}` goes on in spite of it", waiting.join(" ")),
    };
    failure(
        format!("the upgrade has stopped at {at}: {}", faults.join("; ")),
        format!(
            "`overlayctl doctor` names the cure; `overlayctl node upgrade --allow-downgrade --package FORMER NODE` takes a \
             node back{go_on}"
        ),
    )
}
