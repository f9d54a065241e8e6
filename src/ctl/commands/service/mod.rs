//! `overlayctl service …`

use std::num::NonZeroU32;
use std::time::Duration;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use overlay_api::Unpublish;
use overlay_api::model::{
    Affinity, AllowFrom, Constraint, EndpointMode, HealthCheck, Name, Preference, Publish, ReturnPath,
    Seconds, ServiceOptionsChange, SourceIp, Unavailable,
};

use super::{ListArgs, ListFormat, NewArgs, parse};

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Create a service
    ///
    /// Prints the service's id. The backends of a service are the endpoints that you attach with "--service NAME".
    /// Clients can connect to a published port on every node, even on nodes without a backend.
    #[command(after_help = CREATE_EXAMPLES)]
    Create(ServiceCreateArgs),
    /// List services
    ///
    /// BACKENDS shows how many backends accept new flows, and how many there are in total.
    #[command(visible_alias = "list", after_help = LS_EXAMPLES)]
    Ls(ListArgs),
    /// List the backends of a service
    #[command(after_help = PS_EXAMPLES)]
    Ps(PsArgs),
    /// Show the traffic and the dropped packets of services, from all nodes
    ///
    /// The numbers cover what clients sent. The node that selects the backend counts: the node that an outside client
    /// connects to, or the client endpoint's own node. It starts to count when it learns about the backend.
    #[command(after_help = STATS_EXAMPLES)]
    Stats(StatsArgs),
    /// Show the details of services, as a JSON array
    #[command(after_help = INSPECT_EXAMPLES)]
    Inspect(ServicesArgs),
    /// Change a service, which keeps its id and its virtual addresses
    ///
    /// Settings that you do not give stay unchanged. Existing flows continue.
    #[command(after_help = UPDATE_EXAMPLES)]
    Update(ServiceUpdateArgs),
    /// Remove services
    ///
    /// The endpoints stay attached. They become backends again if you create a service with the same name. Prints each
    /// service that was removed. If one service cannot be removed, the command continues with the others.
    #[command(visible_alias = "remove", after_help = RM_EXAMPLES)]
    Rm(ServicesArgs),
    /// Send no new flows to a backend, and end the existing ones after a grace period
    ///
    /// The service's option "--stop-grace-period" sets the grace period. After it, remaining TCP connections are reset,
    /// and UDP packets go to another backend. The backend stays attached.
    #[command(after_help = DRAIN_EXAMPLES)]
    Drain(DrainArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ServiceCreateArgs {
    /// Name of the service: letters, digits, "_", "." and "-"
    #[arg(required_unless_present = "named")]
    name: Option<Name>,
    /// The same as NAME, as in Docker
    #[arg(long = "name", value_name = "NAME", conflicts_with = "name")]
    named: Option<Name>,
    /// Network that the service is in, by name or id; may be repeated
    #[arg(long = "network", value_name = "NETWORK", required = true, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) networks: Vec<String>,
    /// Port to publish, as PUBLISHED:TARGET[/PROTOCOL] or as
    /// published=PORT,target=PORT,protocol=tcp|udp,mode=ingress|host; a port can also be a range such as 8000-8010; may
    /// be repeated
    #[arg(short, long, value_name = "PORTS")]
    pub(crate) publish: Vec<Publish>,
    #[command(flatten)]
    pub(crate) options: OptionArgs,
    /// Condition that the node of a backend must meet: node.labels.KEY, node.role, node.id or node.hostname, then == or !=, and a
    /// value; may be repeated, and all must hold
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    pub(crate) constraints: Vec<Constraint>,
    /// Label for your own use; may be repeated
    #[arg(short, long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Succeed if the service exists already, with these settings
    #[arg(long)]
    pub(crate) if_not_exists: bool,
    #[command(flatten)]
    pub(crate) shown: NewArgs,
}

impl ServiceCreateArgs {
    pub(crate) fn name(&self) -> Name {
        self.name.clone().or_else(|| self.named.clone()).expect("clap demands one of the two")
    }
}

/// The options of a service, for both "create" and "update".
#[derive(Debug, Args)]
pub(crate) struct OptionArgs {
    /// How clients in the service's networks reach it: by a virtual address (vip, the default), or by the addresses of
    /// the backends (dnsrr)
    #[arg(long, value_name = "MODE", ignore_case = true, value_parser = words::<EndpointMode>(EndpointMode::VALUES))]
    endpoint_mode: Option<EndpointMode>,
    /// Source address that backends see on published ports: the client's (preserve, the default), or the ingress node's
    /// (snat)
    #[arg(long, value_name = "MODE", ignore_case = true, value_parser = words::<SourceIp>(SourceIp::VALUES))]
    source_ip: Option<SourceIp>,
    /// Way of replies to clients outside that asked another node than the backend's: "direct" from the backend's node,
    /// "ingress" through the node that the client asked, or "auto", which finds out whether the direct way works [default:
    /// auto]
    #[arg(long = "return", value_name = "WAY", ignore_case = true, value_parser = words::<ReturnPath>(ReturnPath::VALUES))]
    return_path: Option<ReturnPath>,
    /// Clients that may use the published ports: addresses and subnets, separated by commas, or "any" (the default). A node
    /// counts with its own address, for its processes and containers
    #[arg(long, value_name = "SUBNETS")]
    allow_from: Option<AllowFrom>,
    /// Session affinity: none (the default), or client-ip[:TIME], which sends a client to the same backend for this
    /// time after its latest connection; without TIME, for 3 hours
    #[arg(long, value_name = "AFFINITY")]
    affinity: Option<Affinity>,
    /// Backends that a node gives its clients to while some of them are healthy: its own (local), those with the shortest round
    /// trip (nearest), or all (none, the default)
    #[arg(long, value_name = "BACKENDS", ignore_case = true, value_parser = words::<Preference>(Preference::VALUES))]
    prefer: Option<Preference>,
    /// How long existing flows of a drained backend continue, by default 10s; then connections are reset
    #[arg(long, value_name = "TIME")]
    stop_grace_period: Option<Seconds>,
    /// What happens to clients while no backend is healthy: the connection is refused (reject, the default), the packets
    /// are ignored (drop), or they are sent to the unhealthy backends (serve-anyway)
    #[arg(long, value_name = "ANSWER", ignore_case = true, value_parser = words::<Unavailable>(Unavailable::VALUES))]
    unavailable: Option<Unavailable>,
    /// What a backend must do to get clients: accept connections on all published TCP ports (ports, the default) or on one
    /// (tcp://:PORT), answer an HTTP request with a status below 400 (http://:PORT/PATH), answer DNS queries (dns), or
    /// nothing (none)
    #[arg(long, value_name = "CHECK")]
    health: Option<HealthCheck>,
    /// Time between two checks of a backend, by default 1s
    #[arg(long, value_name = "TIME")]
    health_interval: Option<Seconds>,
    /// How long a backend may take to answer a check, by default 1s
    #[arg(long, value_name = "TIME")]
    health_timeout: Option<Seconds>,
    /// Number of failed checks in a row after which a backend gets no more clients, by default 3; if it refuses the
    /// connection, one is enough
    #[arg(long, value_name = "NUMBER")]
    health_retries: Option<NonZeroU32>,
    /// How long a new backend may fail the checks before it counts as unhealthy, by default 30s
    #[arg(long, value_name = "TIME")]
    health_start_period: Option<Seconds>,
}

impl OptionArgs {
    pub(crate) fn change(&self) -> ServiceOptionsChange {
        ServiceOptionsChange {
            endpoint_mode: self.endpoint_mode,
            source_ip: self.source_ip,
            return_path: self.return_path,
            allow_from: self.allow_from.clone(),
            affinity: self.affinity,
            stop_grace_period: self.stop_grace_period,
            unavailable: self.unavailable,
            health: self.health.clone(),
            health_interval: self.health_interval,
            health_timeout: self.health_timeout,
            health_retries: self.health_retries,
            health_start_period: self.health_start_period,
            prefer: self.prefer,
            constraints: None,
        }
    }
}

const CREATE_EXAMPLES: &str = "\
Examples:
  overlayctl service create web --network mynet --publish 8080:80
  overlayctl service create api --network mynet --publish 8081:80 --health http://:80/ready
  overlayctl service create dns --network mynet --publish 53:5353/udp --health dns://:5353
  overlayctl service create web --network mynet --publish published=8080,target=80,mode=host
  overlayctl service create db --network mynet --publish 10.0.0.5:5432:5432 --allow-from 10.0.0.0/8
  overlayctl service create web --network mynet --constraint node.labels.zone==a --prefer nearest
  overlayctl endpoint attach --netns blue --network mynet --name web1 --service web";

const LS_EXAMPLES: &str = "\
Examples:
  overlayctl service ls
  overlayctl service ls --format json";

#[derive(Debug, Args)]
pub(crate) struct PsArgs {
    /// Service: a name, an id, or an id prefix
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) service: String,
    #[command(flatten)]
    pub(crate) list: ListArgs,
}

