//! The options of a service. Each is one row, which gives it its field in requests, responses and commands, its key in manifests, and
//! the label by which containers choose it.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::{
    AllowFrom, Bandwidth, ChosenVips, Constraint, Direction, EGRESS_LABEL, Egress, HealthCheck, Invalid,
    Name, OrNone, PREFER_LABEL, ResetAfter, Seconds, VIP_LABEL, Weights, is_default, serde_as_text,
    text_enum,
};

/// One option, for code that treats all of them alike. Its values are written as for its flag.
pub struct ServiceOption {
    /// Its name in JSON and in manifests.
    pub name: &'static str,
    /// The key of its label.
    pub label: &'static str,
    /// Writes its value.
    pub text: fn(&ServiceOptions) -> String,
    /// Lets a change set it to the value in a text.
    pub read: fn(&str, &mut ServiceOptionsChange) -> Result<(), String>,
    /// Lets a change set it to the value that it has in these options.
    pub copy: fn(&ServiceOptions, &mut ServiceOptionsChange),
    /// Takes it out of a change.
    pub leave_out: fn(&mut ServiceOptionsChange),
    /// Whether a change sets it.
    pub is_in: fn(&ServiceOptionsChange) -> bool,
}

impl ServiceOption {
    /// Its value as a text, unless that is the default.
    pub fn value(&self, options: &ServiceOptions) -> Option<String> {
        self.differs(options, &ServiceOptions::default()).then(|| (self.text)(options))
    }

    /// Whether it differs between the two.
    pub fn differs(&self, one: &ServiceOptions, other: &ServiceOptions) -> bool {
        (self.text)(one) != (self.text)(other)
    }
}

