//! `overlayctl policy create`, `update` and `rm`

use std::io::Write;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::model::{Direction, Name, Policy, PolicyMode, Rule, Selector};
use overlay_api::{ApiError, DirectedRule, ErrorCode, PolicyChange, PolicyRow, routes};

use crate::client::Client;
use crate::commands::for_each;
use crate::commands::wait::{WaitArgs, wait_for_latest};
use crate::error::Error;
use crate::output::{StatusFormat, json, warn};
use crate::parse::{self, words};

/// The options of a command that prints the policy that it has made or changed.
#[derive(Debug, Args)]
pub(crate) struct OutcomeArgs {
    #[command(flatten)]
    wait: WaitArgs,
    /// Output format; the text is the policy's name
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

impl OutcomeArgs {
    pub(super) fn show(
        &self,
        client: &Client,
        row: &PolicyRow,
        out: &mut dyn Write,
        progress: &mut dyn Write,
    ) -> Result<(), Error> {
        warn(&row.warnings, progress)?;
        wait_for_latest(client, self.wait, progress)?;
        match self.format {
            StatusFormat::Text => Ok(writeln!(out, "{}", row.policy.name)?),
            StatusFormat::Json => Ok(out.write_all(json(row)?.as_bytes())?),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the policy: letters, digits, "_", "." and "-"
    name: Name,
    /// Containers that it is for, such as service=db or project=shop,tag.tier=back
    #[arg(long = "for", value_name = "SELECTOR")]
    selector: Selector,
    /// Who may connect to them, or "none"; may be repeated
    #[arg(long = "in", value_name = "RULE", value_parser = rule_or_none)]
    incoming: Vec<Given>,
    /// Whom they may connect to, or "none"; may be repeated
    #[arg(long = "out", value_name = "RULE", value_parser = rule_or_none)]
    outgoing: Vec<Given>,
    /// With "audit", it drops nothing, and reports what it would drop
    #[arg(long, default_value = "enforce", value_parser = words::<PolicyMode>(PolicyMode::VALUES))]
    mode: PolicyMode,
    /// Label for your own use; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels: Vec<(String, String)>,
    #[command(flatten)]
    outcome: OutcomeArgs,
}

/// A rule, or "none".
#[derive(Debug, Clone)]
struct Given(Option<Rule>);

fn rule_or_none(text: &str) -> Result<Given, String> {
    (text != "none").then(|| rule(text)).transpose().map(Given)
}

fn rule(text: &str) -> Result<Rule, String> {
    text.parse::<Rule>()
        .map_err(|error| parse::with_hint(error.to_string(), "write it as in 'service=api port 80,443'"))
}

pub(super) const CREATE_EXAMPLES: &str = "\
A rule is the other end, and perhaps \"port\" with ports such as 80,8000-8999,53/udp,icmp. The other end is a \
selector, a subnet, dns:NAME, host, outside or any. A selector has conditions on project, service, name, network \
and tag.KEY, with commas between them.

Examples:
  overlayctl policy create db --for service=db --in 'service=api port 5432' --out none
  overlayctl policy create build --for tag.role=build --out 'dns:*.debian.org port 80,443'
  overlayctl policy create front --for network=front --out network=front --mode audit";

pub(super) fn create(
    client: &Client,
    args: &CreateArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let mut policy = Policy::new(args.name.clone(), args.selector.clone(), args.mode);
    policy.labels = args.labels.iter().cloned().collect();
    for (direction, given) in [(Direction::In, &args.incoming), (Direction::Out, &args.outgoing)] {
        let rules = Vec::from_iter(given.iter().filter_map(|Given(rule)| rule.clone()));
        if !rules.is_empty() && rules.len() < given.len() {
            let error =
                ApiError::new(ErrorCode::Invalid, format!("--{direction} has both rules and \"none\""));
            return Err(error.hint("leave out \"none\": all that no rule allows is denied").into());
        }
        *policy.rules_mut(direction) = (!given.is_empty()).then_some(rules);
    }
    args.outcome.show(client, &client.call(routes::CREATE_POLICY.request(&policy))?, out, progress)
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub(crate) struct UpdateArgs {
    /// Name of the policy
    #[arg(value_name = "POLICY", value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Containers that it is for
    #[arg(long = "for", value_name = "SELECTOR", group = "change")]
    selector: Option<Selector>,
    /// Let somebody connect to them; may be repeated
    #[arg(long, value_name = "RULE", value_parser = rule, group = "change")]
    in_add: Vec<Rule>,
    /// Remove such a rule; may be repeated
    #[arg(long, value_name = "RULE", value_parser = rule, group = "change")]
    in_rm: Vec<Rule>,
    /// Let them connect to somebody; may be repeated
    #[arg(long, value_name = "RULE", value_parser = rule, group = "change")]
    out_add: Vec<Rule>,
    /// Remove such a rule; may be repeated
    #[arg(long, value_name = "RULE", value_parser = rule, group = "change")]
    out_rm: Vec<Rule>,
    /// With "audit", it drops nothing, and reports what it would drop
    #[arg(long, value_parser = words::<PolicyMode>(PolicyMode::VALUES), group = "change")]
    mode: Option<PolicyMode>,
    #[command(flatten)]
    outcome: OutcomeArgs,
}

pub(super) const UPDATE_EXAMPLES: &str = "\
A direction that loses its last rule stays closed.

Examples:
  overlayctl policy update db --in-add 'service=backup port 5432'
  overlayctl policy update db --in-rm 'service=api port 5432' --wait
  overlayctl policy update front --mode enforce";

pub(super) fn update(
    client: &Client,
    args: &UpdateArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let directed = |incoming: &[Rule], outgoing: &[Rule]| {
        let all = incoming
            .iter()
            .map(|rule| (Direction::In, rule))
            .chain(outgoing.iter().map(|rule| (Direction::Out, rule)));
        all.map(|(direction, rule)| DirectedRule::new(direction, rule.clone())).collect()
    };
    let mut change = PolicyChange::default();
    (change.selector, change.mode) = (args.selector.clone(), args.mode);
    (change.rules_add, change.rules_rm) =
        (directed(&args.in_add, &args.out_add), directed(&args.in_rm, &args.out_rm));
    args.outcome.show(
        client,
        &client.call(routes::UPDATE_POLICY.request(&args.name, &change))?,
        out,
        progress,
    )
}

#[derive(Debug, Args)]
pub(crate) struct RmArgs {
    /// Name of a policy
    #[arg(required = true, value_name = "POLICY", value_parser = NonEmptyStringValueParser::new())]
    policies: Vec<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) const RM_EXAMPLES: &str = "\
Examples:
  overlayctl policy rm db
  overlayctl policy rm $(overlayctl policy ls --filter for=project=shop --quiet)";

pub(super) fn rm(
    client: &Client,
    args: &RmArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let (_, result) = for_each(&args.policies, |policy| {
        client.call(routes::REMOVE_POLICY.request(policy))?;
        Ok(writeln!(out, "{policy}")?)
    });
    result.and_then(|()| wait_for_latest(client, args.wait, progress))
}
