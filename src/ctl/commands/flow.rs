//! `overlayctl flow …`

use std::io::{self, Write};
use std::net::SocketAddr;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use overlay_api::former::ProtocolFilter;
use overlay_api::model::Seconds;
use overlay_api::{FlowFlush, FlowList, FlowQuery, FlowRow, FlowState, FlowsFlushed, routes};

use crate::client::Client;
use crate::error::Error;
use crate::list::Comparison::{Address, Whole, Word};
use crate::list::{Filtered, Filters, Key, Repeat, WatchArgs, texts};
use crate::output::{Columns, Console, TableArgs, word};
use crate::parse::words;

/// The text of an empty cell.
const NONE: &str = "-";

#[derive(Debug, Subcommand)]
pub(crate) enum FlowCommand {
    /// List the entries of this node's flow table, the most recent first
    ///
    /// Each direction of a connection has its own flow. SCOPE is its type. On the node that an outside client connects
    /// to, "ingress" is for packets to a published port, and "snat-reply" for replies if SNAT is used. On the backend's
    /// node, "reply" is for replies to such a client. On an endpoint's node, "vip" and "vip-reply" are for packets to
    /// and from a virtual address. IDLE is the time since the last packet. What endpoints exchange with the outside is in
    /// the host's own table: see `conntrack -L`. A backend without IPv6 knows an IPv6 client by an address in 248.0.0.0/6:
    /// TO shows both.
    #[command(visible_alias = "list", after_help = LS_EXAMPLES)]
    Ls(FlowLsArgs),
    /// Delete flows on this node, and print their number
    ///
    /// The next packet of a deleted flow creates a new one, for which the node selects a backend again. A connection
    /// breaks if this is another backend than before.
    #[command(after_help = FLUSH_EXAMPLES)]
    Flush(FlowFlushArgs),
}

pub(crate) fn run(client: &Client, command: &FlowCommand, console: &mut Console<'_>) -> Result<(), Error> {
    match command {
        FlowCommand::Ls(args) => {
            args.watch.show(client, args.shown.format, Repeat::OnChange, console, |console| {
                ls(client, args, console)
            })
        }
        FlowCommand::Flush(args) => flush(client, args, console.out),
    }
}

#[derive(Debug, Args)]
pub(crate) struct FlowLsArgs {
    /// List only flows of this service: a name, an id, or an id prefix
    #[arg(long, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    service: Option<String>,
    /// List only flows of this backend: the service's name, a dot, and the endpoint's name or id
    #[arg(long, value_name = "SERVICE.ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    backend: Option<String>,
    /// List only flows of this protocol
    #[arg(long, ignore_case = true, value_parser = words::<ProtocolFilter>(ProtocolFilter::VALUES))]
    protocol: Option<ProtocolFilter>,
    /// Maximum number of flows to list, up to 100000
    #[arg(long, value_name = "NUMBER", default_value_t = FlowQuery::default().limit)]
    limit: usize,
    #[command(flatten)]
    filters: Filters<FlowRow>,
    #[command(flatten)]
    shown: TableArgs,
    #[command(flatten)]
    watch: WatchArgs,
}

impl Filtered for FlowRow {
    const KEYS: &[Key<Self>] = &[
        Key("scope", Word(&["ingress", "reply", "vip", "vip-reply", "snat-reply", "same-port"]), |flow| {
            vec![word(flow.scope)]
        }),
        Key("protocol", Word(&["tcp", "udp"]), |flow| vec![word(flow.protocol)]),
        Key("address", Address, |flow| {
            texts([flow.from, flow.to].into_iter().chain(ipv6_client(flow)).map(|it| it.ip()))
        }),
        Key("port", Whole, |flow| texts([flow.from.port(), flow.to.port()])),
        Key("network", Whole, |flow| texts(&flow.network_name)),
        Key("service", Whole, |flow| texts(&flow.service)),
        Key("backend", Whole, |flow| texts(&flow.backend)),
        Key("state", Word(&["syn", "established", "fin", "rst", "new", "stream"]), |flow| {
            texts([state(flow.state)])
        }),
    ];
}

