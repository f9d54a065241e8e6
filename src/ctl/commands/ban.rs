//! `overlayctl ban …`

use std::io::Write;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use overlay_api::model::{Ban, BanTarget, Name, Seconds};
use overlay_api::{BanAdd, BanChange, BanImport, BanRemove, routes};
use overlay_core::config::SizeLimit;

use crate::client::Client;
use crate::error::Error;
use crate::files;
use crate::list::Comparison::{Overlap, Part, Whole};
use crate::list::{Filtered, Key, LsArgs, texts};
use crate::output::{ListArgs, StatusFormat, ago, json, listing, printable, warn};

#[derive(Debug, Subcommand)]
pub(crate) enum BanCommand {
    /// Drop the packets of clients at the published ports of all nodes
    ///
    /// Their open connections end. A worker can ban too, also without a manager, but only for services that it may serve.
    #[command(after_help = ADD_EXAMPLES)]
    Add(AddArgs),
    /// Create or replace a list of banned addresses from a file
    ///
    /// The file has one address, subnet or range on each line, and may have comments and a header. The former list holds until the
    /// new one does. Run this on a manager.
    #[command(after_help = IMPORT_EXAMPLES)]
    Import(ImportArgs),
    /// List the bans and the lists
    #[command(visible_alias = "list", after_help = LS_EXAMPLES)]
    Ls(LsArgs<Ban>),
    /// End bans, or remove lists
    #[command(visible_alias = "remove", after_help = RM_EXAMPLES)]
    Rm(RmArgs),
}

