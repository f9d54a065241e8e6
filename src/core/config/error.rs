//! The reasons why a configuration is invalid.

use std::path::PathBuf;

use super::Config;

/// The reason why a configuration is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each message says what its fields are")]
pub enum ConfigError {
    /// The text is not TOML, or a value has the wrong type.
    #[error("{}", what.trim_end())]
    Malformed { what: String },
    /// There is no such key.
    #[error("unknown key `{key}`{}", nearest.as_ref().map(|nearest| format!("; did you mean `{nearest}`?")).unwrap_or_default())]
    UnknownKey { key: String, nearest: Option<String> },
    /// A port is 0.
    #[error("{key} is 0: a port is from 1 to 65535")]
    PortZero { key: &'static str },
    /// An idle timeout is 0.
    #[error("{key} is 0: a flow would end before its first reply")]
    ZeroFlowTimeout { key: &'static str },
    /// The flow table would be too small or too large.
    #[error("max_flows is {flows}: it must be from {} to {}", Config::MAX_FLOWS_RANGE.start(), Config::MAX_FLOWS_RANGE.end())]
    MaxFlows { flows: u32 },
    /// The node would be removed after a short outage.
    #[error("ephemeral_timeout is {seconds}s: it must be at least {}", Config::MIN_EPHEMERAL_TIMEOUT)]
    EphemeralTimeout { seconds: u32 },
    /// Two ports of the same protocol are equal.
    #[error("{first} and {second} are both {protocol} port {port}")]
    SamePort { first: &'static str, second: &'static str, port: u16, protocol: &'static str },
    /// The kernel does not accept the name of a device.
    #[error("{key}: {what}")]
    InterfaceName { key: &'static str, what: String },
    /// The prefix is too long, is not valid in an interface's name, or belongs to other software.
    #[error("veth_prefix is {prefix:?}: {why}")]
    VethPrefix { prefix: String, why: &'static str },
    /// Other nodes can't reach an address like this.
    #[error("advertise_addr is {addr}, which other nodes can't reach")]
    AdvertiseAddr { addr: std::net::IpAddr },
    /// The zone is not a domain name, or names in it would be too long.
    #[error("dns_zone is {zone:?}, which is not a domain name, or is too long")]
    Zone { zone: String },
    /// An entry of `dashboard_hosts` is not a host name.
    #[error("dashboard_hosts has {host:?}, which is not a host name")]
    DashboardHost { host: String },
    /// The log filter selects nothing.
    #[error("log is {filter:?}, which is neither a level nor a module of the agent")]
    Log { filter: String },
    /// A value must not be empty.
    #[error("{key} is empty")]
    Empty { key: &'static str },
    /// The path is too long for a Unix socket (unix(7)).
    #[error("the socket's path {} has {length} bytes, but the kernel accepts at most 107", path.display())]
    SocketPath { path: PathBuf, length: usize },
}

impl ConfigError {
    /// What the user can do about the error.
    pub fn hint(&self) -> String {
        match self {
            Self::Malformed { what } => pasting_hint(what).unwrap_or(SYNTAX_HINT).to_owned(),
            Self::UnknownKey { .. } => format!("the keys are {}", Config::keys().join(", ")),
            Self::PortZero { key } => format!("give {key} a port, or leave the setting out"),
            Self::ZeroFlowTimeout { .. } => "give it at least 1 second, or leave the setting out".to_owned(),
            Self::MaxFlows { .. } => {
                "a flow takes about 165 bytes; without max_flows, the host's memory decides".to_owned()
            }
            Self::EphemeralTimeout { .. } => {
                "give a time that is longer than a reboot, such as \"5m\"".to_owned()
            }
            Self::SamePort { second, .. } => format!("give {second} another port"),
            Self::InterfaceName { key, .. } => format!("correct the name, or leave {key} out"),
            Self::VethPrefix { .. } => {
                "choose 1 to 4 letters that no other software uses, like \"ovl\"".to_owned()
            }
            Self::AdvertiseAddr { .. } => {
                "use the address of an interface of this machine that the other nodes can reach".to_owned()
            }
            Self::Zone { .. } => {
                "use letters, digits and '-', in parts that dots separate, and at most 119 characters"
                    .to_owned()
            }
            Self::DashboardHost { .. } => {
                "write it like \"n1.example.org\", without a port; IP addresses need no entry".to_owned()
            }
            Self::Log { .. } => {
                "use error, warn, info, debug, trace or off, or a filter such as info,overlayd::gossip=debug"
                    .to_owned()
            }
            Self::Empty { key } => format!("give {key} a value, or leave the setting out"),
            Self::SocketPath { .. } => "choose a shorter path".to_owned(),
        }
    }
}

const SYNTAX_HINT: &str = "write each setting once, as in data_port = 4789, log = \"info\" or \
    unpublished_devices = [\"eth1\"]; a number has neither quotes nor a unit";

/// Names what copying or an editor has put into the line that a syntax error quotes. It is hard to see there.
fn pasting_hint(error: &str) -> Option<&'static str> {
    if error.lines().any(|line| line.contains('\r')) {
        Some("save the file with LF or CRLF line ends")
    } else if error.contains("```") {
        Some("remove the lines of the code fence")
    } else if error.contains(['\u{a0}', '\u{202f}', '\u{200b}']) {
        Some("the line has a no-break space or a zero-width space: type it again")
    } else if error.contains(['“', '”', '„', '‘', '’']) {
        Some("use straight quotes: \"")
    } else {
        None
    }
}
