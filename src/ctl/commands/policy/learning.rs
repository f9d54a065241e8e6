//! `overlayctl policy learn` and `suggest`

use clap::Args;
use overlay_api::model::{Policy, PolicyMode, Selector};
use overlay_api::{EditedPolicies, PolicyEdits, SuggestionQuery, routes};
use overlay_core::cluster::intent::Intent;
use overlay_core::policies::name_for;

use super::edit::EditArgs;
use crate::client::Client;
use crate::error::Error;
use crate::output::{Console, StatusFormat};
use crate::parse::words;

#[derive(Debug, Args)]
pub(crate) struct LearnArgs {
    /// Containers to watch, such as project=shop, service=db, network=front or tag.KEY=VALUE
    #[arg(value_name = "SELECTOR", value_parser = super::change::selector)]
    selector: Selector,
    #[command(flatten)]
    edit: EditArgs,
}

pub(super) const LEARN_EXAMPLES: &str = "\
It creates a policy in the mode \"learn\". \"policy rm\" ends that, and forgets what was recorded.

Examples:
  overlayctl policy learn project=shop
  overlayctl policy suggest project=shop > shop-policy.yaml
  overlayctl apply -f shop-policy.yaml";

pub(super) fn learn(client: &Client, args: &LearnArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let rows = super::all(client)?;
    let selector = &args.selector;
    let edited = if let Some(row) = rows.iter().find(|row| row.policy.selector == *selector) {
        writeln!(console.progress, "unchanged: the policy {} watches {selector} already", row.policy.name)?;
        let mut unchanged = EditedPolicies::default();
        unchanged.policies.push(row.clone());
        unchanged
    } else {
        let policies = rows.into_iter().map(|row| (row.policy.name.clone(), row.policy)).collect();
        let name = name_for(selector, &Intent { policies, ..Intent::default() });
        let mut edits = PolicyEdits::default();
        edits.create = Some(Policy::new(name, selector.clone(), PolicyMode::Learn));
        args.edit.send(client, edits)?
    };
    args.edit.show(client, edited, console)?;
    if args.edit.dry_run {
        return Ok(());
    }
    Ok(writeln!(
        console.progress,
        "Use the application, and then run: overlayctl policy suggest '{selector}'"
    )?)
}

#[derive(Debug, Args)]
pub(crate) struct SuggestArgs {
    /// Containers that a policy watches
    #[arg(value_name = "SELECTOR")]
    selector: Selector,
    /// Mode of the policies; with "audit", they drop nothing, and report what they would drop
    #[arg(long, default_value = "enforce", value_parser = words::<PolicyMode>(&["enforce", "audit"]))]
    mode: PolicyMode,
    /// Output format; the text is the manifest
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

pub(super) const SUGGEST_EXAMPLES: &str = "\
The same traffic gives the same file. Its comments mark a rule NEW if an audit has reported it, and
WIDER if it allows more than was seen. MISSING says what no rule can express. What was denied,
refused or not answered gets no rule, and a warning.

Examples:
  overlayctl policy suggest project=shop > shop-policy.yaml
  overlayctl policy suggest project=shop --mode audit | overlayctl apply -f -";

pub(super) fn suggest(client: &Client, args: &SuggestArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let mut query = SuggestionQuery::default();
    query.selector = args.selector.clone();
    query.mode = args.mode;
    let suggestion = client.call(routes::SUGGEST_POLICIES.request(&query))?;
    console.warn(&suggestion.warnings)?;
    console.print(&args.format.render(&suggestion, || suggestion.manifest.clone())?)
}
