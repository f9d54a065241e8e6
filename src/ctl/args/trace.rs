//! `overlayctl trace` and `overlayctl monitor`

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use overlay_api::EventKind;

use super::service::words;
use super::{StatusFormat, parse};

#[derive(Debug, Args)]
#[command(after_help = TRACE_EXAMPLES)]
pub(crate) struct TraceArgs {
    /// Sender: an endpoint (NAME, NETWORK/NAME, id or address), a node, or the address of a client outside
    #[arg(value_name = "FROM", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) from: String,
    /// Destination: a name, an address or a node, with ":PORT" for TCP or ":PORT/udp"; ":PORT" alone is a published port
    /// of this node
    #[arg(value_name = "TO[:PORT]", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) to: String,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    pub(crate) format: StatusFormat,
}

const TRACE_EXAMPLES: &str = "\
The exit code is 0 if the packet arrives, and 1 if it does not or if that is unknown.

Examples:
  overlayctl trace web1 db:5432
  overlayctl trace web1 dns:53/udp
  overlayctl trace web1 10.0.0.7             without a port, it sends a ping
  overlayctl trace 203.0.113.9 :8080         a client outside, and a published port";

#[derive(Debug, Args)]
#[command(after_help = MONITOR_EXAMPLES)]
pub(crate) struct MonitorArgs {
    /// Show only events of these kinds; repeat the option, or separate them by commas
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = words::<EventKind>(KINDS))]
    pub(crate) kind: Vec<EventKind>,
    /// Show only events of this endpoint: NAME, NETWORK/NAME or an id
    #[arg(long, value_name = "ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) endpoint: Option<String>,
    /// Show only events of this service and of its backends
    #[arg(long, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) service: Option<String>,
    /// Show only events in this network
    #[arg(long, value_name = "NETWORK", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) network: Option<String>,
    /// Show only events on this node
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) node: Option<String>,
    /// Show the changes of this past time, such as 10m or 1h, and exit
    #[arg(long, value_name = "TIME", value_parser = parse::seconds)]
    pub(crate) since: Option<Duration>,
    /// Go on after the past changes
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    pub(crate) format: MonitorFormat,
}

/// The other kinds always come.
const KINDS: &[&str] = &["drop", "flow", "dns", "change"];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum MonitorFormat {
    /// Text for humans
    #[default]
    Text,
    /// One JSON object on each line
    Json,
}

const MONITOR_EXAMPLES: &str = "\
Examples:
  overlayctl monitor --kind drop
  overlayctl monitor --endpoint web1
  overlayctl monitor --since 1h --service db
  overlayctl monitor --kind flow,dns -o json | jq .message";