const LS_EXAMPLES: &str = "\
Examples:
  overlayctl flow ls --service web
  overlayctl flow ls --backend web.web1 --protocol tcp
  overlayctl flow ls --filter address=203.0.113.0/24 --watch
  overlayctl flow ls -o json | jq 'map(select(.backend_gone))'";

fn ls(client: &Client, args: &FlowLsArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let request = FlowQuery {
        service: args.service.clone(),
        backend: args.backend.clone(),
        protocol: args.protocol.and_then(ProtocolFilter::in_flow_table),
        limit: if args.filters.is_empty() { args.limit } else { FlowQuery::MAX_LIMIT },
    };
    let FlowList { flows, total } = client.call(routes::LIST_FLOWS.request(&request))?;
    // The request has still checked the other filters.
    if args.protocol == Some(ProtocolFilter::Icmp) {
        writeln!(
            console.progress,
            "warning: the flow table holds no ICMP flows; see `conntrack -L -p icmp`"
        )?;
        return console.print(&flow_list(&[], args.shown)?);
    }
    let unseen = total.saturating_sub(flows.len());
    let mut flows = args.filters.select(flows);
    // The flows that the agent has not listed may pass, too.
    let total = flows.len() + unseen;
    flows.truncate(args.limit);
    console.print(&flow_list(&flows, args.shown)?)?;
    if flows.len() < total {
        let shown = flows.len();
        writeln!(
            console.progress,
            "{shown} of {total} flows shown, the most recent first; filter them with --service or --protocol, or set a higher --limit"
        )?;
    }
    Ok(())
}

/// `flow ls`.
pub(super) fn flow_list(flows: &[FlowRow], shown: TableArgs) -> io::Result<String> {
    let titles = ["SCOPE", "PROTO", "FROM", "TO", "SERVICE", "BACKEND", "STATE", "IDLE"];
    shown.render(flows, Columns { titles, optional: &["IDLE", "SERVICE"] }, cells)
}

fn cells(flow: &FlowRow) -> [String; 8] {
    let name = |name: &Option<String>| name.clone().unwrap_or_else(|| NONE.to_owned());
    [
        word(flow.scope),
        word(flow.protocol),
        flow.from.to_string(),
        ipv6_client(flow)
            .map_or_else(|| flow.to.to_string(), |client| format!("{} for {}", flow.to, client.ip())),
        name(&flow.service),
        if flow.backend_gone { "(gone)".to_owned() } else { name(&flow.backend) },
        state(flow.state).to_owned(),
        Seconds(flow.idle_seconds).to_string(),
    ]
}

/// The IPv6 client that a backend knows by the flow's IPv4 destination.
fn ipv6_client(flow: &FlowRow) -> Option<SocketAddr> {
    flow.translated.filter(|client| client.is_ipv6() && flow.to.is_ipv4())
}

/// The states of TCP have uppercase names, as in RFC 9293.
const fn state(state: FlowState) -> &'static str {
    match state {
        FlowState::Syn => "SYN",
        FlowState::Established => "ESTABLISHED",
        FlowState::Fin => "FIN",
        FlowState::Rst => "RST",
        FlowState::New => "new",
        FlowState::Stream => "stream",
    }
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct FlowFlushArgs {
    /// Delete the flows of this service: a name, an id, or an id prefix
    #[arg(long, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    service: Option<String>,
    /// Delete the flows of this backend: the service's name, a dot, and the endpoint's name or id
    #[arg(long, value_name = "SERVICE.ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    backend: Option<String>,
    /// Delete all flows
    #[arg(long, conflicts_with_all = ["service", "backend"])]
    all: bool,
}

const FLUSH_EXAMPLES: &str = "\
Examples:
  overlayctl flow flush --backend web.web1
  overlayctl flow flush --all";

fn flush(client: &Client, args: &FlowFlushArgs, out: &mut dyn Write) -> Result<(), Error> {
    let request = FlowFlush { all: args.all, service: args.service.clone(), backend: args.backend.clone() };
    let FlowsFlushed { flows } = client.call(routes::FLUSH_FLOWS.request(&request))?;
    Ok(writeln!(out, "{flows}")?)
}