/// Defines the options with their defaults, the type of a change, in which each option may be missing, and [`ServiceOption::ALL`].
macro_rules! service_options {
    (@text) => { ToString::to_string };
    (@text $text:ident) => { $text };
    (@read) => { word };
    (@read $read:ident) => { $read };
    ($($(#[$doc:meta])* $field:ident: $type:ty = $default:expr, $label:expr $(, $read:ident $(, $text:ident)?)?;)+) => {
        /// How a service serves its clients. Releases add options, so write `..Default::default()` for those that you do not set.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[serde(default)]
        pub struct ServiceOptions { $($(#[$doc])* pub $field: $type,)+ }

        impl Default for ServiceOptions {
            fn default() -> Self {
                Self { $($field: $default,)+ }
            }
        }

        /// The options to set. The others keep their values, or get their defaults in a new service.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[serde(default)]
        pub struct ServiceOptionsChange { $($(#[$doc])* pub $field: Option<$type>,)+ }

        impl ServiceOptions {
            /// Returns the options after a change.
            #[must_use]
            pub fn with(self, change: ServiceOptionsChange) -> Self {
                Self { $($field: change.$field.unwrap_or(self.$field),)+ }
            }
        }

        impl ServiceOption {
            /// All options.
            pub const ALL: &[Self] = &[$(Self {
                name: stringify!($field),
                label: $label,
                text: |options| service_options!(@text $($($text)?)?)(&options.$field),
                read: |text, change| service_options!(@read $($read)?)(text).map(|it| change.$field = Some(it)),
                copy: |options, change| change.$field = Some(Clone::clone(&options.$field)),
                leave_out: |change| change.$field = None,
                is_in: |change| change.$field.is_some(),
            },)+];
        }
    };
}

const HEALTH_RETRIES: NonZeroU32 = NonZeroU32::new(3).unwrap();

service_options! {
    /// How clients inside the service's networks reach it.
    endpoint_mode: EndpointMode = EndpointMode::Vip, "overlay.endpoint-mode";
    /// The source address that its backends see on published ports.
    source_ip: SourceIp = SourceIp::Preserve, "overlay.source-ip";
    /// The way of replies to clients outside, if backends see the clients' addresses.
    return_path: ReturnPath = ReturnPath::Auto, "overlay.return-path";
    /// The clients that may use its published ports.
    allow_from: AllowFrom = AllowFrom::default(), "overlay.allow-from";
    /// Whether new flows of a client go to the same backend as before, and for how long.
    affinity: Affinity = Affinity::None, "overlay.affinity";
    /// How long existing flows continue after their backend was drained. The default is the same as Docker's.
    stop_grace_period: Seconds = Seconds(10), "overlay.stop-grace-period";
    /// What happens to new clients while no backend is healthy.
    unavailable: Unavailable = Unavailable::Reject, "overlay.unavailable";
    /// What its backends must do to count as healthy.
    health: HealthCheck = HealthCheck::Ports, "overlay.health";
    /// The time between two checks of a backend.
    health_interval: Seconds = Seconds(1), "overlay.health-interval";
    /// How long a backend may take to answer a check.
    health_timeout: Seconds = Seconds(1), "overlay.health-timeout";
    /// After this number of failed checks in a row, a backend is unhealthy. If it refuses the connection, one is enough.
    health_retries: NonZeroU32 = HEALTH_RETRIES, "overlay.health-retries";
    /// How long a new backend may fail the checks.
    health_start_period: Seconds = Seconds(30), "overlay.health-start-period";
    /// Which of its healthy backends a node gives its clients to.
    #[serde(skip_serializing_if = "is_default")]
    prefer: Preference = Preference::None, PREFER_LABEL;
    /// Only nodes that meet all of these may have backends of the service.
    #[serde(skip_serializing_if = "is_default")]
    constraints: BTreeSet<Constraint> = BTreeSet::new(), "overlay.constraints", read_constraints, join;
    /// The limit on what each backend receives, such as `10mbit`, or `none`.
    #[serde(skip_serializing_if = "is_default")]
    bandwidth_in: OrNone<Bandwidth> = OrNone(None), Bandwidth::label(Direction::In);
    /// The limit on what each backend sends, such as `10mbit`, or `none`.
    #[serde(skip_serializing_if = "is_default")]
    bandwidth_out: OrNone<Bandwidth> = OrNone(None), Bandwidth::label(Direction::Out);
    /// The floating IP from which the backends reach the outside, or `none`.
    #[serde(skip_serializing_if = "is_default")]
    egress: OrNone<Egress> = OrNone(None), EGRESS_LABEL, read_egress;
    /// The virtual addresses, at most one for each subnet and separated by commas, or `auto`.
    #[serde(skip_serializing_if = "is_default")]
    vip: ChosenVips = ChosenVips::default(), VIP_LABEL;
    /// How long connections wait for a backend whose node does not answer, such as `1m`. With `none`, its containers choose.
    #[serde(skip_serializing_if = "is_default")]
    reset_after: OrNone<ResetAfter> = OrNone(None), ResetAfter::LABEL;
    /// Whether the nodes' firewalls judge the new clients of its published ports.
    #[serde(skip_serializing_if = "is_default")]
    firewall: Firewall = Firewall::Obey, "overlay.firewall";
    /// The weights of backends, such as `blue=0,green=1`, or `none`. They come before the backends' own.
    #[serde(skip_serializing_if = "is_default")]
    weights: Weights = Weights::default(), "overlay.weights";
}

fn word<T: FromStr<Err: fmt::Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// A stored value may be any text, which then leads nowhere. A new one must be an address or a name.
fn read_egress(text: &str) -> Result<OrNone<Egress>, String> {
    word::<IpAddr>(text.trim()).map(drop).or_else(|_| word::<Name>(text.trim()).map(drop))?;
    word(text)
}

/// A constraint may contain spaces.
fn read_constraints(text: &str) -> Result<BTreeSet<Constraint>, String> {
    text.split([',', '\n']).map(str::trim).filter(|item| !item.is_empty()).map(word).collect()
}

fn join(constraints: &BTreeSet<Constraint>) -> String {
    Vec::from_iter(constraints.iter().map(ToString::to_string)).join(",")
}

text_enum! {
    /// Which of a service's healthy backends a node gives its clients to.
    "preference",
    pub enum Preference {
        /// All of them.
        #[default]
        None = "none",
        /// Those on the node itself. Without any, all of them.
        Local = "local",
        /// Those on the nodes with the shortest round trip. Nodes of one site count as equally near.
        Nearest = "nearest",
    }
}

text_enum! {
    /// How clients inside a service's networks reach it.
    "endpoint mode",
    pub enum EndpointMode {
        /// The service's name resolves to a virtual address, and the data path spreads the flows over the backends.
        #[default]
        Vip = "vip",
        /// The service's name resolves to the addresses of the backends.
        Dnsrr = "dnsrr",
    }
}

text_enum! {
    /// The source address that backends see on published ports.
    "source IP mode",
    pub enum SourceIp {
        /// Backends see the client's address.
        #[default]
        Preserve = "preserve",
        /// The ingress node applies SNAT. Backends see its address, and replies return through it.
        Snat = "snat",
    }
}

text_enum! {
    /// The way of replies from a backend on another node than the one that the client asked, the ingress node.
    "return path",
    pub enum ReturnPath {
        /// The direct way if the underlay allows it, and else through the ingress node.
        #[default]
        Auto = "auto",
        /// From the backend's node to the client. The packets have the address of the ingress node.
        Direct = "direct",
        /// Through the ingress node.
        Ingress = "ingress",
    }
}

text_enum! {
    /// What happens to new clients while no backend is healthy.
    "answer to clients without a backend",
    pub enum Unavailable {
        /// They get a TCP reset or an ICMP "port unreachable" message.
        #[default]
        Reject = "reject",
        /// Their packets are dropped.
        Drop = "drop",
        /// The unhealthy backends get them. Without any backend, they are rejected.
        ServeAnyway = "serve-anyway",
    }
}

text_enum! {
    /// What a node's firewall means for published ports.
    "treatment of firewalls",
    pub enum Firewall {
        /// Its input rules judge each new client, as for a process of the host.
        #[default]
        Obey = "obey",
        /// Clients are served before it sees them.
        Ignore = "ignore",
    }
}

/// Session affinity: whether all flows of a client go to the same backend. Users write `none`, `client-ip` or
/// `client-ip:TIME`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String")]
pub enum Affinity {
    /// The backend is chosen for each flow separately.
    #[default]
    None,
    /// All flows from one client address go to the same backend, until the client has had no flow for this number of
    /// seconds.
    ClientIp(NonZeroU32),
}

impl Affinity {
    /// The timeout of `client-ip` without a number: three hours, as in other load balancers.
    const DEFAULT_SECONDS: NonZeroU32 = NonZeroU32::new(10_800).unwrap();

    /// Returns the timeout in seconds; 0 for [`Affinity::None`].
    pub const fn seconds(self) -> u32 {
        match self {
            Self::None => 0,
            Self::ClientIp(seconds) => seconds.get(),
        }
    }
}

impl fmt::Display for Affinity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::ClientIp(seconds) => write!(f, "client-ip:{seconds}"),
        }
    }
}

impl FromStr for Affinity {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let invalid = || {
            Invalid::new(format!(
                "{text:?} is not a valid affinity: use none, client-ip or client-ip:TIME (at least 1s)"
            ))
        };
        match text.split_once(':') {
            None if text == "none" => Ok(Self::None),
            None if text == "client-ip" => Ok(Self::ClientIp(Self::DEFAULT_SECONDS)),
            Some(("client-ip", time)) => {
                let seconds = time.parse().ok().and_then(|Seconds(seconds)| NonZeroU32::new(seconds));
                seconds.map(Self::ClientIp).ok_or_else(invalid)
            }
            _ => Err(invalid()),
        }
    }
}

serde_as_text!(Affinity);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_the_options_that_it_does_not_name() {
        let before = ServiceOptions { source_ip: SourceIp::Snat, ..ServiceOptions::default() };
        let change = ServiceOptionsChange {
            affinity: Some("client-ip".parse().unwrap()),
            ..ServiceOptionsChange::default()
        };
        let after = before.clone().with(change);
        assert_eq!(after, ServiceOptions { affinity: "client-ip".parse().unwrap(), ..before });
    }

    #[test]
    fn affinities_are_parsed_and_validated() {
        for (text, seconds, shown) in [
            ("none", 0, "none"),
            ("client-ip", 10_800, "client-ip:10800"),
            ("client-ip:1h", 3600, "client-ip:3600"),
            ("client-ip:1", 1, "client-ip:1"),
            ("client-ip:4294967295", u32::MAX, "client-ip:4294967295"),
        ] {
            let affinity: Affinity = text.parse().unwrap();
            assert_eq!((affinity.seconds(), affinity.to_string().as_str()), (seconds, shown));
        }
        for bad in
            ["", "client-ip:", "client-ip:0", "client-ip:0s", "cookie", "none:5", "client-ip:4294967296"]
        {
            assert!(bad.parse::<Affinity>().is_err(), "{bad}");
        }
    }

    #[test]
    fn keywords_are_parsed_and_an_unknown_one_lists_the_others() {
        assert_eq!("DNSRR".parse(), Ok(EndpointMode::Dnsrr));
        assert_eq!(serde_json::to_string(&SourceIp::Snat).unwrap(), r#""snat""#);
        assert_eq!(
            "dns".parse::<EndpointMode>().unwrap_err().to_string(),
            r#""dns" is not a valid endpoint mode: use one of vip, dnsrr"#
        );
    }
}
