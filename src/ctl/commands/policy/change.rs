//! `overlayctl policy create`, `update`, `rm` and `restore`

use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::model::{Direction, Name, Policy, PolicyMode, Rule, Selector};
use overlay_api::{DirectedRule, PolicyEdits, routes};
use overlay_core::config::SizeLimit;
use overlay_core::policies::check_spelling;

use super::edit::EditArgs;
use crate::client::Client;
use crate::commands::for_each;
use crate::error::{Error, failure};
use crate::files;
use crate::output::Console;
use crate::parse::{self, words};

type RuleOrNone = Option<Rule>;

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the policy: letters, digits, "_", "." and "-"
    name: Name,
    /// Containers that it is for, such as service=db or project=shop,tag.tier=back
    #[arg(long = "for", value_name = "SELECTOR", value_parser = selector)]
    selector: Selector,
    /// Who may connect to them, or "none"; may be repeated
    #[arg(long = "in", value_name = "RULE", value_parser = rule_or_none)]
    incoming: Vec<RuleOrNone>,
    /// Whom they may connect to, or "none"; may be repeated
    #[arg(long = "out", value_name = "RULE", value_parser = rule_or_none)]
    outgoing: Vec<RuleOrNone>,
    /// With "audit", it drops nothing, and reports what it would drop
    #[arg(long, default_value = "enforce", value_parser = words::<PolicyMode>(PolicyMode::VALUES))]
    mode: PolicyMode,
    /// Label for your own use; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels: Vec<(String, String)>,
    #[command(flatten)]
    edit: EditArgs,
}

fn rule_or_none(text: &str) -> Result<RuleOrNone, String> {
    (text != Rule::NONE).then(|| rule(text)).transpose()
}

fn rule(text: &str) -> Result<Rule, String> {
    Rule::read(text).map_err(|error| format!("{error:#}"))
}

pub(super) fn selector(text: &str) -> Result<Selector, String> {
    Selector::read(text).map_err(|error| format!("{error:#}"))
}

/// A stored rule may have a spelling that a new one must not have.
fn stored_rule(text: &str) -> Result<Rule, String> {
    text.parse::<Rule>()
        .map_err(|error| parse::with_hint(error.to_string(), "write it as in 'service=api port 80,443'"))
}

pub(super) const CREATE_EXAMPLES: &str = "\
A rule is the other end, and perhaps \"port\" with ports such as 80,8000-8999,53/udp,icmp. The other end is a \
selector, a subnet, dns:NAME, host, outside or any. A selector has conditions on project, service, name, network \
and tag.KEY, with commas between them.

Examples:
  overlayctl policy create db --for service=db --in 'service=api port 5432' --out none --dry-run
  overlayctl policy create db --for service=db --in 'service=api port 5432' --out none
  overlayctl policy create build --for tag.role=build --out 'dns:*.debian.org port 80,443'
  overlayctl policy create front --for network=front --out network=front --mode audit";

