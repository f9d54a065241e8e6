//! The flags for the options of a service.

use std::num::NonZeroU32;

use clap::Args;
use overlay_api::model::{
    Affinity, AllowFrom, Bandwidth, ChosenVips, Egress, EndpointMode, Firewall, HealthCheck, OrNone,
    Preference, ResetAfter, ReturnPath, Seconds, ServiceOptionsChange, SourceIp, Unavailable, Weights,
};

use crate::parse::{self, words};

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
    #[arg(long, value_name = "SUBNETS", value_parser = parse::allow_from)]
    allow_from: Option<AllowFrom>,
    /// Whether the input rules of each node's firewall judge the new clients of published ports (obey, the default), or never see
    /// them (ignore)
    #[arg(long, value_name = "MODE", ignore_case = true, value_parser = words::<Firewall>(Firewall::VALUES))]
    firewall: Option<Firewall>,
    /// Session affinity: none (the default), or client-ip[:TIME], which sends a client to the same backend for this
    /// time after its latest connection; without TIME, for 3 hours
    #[arg(long, value_name = "AFFINITY")]
    affinity: Option<Affinity>,
    /// Backends that a node gives its clients to while some of them are healthy: its own (local), those with the shortest round
    /// trip (nearest), or all (none, the default)
    #[arg(long, value_name = "BACKENDS", ignore_case = true, value_parser = words::<Preference>(Preference::VALUES))]
    prefer: Option<Preference>,
    /// Shares of new clients, as in blue=0,green=1, by the names of backends, Compose services or Compose projects. They replace
    /// the former list, and come before the label overlay.weight; "none" (the default) leaves the weights to that
    #[arg(long, value_name = "NAME=WEIGHT,...")]
    pub(super) weights: Option<Weights>,
    /// How long existing flows of a drained backend continue, by default 10s; then connections are reset
    #[arg(long, value_name = "TIME")]
    stop_grace_period: Option<Seconds>,
    /// How long connections wait for a backend whose node does not answer, although other backends could take their clients; by
    /// default 5s, at most 15m. Without another backend, they wait for 15m
    #[arg(long, value_name = "TIME")]
    reset_after: Option<OrNone<ResetAfter>>,
    /// Most bits per second that each backend receives, such as 500kbit, 10mbit or 1gbit, or "none" (the default)
    #[arg(long, value_name = "RATE")]
    bandwidth_in: Option<OrNone<Bandwidth>>,
    /// Most bits per second that each backend sends, or "none" (the default)
    #[arg(long, value_name = "RATE")]
    bandwidth_out: Option<OrNone<Bandwidth>>,
    /// Floating IP from which the backends reach the outside, or "none" (the default) for the addresses of their hosts
    #[arg(long, value_name = "ADDRESS")]
    egress: Option<OrNone<Egress>>,
    /// Virtual addresses, at most one for each subnet and separated by commas, or "auto" (the default) for free ones
    #[arg(long, value_name = "IPS")]
    vip: Option<ChosenVips>,
    /// What happens to clients while no backend is healthy: the connection is refused (reject, the default), the packets
    /// are ignored (drop), or they are sent to the unhealthy backends (serve-anyway)
    #[arg(long, value_name = "ANSWER", ignore_case = true, value_parser = words::<Unavailable>(Unavailable::VALUES))]
    unavailable: Option<Unavailable>,
    /// What a backend must do to get clients: have the port open that they ask for (ports, the default), accept connections on
    /// one TCP port (tcp://:PORT), answer an HTTP request with a status below 400 (http://:PORT/PATH), answer DNS queries (dns),
    /// or nothing (none)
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
    /// Returns the options that the flags set.
    pub(super) fn change(&self) -> ServiceOptionsChange {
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
            bandwidth_in: self.bandwidth_in,
            bandwidth_out: self.bandwidth_out,
            egress: self.egress.clone(),
            vip: self.vip.clone(),
            reset_after: self.reset_after,
            firewall: self.firewall,
            weights: self.weights.clone(),
        }
    }
}
