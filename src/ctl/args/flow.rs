//! `overlayctl flow …`

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use overlay_api::FlowQuery;
use overlay_api::former::ProtocolFilter;

use super::ListFormat;
use super::service::words;

#[derive(Debug, Subcommand)]
pub(crate) enum FlowCommand {
    /// List the entries of this node's flow table, the most recent first
    ///
    /// Each direction of a connection has its own flow. SCOPE is its type. On the node that an outside client connects
    /// to, "ingress" is for packets to a published port, and "snat-reply" for replies if SNAT is used. On the backend's
    /// node, "reply" is for replies to such a client. On an endpoint's node, "vip" and "vip-reply" are for packets to
    /// and from a virtual address. IDLE is the time since the last packet. What endpoints exchange with the outside is in
    /// the host's own table: see `conntrack -L`.
    #[command(visible_alias = "list", after_help = LS_EXAMPLES)]
    Ls(FlowLsArgs),
    /// Delete flows on this node, and print their number
    ///
    /// The next packet of a deleted flow creates a new one, for which the node selects a backend again. A connection
    /// breaks if this is another backend than before.
    #[command(after_help = FLUSH_EXAMPLES)]
    Flush(FlowFlushArgs),
}

#[derive(Debug, Args)]
pub(crate) struct FlowLsArgs {
    /// List only flows of this service: a name, an id, or an id prefix
    #[arg(long, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) service: Option<String>,
    /// List only flows of this backend: the service's name, a dot, and the endpoint's name or id
    #[arg(long, value_name = "SERVICE.ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) backend: Option<String>,
    /// List only flows of this protocol
    #[arg(long, ignore_case = true, value_parser = words::<ProtocolFilter>(ProtocolFilter::VALUES))]
    pub(crate) protocol: Option<ProtocolFilter>,
    /// Maximum number of flows to list, up to 100000
    #[arg(long, value_name = "NUMBER", default_value_t = FlowQuery::default().limit)]
    pub(crate) limit: usize,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    pub(crate) format: ListFormat,
}

const LS_EXAMPLES: &str = "\
Examples:
  overlayctl flow ls --service web
  overlayctl flow ls --backend web.web1 --protocol tcp
  overlayctl flow ls -o json | jq 'map(select(.backend_gone))'";

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct FlowFlushArgs {
    /// Delete the flows of this service: a name, an id, or an id prefix
    #[arg(long, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) service: Option<String>,
    /// Delete the flows of this backend: the service's name, a dot, and the endpoint's name or id
    #[arg(long, value_name = "SERVICE.ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) backend: Option<String>,
    /// Delete all flows
    #[arg(long, conflicts_with_all = ["service", "backend"])]
    pub(crate) all: bool,
}

const FLUSH_EXAMPLES: &str = "\
Examples:
  overlayctl flow flush --backend web.web1
  overlayctl flow flush --all";
