//! `overlayctl policy …` and `overlayctl connections`

mod change;
pub(crate) mod connections;
mod edit;
pub(super) mod impact;
mod learning;
mod undo;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::Write;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use overlay_api::http::{Empty, Json, Route};
use overlay_api::model::Direction;
use overlay_api::{PolicyCheck, PolicyRow, TraceQuery, Verdict, routes};
use overlay_core::diagnosis::denial::fix_command;

use crate::client::Client;
use crate::error::Error;
use crate::list::Comparison::{Label, Part, Selector, Word};
use crate::list::{Filtered, Filters, InspectArgs, Inspected, Key, LsArgs, labels, texts};
use crate::output::{self, Console, ListArgs, StatusFormat, listing, printable};

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Record whom some containers talk to, and change nothing
    ///
    /// Then use the application, and run "policy suggest". "connections" and the dashboard show what is recorded.
    #[command(after_help = learning::LEARN_EXAMPLES)]
    Learn(learning::LearnArgs),
    /// Print the policies that allow what was recorded, as a file for "apply"
    ///
    /// Run this on a manager. The policies allow nothing else, and take the place of the one that has learned.
    #[command(after_help = learning::SUGGEST_EXAMPLES)]
    Suggest(learning::SuggestArgs),
    /// Tell whether the policies allow a connection, and which rule does or would
    ///
    /// It sends no packet; "trace" does.
    #[command(after_help = CHECK_EXAMPLES)]
    Check(CheckArgs),
    /// Create a policy
    ///
    /// In each direction that a policy names, its containers have only the connections that some policy allows. Replies always
    /// pass. Both ends of a connection must allow it.
    #[command(after_help = change::CREATE_EXAMPLES)]
    Create(change::CreateArgs),
    /// Change policies
    ///
    /// Open connections that are no longer allowed end. Like each command that changes policies, it prints which connections that
    /// denies and allows, and the command that takes the change back.
    #[command(after_help = change::UPDATE_EXAMPLES)]
    Update(change::UpdateArgs),
    /// List policies
    #[command(visible_alias = "list", after_help = LS_EXAMPLES)]
    Ls(LsArgs<PolicyRow>),
    /// Show the rules of policies, as a JSON array
    #[command(after_help = INSPECT_EXAMPLES)]
    Inspect(InspectArgs<PolicyRow>),
    /// Remove policies
    ///
    /// Prints each policy that was removed. If one cannot be removed, the command continues with the others.
    #[command(visible_alias = "remove", after_help = change::RM_EXAMPLES)]
    Rm(change::RmArgs),
    /// Take a change of policies back
    ///
    /// A change prints this command with its arguments, unless "policy update" or "policy rm" takes it back. It makes the policies
    /// exactly as they were, in one step.
    #[command(after_help = change::RESTORE_EXAMPLES)]
    Restore(change::RestoreArgs),
}

pub(crate) fn run(client: &Client, command: &PolicyCommand, console: &mut Console<'_>) -> Result<(), Error> {
    match command {
        PolicyCommand::Learn(args) => learning::learn(client, args, console),
        PolicyCommand::Suggest(args) => learning::suggest(client, args, console),
        PolicyCommand::Check(args) => check(client, args, console.out),
        PolicyCommand::Create(args) => change::create(client, args, console),
        PolicyCommand::Update(args) => change::update(client, args, console),
        PolicyCommand::Ls(args) => ls(client, args, console),
        PolicyCommand::Inspect(args) => args.show(client, console),
        PolicyCommand::Rm(args) => change::rm(client, args, console),
        PolicyCommand::Restore(args) => change::restore(client, args, console),
    }
}

pub(super) fn all(client: &Client) -> Result<Vec<PolicyRow>, Error> {
    client.call(routes::LIST_POLICIES.request())
}

const LS_EXAMPLES: &str = "\
IN and OUT are the numbers of rules: with 0 the direction is closed, and with \"-\" the policy leaves it alone.

Examples:
  overlayctl policy ls
  overlayctl policy ls --filter mode=audit --quiet";

impl Filtered for PolicyRow {
    const KEYS: &[Key<Self>] = &[
        Key("name", Part, |row| texts([&row.policy.name])),
        Key("for", Selector, |row| texts([&row.policy.selector])),
        Key("mode", Word(&["enforce", "audit", "learn"]), |row| texts([row.policy.mode])),
        Key("label", Label, |row| labels(&row.policy.labels)),
    ];
}