pub(crate) fn run(
    client: &Client,
    command: &BanCommand,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    match command {
        BanCommand::Add(args) => add(client, args, out, progress),
        BanCommand::Import(args) => import(client, args, out, progress),
        BanCommand::Ls(args) => ls(client, args, out, progress),
        BanCommand::Rm(args) => rm(client, args, out, progress),
    }
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Address or subnet
    #[arg(required = true, value_name = "CLIENT", value_parser = NonEmptyStringValueParser::new())]
    clients: Vec<String>,
    /// How long the ban lasts, such as 10m or 1d; the default is no end, or on a worker 30 days
    #[arg(long = "for", value_name = "TIME")]
    duration: Option<Seconds>,
    /// Ban only for this service; may be repeated
    #[arg(long = "service", value_name = "SERVICE", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    services: Vec<String>,
    /// Who bans, in place of your user's name; each author has bans of its own
    #[arg(long, value_name = "NAME")]
    author: Option<Name>,
    /// Also ban an address that stands for a node, or for all clients of a proxy
    #[arg(long)]
    force: bool,
    /// Output format; the text is the addresses
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const ADD_EXAMPLES: &str = "\
Examples:
  overlayctl ban add 203.0.113.7 --for 10m
  overlayctl ban add 2001:db8:bad::/48 --service web --service api";

fn add(client: &Client, args: &AddArgs, out: &mut dyn Write, progress: &mut dyn Write) -> Result<(), Error> {
    let mut request = BanAdd::default();
    request.clients.clone_from(&args.clients);
    request.services.clone_from(&args.services);
    request.author.clone_from(&args.author);
    (request.duration, request.force) = (args.duration, args.force);
    report(&client.call(routes::ADD_BANS.request(&request))?, args.format, out, progress)
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Name of the list: letters, digits, "_", "." and "-"
    name: Name,
    /// The file, or "-" for the standard input
    file: PathBuf,
    /// Ban only for this service; may be repeated
    #[arg(long = "service", value_name = "SERVICE", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    services: Vec<String>,
    /// Output format; the text is the name
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const IMPORT_EXAMPLES: &str = "\
Examples:
  overlayctl ban import drop drop.txt
  overlayctl ban import scanners - --service web <scanners.csv";

fn import(
    client: &Client,
    args: &ImportArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let mut request = BanImport::default();
    request.text = files::read_text(&args.file, SizeLimit::BAN_LIST)?;
    request.services.clone_from(&args.services);
    report(
        &client.call(routes::IMPORT_BANS.request(args.name.as_str(), &request))?,
        args.format,
        out,
        progress,
    )
}

#[derive(Debug, Args)]
pub(crate) struct RmArgs {
    /// Address or subnet as it was banned, or the name of a list
    #[arg(required = true, value_name = "BAN", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    targets: Vec<String>,
    /// End only the bans that this author has made on this node; it is no error then if there is none
    #[arg(long, value_name = "NAME")]
    author: Option<Name>,
}

const RM_EXAMPLES: &str = "\
Examples:
  overlayctl ban rm 203.0.113.7
  overlayctl ban rm drop";

fn rm(client: &Client, args: &RmArgs, out: &mut dyn Write, progress: &mut dyn Write) -> Result<(), Error> {
    let mut remove = |target: &str, more: &[String]| {
        let mut request = BanRemove::default();
        (request.target, request.more_targets) = (target.to_owned(), more.to_vec());
        request.author.clone_from(&args.author);
        let mut change = client.call(routes::REMOVE_BANS.request(&request))?;
        change.bans.dedup_by(|next, former| next.target == former.target);
        report(&change, StatusFormat::Text, out, progress)
    };
    // One request ends all or none. If it is refused, its halves are tried, until each refused target has an error of its own.
    let (mut batches, mut failed) = (vec![&args.targets[..]], Vec::new());
    while let Some(batch @ [first, more @ ..]) = batches.pop() {
        match remove(first, more) {
            Ok(()) => {}
            Err(Error::Api(_)) if !more.is_empty() => {
                batches.extend(batch.chunks(batch.len().div_ceil(2)).rev());
            }
            Err(error @ Error::Api(_)) => failed.push(error),
            Err(error) => {
                failed.push(error);
                break;
            }
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(Error::Several(failed)) }
}

fn report(
    change: &BanChange,
    format: StatusFormat,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    warn(&change.warnings.iter().map(|warning| printable(warning)).collect::<Vec<_>>(), progress)?;
    match format {
        StatusFormat::Text => Ok(change.bans.iter().try_for_each(|ban| writeln!(out, "{}", ban.target))?),
        StatusFormat::Json => Ok(out.write_all(json(change)?.as_bytes())?),
    }
}

const LS_EXAMPLES: &str = "\
Examples:
  overlayctl ban ls
  overlayctl ban ls --filter author=fail2ban --filter service=web";

fn ls(
    client: &Client,
    args: &LsArgs<Ban>,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    args.show(client, &mut crate::output::Console { out, progress }, || {
        let mut bans = args.filters.select(client.call(routes::LIST_BANS.request())?);
        if args.list.quiet {
            // `ban rm` ends the bans of all authors at once.
            bans.dedup_by(|next, former| next.target == former.target);
        }
        // An address is not shortened as an id is.
        let list = ListArgs { no_trunc: args.list.no_trunc || args.list.quiet, ..args.list };
        let titles = ["BAN", "SERVICES", "AUTHOR", "MADE", "ENDS"];
        Ok(listing(&bans, list, titles, |ban| ban.target.to_string(), |ban, _| cells(ban))?)
    })
}

impl Filtered for Ban {
    const KEYS: &[Key<Self>] = &[
        Key("address", Overlap, |ban| texts(ban.prefix())),
        Key("list", Part, |ban| texts(ban.list().map(|(name, _)| name))),
        Key("service", Whole, |ban| texts(&ban.services)),
        Key("author", Part, |ban| texts([&ban.author])),
    ];
}

fn cells(ban: &Ban) -> [String; 5] {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let left = ban.until.map(|until| u32::try_from(until.saturating_sub(now)).unwrap_or(u32::MAX));
    [
        match &ban.target {
            BanTarget::List { name, prefixes, .. } => format!("{name} (list of {prefixes})"),
            target => target.to_string(),
        },
        if ban.services.is_empty() { "(all)".to_owned() } else { texts(&ban.services).join(", ") },
        printable(&ban.author),
        ago(ban.since),
        left.map_or_else(
            || "never".to_owned(),
            |left| format!("in {}", Seconds(if left > 600 { left / 60 * 60 } else { left })),
        ),
    ]
}
