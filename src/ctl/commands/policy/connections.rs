//! `overlayctl connections`

use clap::Args;
use overlay_api::model::Selector;
use overlay_api::{Connection, ConnectionQuery, Connections, routes};

use crate::client::Client;
use crate::error::Error;
use crate::list::Comparison::{Peer, Whole, Word};
use crate::list::{Filtered, Filters, Key, Repeat, WatchArgs, texts};
use crate::output::{Columns, Console, ListFormat, TableArgs, ago};

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ConnectionsArgs {
    /// Show only those of these containers, such as project=shop or service=db
    #[arg(value_name = "SELECTOR")]
    selector: Option<Selector>,
    #[command(flatten)]
    filters: Filters<Connection>,
    #[command(flatten)]
    shown: TableArgs,
    #[command(flatten)]
    watch: WatchArgs,
}

const EXAMPLES: &str = "\
\"lookup\" in PORT means that the client has asked DNS for the name, and has not connected.

Examples:
  overlayctl connections project=shop
  overlayctl connections --filter verdict=would-deny
  overlayctl connections --filter to=dns: -o json";

impl Filtered for Connection {
    const KEYS: &[Key<Self>] = &[
        Key("from", Peer, |connection| texts([&connection.from].into_iter().chain(&connection.clients))),
        Key("to", Peer, |connection| texts([&connection.to])),
        Key("port", Whole, |connection| texts(connection.port)),
        Key("verdict", Word(&["allowed", "would-deny", "denied"]), |connection| texts([connection.verdict])),
    ];
}

pub(crate) fn run(client: &Client, args: &ConnectionsArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let mut query = ConnectionQuery::default();
    query.selector = args.selector.clone().unwrap_or_default();
    args.watch.show(client, args.shown.format, Repeat::OnChange, console, |console| {
        let Connections { connections, warnings, .. } = client.call(routes::LIST_CONNECTIONS.request(&query))?;
        console.warn(&warnings)?;
        if connections.is_empty() && warnings.is_empty() && args.shown.format == ListFormat::Table {
            let selector = args.selector.as_ref().map_or_else(|| "project=NAME".to_owned(), |it| format!("'{it}'"));
            writeln!(console.progress, "Only containers that a policy selects are watched. To watch others: overlayctl policy learn {selector}")?;
        }
        let titles = ["FROM", "TO", "PORT", "VERDICT", "PER MINUTE", "TOTAL", "LAST"];
let columns = Columns { titles, optional: &["TOTAL", "LAST"] };
console.print(&args.shown.render(&args.filters.select(connections), columns, cells)?)
    })
}

/// The table has room for the addresses of a few clients outside.
fn client(Connection { from, clients, .. }: &Connection) -> String {
    match &clients[..] {
        [_] | [_, _] if !clients.contains(from) => format!("{from} ({})", texts(clients).join(", ")),
        _ => from.to_string(),
    }
}

fn cells(connection: &Connection) -> [String; 7] {
    [
        client(connection),
        connection.to.to_string(),
        connection.port.map_or_else(|| "lookup".to_owned(), |port| port.to_string()),
        format!("{}{}", connection.verdict, if connection.is_unanswered { ", no answer" } else { "" }),
        format!("{:.0}", connection.per_minute),
        connection.count.to_string(),
        ago(connection.last_seen),
    ]
}