pub(super) fn create(client: &Client, args: &CreateArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let mut policy = Policy::new(args.name.clone(), args.selector.clone(), args.mode);
    policy.labels = args.labels.iter().cloned().collect();
    for (direction, given) in [(Direction::In, &args.incoming), (Direction::Out, &args.outgoing)] {
        let rules = given.iter().flatten().cloned().collect::<Vec<_>>();
        if !rules.is_empty() && rules.len() < given.len() {
            let hint = "leave out \"none\": all that no rule allows is denied";
            return Err(failure(format!("--{direction} has both rules and \"none\""), hint));
        }
        *policy.rules_mut(direction) = (!given.is_empty()).then_some(rules);
    }
    let mut edits = PolicyEdits::default();
    edits.create = Some(policy);
    args.edit.run(client, edits, console)
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub(crate) struct UpdateArgs {
    /// Name of a policy; several change in one step
    #[arg(required = true, value_name = "POLICY", value_parser = NonEmptyStringValueParser::new())]
    policies: Vec<String>,
    /// Containers that it is for
    #[arg(long = "for", value_name = "SELECTOR", value_parser = selector, group = "change")]
    selector: Option<Selector>,
    /// Let somebody connect to them; may be repeated
    #[arg(long, value_name = "RULE", value_parser = rule, group = "change")]
    in_add: Vec<Rule>,
    /// Remove such a rule; may be repeated
    #[arg(long, value_name = "RULE", value_parser = stored_rule, group = "change")]
    in_rm: Vec<Rule>,
    /// No longer restrict who connects to them
    #[arg(long, group = "change", conflicts_with_all = ["in_add", "in_rm"])]
    in_open: bool,
    /// Let them connect to somebody; may be repeated
    #[arg(long, value_name = "RULE", value_parser = rule, group = "change")]
    out_add: Vec<Rule>,
    /// Remove such a rule; may be repeated
    #[arg(long, value_name = "RULE", value_parser = stored_rule, group = "change")]
    out_rm: Vec<Rule>,
    /// No longer restrict whom they connect to
    #[arg(long, group = "change", conflicts_with_all = ["out_add", "out_rm"])]
    out_open: bool,
    /// With "audit", it drops nothing, and reports what it would drop
    #[arg(long, value_parser = words::<PolicyMode>(PolicyMode::VALUES), group = "change")]
    mode: Option<PolicyMode>,
    #[command(flatten)]
    edit: EditArgs,
}

pub(super) const UPDATE_EXAMPLES: &str = "\
The first rule of a direction closes it for all others. A direction that loses its last rule stays closed, until --in-open or \
--out-open.

Examples:
  overlayctl policy update db --in-add 'service=backup port 5432'
  overlayctl policy update db --in-rm 'service=api port 5432' --dry-run
  overlayctl policy update front --mode enforce --wait
  overlayctl policy update --mode audit $(overlayctl policy ls --filter for=project=shop --quiet)";

pub(super) fn update(client: &Client, args: &UpdateArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let directed = |incoming: &[Rule], outgoing: &[Rule]| {
        let all = incoming
            .iter()
            .map(|rule| (Direction::In, rule))
            .chain(outgoing.iter().map(|rule| (Direction::Out, rule)));
        all.map(|(direction, rule)| DirectedRule::new(direction, rule.clone())).collect()
    };
    let mut edits = PolicyEdits::default();
    edits.update.clone_from(&args.policies);
    edits.change.selector.clone_from(&args.selector);
    edits.change.mode = args.mode;
    edits.change.rules_add = directed(&args.in_add, &args.out_add);
    edits.change.rules_rm = directed(&args.in_rm, &args.out_rm);
    edits.open.extend(args.in_open.then_some(Direction::In));
    edits.open.extend(args.out_open.then_some(Direction::Out));
    args.edit.run(client, edits, console)
}

#[derive(Debug, Args)]
pub(crate) struct RmArgs {
    /// Name of a policy; several go in one step
    #[arg(required = true, value_name = "POLICY", value_parser = NonEmptyStringValueParser::new())]
    policies: Vec<String>,
    #[command(flatten)]
    edit: EditArgs,
}

pub(super) const RM_EXAMPLES: &str = "\
Examples:
  overlayctl policy rm db --dry-run
  overlayctl policy rm db
  overlayctl policy rm $(overlayctl policy ls --filter for=project=shop --quiet)";

pub(super) fn rm(client: &Client, args: &RmArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let mut edits = PolicyEdits::default();
    edits.remove = args.policies.iter().filter_map(|name| name.parse().ok()).collect();
    let mut edited = args.edit.send(client, edits)?;
    let is_missing = |name: &&String| edited.policies.iter().all(|row| row.policy.name.as_str() != *name);
    let missing = Vec::from_iter(args.policies.iter().filter(is_missing).cloned());
    // The agent has the error for each of them.
    let (_, result) = for_each(&missing, |name| client.call(routes::INSPECT_POLICY.request(name)));
    args.edit.explain(client, &mut edited, console.progress)?;
    args.edit.print(&edited, console.out)?;
    result.and_then(|()| args.edit.wait(client, console.progress))
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("former").required(true).multiple(true))]
pub(crate) struct RestoreArgs {
    /// A policy as it was, in the JSON of "policy inspect"
    #[arg(value_name = "JSON", value_parser = policy_of_json, group = "former")]
    policies: Vec<Policy>,
    /// A policy that did not exist; may be repeated
    #[arg(long, value_name = "POLICY", group = "former")]
    rm: Vec<Name>,
    /// File that a large change has written, or "-" for the standard input
    #[arg(short, long, value_name = "FILE", group = "former", conflicts_with_all = ["policies", "rm"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    edit: EditArgs,
}

fn policy_of_json(text: &str) -> Result<Policy, String> {
    let invalid = |error: serde_json::Error| {
        parse::with_hint(error.to_string(), "run the command as the change has printed it")
    };
    let json = serde_json::from_str(text).map_err(invalid)?;
    check_spelling(&json).map_err(|slip| parse::with_hint(slip.error, &slip.hint.unwrap_or_default()))?;
    serde_json::from_value(json).map_err(invalid)
}

pub(super) const RESTORE_EXAMPLES: &str = r#"Examples:
  overlayctl policy restore --rm shop-db '{"name":"shop","for":"project=shop","mode":"learn"}'"#;

pub(super) fn restore(client: &Client, args: &RestoreArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let mut edits = PolicyEdits::default();
    if let Some(file) = &args.file {
        let unread = |source| files::read_error(file, source);
        let content = files::open(file, SizeLimit::FILE_REQUEST).map_err(unread)?;
        let json = serde_json::from_reader(content).map_err(|error| unread(error.into()))?;
        check_spelling(&json)?;
        edits = serde_json::from_value(json).map_err(|error| unread(error.into()))?;
    }
    edits.put.extend(args.policies.iter().cloned());
    edits.remove.extend(args.rm.iter().cloned());
    args.edit.run(client, edits, console)
}
