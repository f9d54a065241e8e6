//! What all commands share that change policies: their options, the request, and its outcome.

use std::collections::BTreeSet;
use std::io::Write;

use clap::Args;
use overlay_api::{EditedPolicies, PolicyEdits, PolicyImpact, PolicyRow, routes};
use serde::Serialize;

use super::impact;
use crate::client::Client;
use crate::commands::wait::{WaitArgs, wait_for_latest};
use crate::error::Error;
use crate::output::{Console, StatusFormat, warn};

/// How many warnings of a change are printed.
const MAX_WARNINGS: usize = 20;

/// The options of a command that changes policies.
#[derive(Debug, Args)]
pub(crate) struct EditArgs {
    /// Show which connections the change denies and allows, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
    /// Output format; the text is the names of the policies
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

/// The JSON of a change. It has the fields of the first policy, because most changes have one.
#[derive(Serialize)]
struct Outcome<'a> {
    #[serde(flatten)]
    first: Option<&'a PolicyRow>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    others: &'a [PolicyRow],
    #[serde(skip_serializing_if = "Option::is_none")]
    impact: Option<&'a PolicyImpact>,
    dry_run: bool,
}

impl EditArgs {
    /// Makes the change.
    pub(super) fn send(&self, client: &Client, mut edits: PolicyEdits) -> Result<EditedPolicies, Error> {
        edits.dry_run = self.dry_run;
        client.call(routes::EDIT_POLICIES.request(&edits))
    }

    /// Prints the warnings and the impact, waits, and prints the result.
    pub(super) fn show(
        &self,
        client: &Client,
        mut edited: EditedPolicies,
        console: &mut Console<'_>,
    ) -> Result<(), Error> {
        self.explain(client, &mut edited, console.progress)?;
        self.wait(client, console.progress)?;
        self.print(&edited, console.out)
    }

    /// Prints the warnings and the impact.
    pub(super) fn explain(
        &self,
        client: &Client,
        edited: &mut EditedPolicies,
        progress: &mut dyn Write,
    ) -> Result<(), Error> {
        let mut seen = BTreeSet::new();
        let warnings = edited.warnings.iter().chain(edited.policies.iter().flat_map(|row| &row.warnings));
        let mut warnings = Vec::from_iter(warnings.filter(|it| seen.insert(*it)).cloned());
        if warnings.len() > MAX_WARNINGS {
            let more = warnings.split_off(MAX_WARNINGS).len();
            warnings.push(format!("there are {more} more warnings; `overlayctl policy ls` shows them"));
        }
        warn(&warnings, progress)?;
        if let Some(impact) = &mut edited.impact {
            impact::show(client, impact, self.dry_run, progress)?;
        }
        if self.dry_run {
            writeln!(progress, "This was a dry run: the cluster stays as it is.")?;
        }
        Ok(())
    }

    pub(super) fn wait(&self, client: &Client, progress: &mut dyn Write) -> Result<(), Error> {
        if self.dry_run { Ok(()) } else { wait_for_latest(client, self.wait, progress) }
    }

    /// Prints the result for scripts.
    pub(super) fn print(&self, edited: &EditedPolicies, out: &mut dyn Write) -> Result<(), Error> {
        let outcome = Outcome {
            first: edited.policies.first(),
            others: edited.policies.get(1..).unwrap_or_default(),
            impact: edited.impact.as_ref(),
            dry_run: self.dry_run,
        };
        let names = || edited.policies.iter().map(|row| format!("{}\n", row.policy.name)).collect();
        Ok(out.write_all(self.format.render(&outcome, names)?.as_bytes())?)
    }

    /// Makes the change, and shows its outcome.
    pub(super) fn run(
        &self,
        client: &Client,
        edits: PolicyEdits,
        console: &mut Console<'_>,
    ) -> Result<(), Error> {
        self.show(client, self.send(client, edits)?, console)
    }
}