const PS_EXAMPLES: &str = "\
Examples:
  overlayctl service ps web
  overlayctl service ps web --format json";

#[derive(Debug, Args)]
pub(crate) struct StatsArgs {
    /// Service: a name, an id, or an id prefix [default: all services]
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) service: Option<String>,
    /// Show rates per second, and update them continuously
    #[arg(long)]
    pub(crate) watch: bool,
    /// Time between two updates
    #[arg(long, value_name = "TIME", default_value = "2", value_parser = parse::seconds, requires = "watch")]
    pub(crate) interval: Duration,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t, conflicts_with = "watch")]
    pub(crate) format: ListFormat,
}

const STATS_EXAMPLES: &str = "\
Examples:
  overlayctl service stats
  overlayctl service stats web --watch
  overlayctl service stats -o json | jq '.[] | {name, drops}'";

#[derive(Debug, Args)]
pub(crate) struct ServicesArgs {
    /// Service: a name, an id, or an id prefix
    #[arg(required = true, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) services: Vec<String>,
}

const INSPECT_EXAMPLES: &str = "\
Examples:
  overlayctl service inspect web
  overlayctl service inspect web | jq '.[].vips'";

#[derive(Debug, Args)]
pub(crate) struct ServiceUpdateArgs {
    /// Service: a name, an id, or an id prefix
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) service: String,
    /// Network to add the service to; may be repeated
    #[arg(long, value_name = "NETWORK", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) network_add: Vec<String>,
    /// Network to remove the service from; may be repeated
    #[arg(long, value_name = "NETWORK", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) network_rm: Vec<String>,
    /// Additional port to publish, written as for "service create"; may be repeated
    #[arg(long, value_name = "PORTS")]
    pub(crate) publish_add: Vec<Publish>,
    /// Port or range to stop publishing, as PUBLISHED[/PROTOCOL]; may be repeated
    #[arg(long, value_name = "PORTS")]
    pub(crate) publish_rm: Vec<Unpublish>,
    #[command(flatten)]
    pub(crate) options: OptionArgs,
    /// Constraint to add, written as for "service create"; backends on nodes that do not meet it lose their flows at once; may be
    /// repeated
    #[arg(long = "constraint-add", value_name = "CONSTRAINT")]
    pub(crate) constraints_add: Vec<Constraint>,
    /// Constraint to remove; may be repeated
    #[arg(long = "constraint-rm", value_name = "CONSTRAINT")]
    pub(crate) constraints_rm: Vec<Constraint>,
    /// Label to add or replace; may be repeated
    #[arg(long = "label-add", value_name = "KEY=VALUE", value_parser = parse::label)]
    pub(crate) labels_add: Vec<(String, String)>,
    /// Key of a label to remove; may be repeated
    #[arg(long = "label-rm", value_name = "KEY")]
    pub(crate) labels_rm: Vec<String>,
}

const UPDATE_EXAMPLES: &str = "\
Examples:
  overlayctl service update web --publish-add 8443:443
  overlayctl service update web --publish-rm 8080 --source-ip snat";

const RM_EXAMPLES: &str = "\
Examples:
  overlayctl service rm web";

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Backend: the service's name, a dot, and the endpoint's name or id
    #[arg(value_name = "SERVICE.ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) backend: String,
    /// Send new flows to the backend again
    #[arg(long)]
    pub(crate) undo: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// The options for waiting until all nodes have applied a change.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct WaitArgs {
    /// Wait until every node that is alive has applied the change
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait; after that, the command names the missing nodes and exits with 1
    #[arg(long, value_name = "TIME", default_value = "30", value_parser = parse::seconds, requires = "wait")]
    pub(crate) timeout: Duration,
}

const DRAIN_EXAMPLES: &str = "\
Examples:
  overlayctl service drain web.web1 --wait && sleep 10 && overlayctl endpoint detach web1
  overlayctl service drain web.web1 --undo";

/// Parses one of a fixed set of words. The help text and the shell completion show these words.
pub(super) fn words<T>(words: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: std::str::FromStr<Err = overlay_api::model::Invalid> + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(words).try_map(|word| word.parse::<T>())
}