fn ls(client: &Client, args: &LsArgs<PolicyRow>, console: &mut Console<'_>) -> Result<(), Error> {
    let warnings = RefCell::new(Vec::new());
    args.show(client, console, || {
        let rows = args.filters.select(all(client)?);
        warnings
            .replace(rows.iter().filter(|_| !args.list.quiet).flat_map(|row| row.warnings.clone()).collect());
        // A name is not shortened as an id is.
        let list = ListArgs { no_trunc: args.list.no_trunc || args.list.quiet, ..args.list };
        let titles = ["NAME", "FOR", "MODE", "IN", "OUT", "CONTAINERS"];
        Ok(listing(&rows, list, titles, |row| row.policy.name.to_string(), |row, _| cells(row))?)
    })?;
    // A node that is pending stands in the row of each of its policies.
    let mut seen = BTreeSet::new();
    warnings.borrow_mut().retain(|warning: &String| seen.insert(warning.clone()));
    console.warn(&warnings.take())
}

fn cells(PolicyRow { policy, containers, .. }: &PolicyRow) -> [String; 6] {
    let count =
        |direction| policy.rules(direction).map_or_else(|| "-".to_owned(), |rules| rules.len().to_string());
    [
        policy.name.to_string(),
        policy.selector.to_string(),
        policy.mode.to_string(),
        count(Direction::In),
        count(Direction::Out),
        containers.to_string(),
    ]
}

const INSPECT_EXAMPLES: &str = "\
Examples:
  overlayctl policy inspect db
  overlayctl policy inspect db | jq '.[].in'";

impl Inspected for PolicyRow {
    type Detail = Self;

    const VALUE_NAME: &str = "POLICY";
    const HELP: &str = "Name of a policy";
    const ROUTE: Route<true, Empty, Json<Self>> = routes::INSPECT_POLICY;

    fn ids(client: &Client, filters: &Filters<Self>) -> Result<Vec<String>, Error> {
        Ok(texts(filters.select(all(client)?).iter().map(|row| &row.policy.name)))
    }

    fn id(row: &Self) -> String {
        row.policy.name.to_string()
    }
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Client: a container, a service, a selector, an address, a prefix, "host" or "outside"
    #[arg(value_name = "FROM", value_parser = NonEmptyStringValueParser::new())]
    from: String,
    /// Server: the same, a DNS name or a multicast group, with ":PORT" for TCP or ":PORT/udp"; ":PORT" alone is a published port
    #[arg(value_name = "TO[:PORT]", value_parser = NonEmptyStringValueParser::new())]
    to: String,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const CHECK_EXAMPLES: &str = "\
The exit code is 0 if the connection passes, and 1 if it is denied. A prefix is denied if any of its addresses is.

Examples:
  overlayctl policy check web db:5432
  overlayctl policy check web api.example.com:443
  overlayctl policy check outside :8080
  overlayctl policy check 2001:db8::/32 web:80
  overlayctl policy check web 239.1.1.1:5000/udp
  overlayctl policy check web db             without a port, it is about a ping";

fn check(client: &Client, args: &CheckArgs, out: &mut dyn Write) -> Result<(), Error> {
    let check = client
        .call(routes::CHECK_POLICIES.request(&TraceQuery { from: args.from.clone(), to: args.to.clone() }))?;
    out.write_all(args.format.render(&check, || report(args, &check))?.as_bytes())?;
    // The output has the reason.
    if check.verdict == Verdict::Denied { Err(Error::Several(Vec::new())) } else { Ok(()) }
}

/// The verdict, what each end says, and the commands that would allow the connection.
fn report(CheckArgs { from, to, .. }: &CheckArgs, check: &PolicyCheck) -> String {
    let mut text = format!("{}: {}\n", check.verdict, printable(&format!("{from} -> {to}")));
    text.extend(check.ends.iter().map(|end| format!("  {}\n", printable(&end.message))));
    text.extend(check.warnings.iter().map(|warning| format!("warning: {}\n", printable(warning))));
    text.extend(
        check
            .ends
            .iter()
            .filter_map(fix_command)
            .map(|command| output::hint(&format!("allow it with `{command}`"))),
    );
    text
}
