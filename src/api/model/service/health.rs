//! How backends are checked, and the result.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::{Endpoint, Invalid, is_default, serde_as_text, text_enum};

/// What a backend must do to count as healthy. Users write `ports`, `none`, `tcp://:80`, `http://:8080/ready`, `dns` or
/// `dns://:5353`.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String")]
pub enum HealthCheck {
    /// Accept connections on the TCP ports that its service publishes, not counting ranges. Each port counts by itself. A UDP port
    /// that refuses datagrams loses its clients.
    #[default]
    Ports,
    /// Nothing: each backend counts as healthy.
    None,
    /// Accept connections on this TCP port.
    Tcp(u16),
    /// Answer an HTTP request with a status from 200 to 399.
    Http {
        /// The TCP port.
        port: u16,
        /// The path, which starts with a slash.
        path: String,
    },
    /// Answer a DNS query on this UDP port.
    Dns(u16),
}

impl HealthCheck {
    const DNS_PORT: u16 = 53;
}

impl fmt::Display for HealthCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ports => f.write_str("ports"),
            Self::None => f.write_str("none"),
            Self::Tcp(port) => write!(f, "tcp://:{port}"),
            Self::Http { port, path } => write!(f, "http://:{port}{path}"),
            Self::Dns(Self::DNS_PORT) => f.write_str("dns"),
            Self::Dns(port) => write!(f, "dns://:{port}"),
        }
    }
}

impl FromStr for HealthCheck {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let parse = || {
            let port = |text: &str| text.parse().ok().filter(|port| *port > 0);
            Some(match text.split_once("://:") {
                None if text == "ports" => Self::Ports,
                None if text == "none" => Self::None,
                None if text == "dns" => Self::Dns(Self::DNS_PORT),
                Some(("tcp", rest)) => Self::Tcp(port(rest)?),
                Some(("dns", rest)) => Self::Dns(port(rest)?),
                Some(("http", rest)) => {
                    let (number, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                    let is_path = path.bytes().all(|byte| byte.is_ascii_graphic());
                    let path = if path.is_empty() { "/" } else { path };
                    Self::Http { port: port(number).filter(|_| is_path)?, path: path.to_owned() }
                }
                _ => return None,
            })
        };
        parse().ok_or_else(|| {
            Invalid::new(format!(
                "{text:?} is not a valid health check: use ports, none, tcp://:PORT, http://:PORT/PATH or dns"
            ))
        })
    }
}

serde_as_text!(HealthCheck);

text_enum! {
    /// What the checks have found out about a backend.
    "health",
    pub enum HealthState {
        /// The backend has not passed a check yet.
        #[default]
        Starting = "starting",
        /// The backend serves clients.
        Healthy = "healthy",
        /// The backend fails the checks.
        Unhealthy = "unhealthy",
    }
}

/// The health of a backend, as its node has found out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// The result of the checks.
    pub state: HealthState,
    /// The time of the last change of `state`, in seconds since the Unix epoch.
    pub since: u64,
    /// Why the backend does not pass the checks, besides what `faults` says.
    #[serde(default)]
    pub error: Option<String>,
    /// The TCP ports that fail the check [`HealthCheck::Ports`]. The backend is healthy while any other passes it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub closed_ports: BTreeSet<u16>,
    /// What the check [`HealthCheck::Ports`] has found on single ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub faults: PortFaults,
}

/// The failing ports of a backend. These are its own ports, not the published ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PortFaults {
    /// Those of the closed TCP ports whose checks time out. That is a suspicion, whereas a refusal is certain.
    pub silent: BTreeSet<u16>,
    /// The UDP ports that refuse datagrams. They change neither the backend's state nor its closed TCP ports.
    pub closed_udp: BTreeSet<u16>,
    /// Those of `closed_udp` that a backend in its start period has not opened yet.
    pub awaited_udp: BTreeSet<u16>,
}

impl PortFaults {
    /// The most ports of one kind that a node announces. They must fit into a packet of gossip.
    pub const MAX_PORTS: usize = 16;

    const NONE: Self =
        Self { silent: BTreeSet::new(), closed_udp: BTreeSet::new(), awaited_udp: BTreeSet::new() };

    /// The faults that an endpoint's node announces.
    pub fn of(endpoint: &Endpoint) -> &Self {
        static NONE: PortFaults = PortFaults::NONE;
        let health = endpoint.service.as_ref().and_then(|membership| membership.health.as_ref());
        health.map_or(&NONE, |health| &health.faults)
    }
}

impl Health {
    /// The health of a backend that was attached at the time `now`, in seconds since the Unix epoch.
    pub const fn starting(now: u64) -> Self {
        Self {
            state: HealthState::Starting,
            since: now,
            error: None,
            closed_ports: BTreeSet::new(),
            faults: PortFaults::NONE,
        }
    }

    /// Says all that is wrong with the backend, for users.
    pub fn describe(&self) -> Option<String> {
        let PortFaults { silent, closed_udp, awaited_udp } = &self.faults;
        let say = |protocol: &str, ports: &BTreeSet<u16>, [of_one, of_several]: [&str; 2]| {
            let list = Vec::from_iter(ports.iter().map(u16::to_string)).join(", ");
            match ports.len() {
                0 => None,
                1 => Some(format!("{protocol} port {list} {of_one}")),
                _ => Some(format!("{protocol} ports {list} {of_several}")),
            }
        };
        let causes = [
            self.error.clone(),
            say("TCP", silent, ["accepts no connection in time", "accept no connection in time"]),
            say("UDP", &(closed_udp - awaited_udp), ["is closed", "are closed"]),
            say("UDP", awaited_udp, ["is not open yet", "are not open yet"]),
        ];
        causes.into_iter().flatten().reduce(|all, cause| format!("{all}; {cause}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_parsed_and_shown_as_users_write_them() {
        for (text, check) in [
            ("ports", HealthCheck::Ports),
            ("none", HealthCheck::None),
            ("tcp://:80", HealthCheck::Tcp(80)),
            ("http://:8080/ready?deep=1", HealthCheck::Http { port: 8080, path: "/ready?deep=1".to_owned() }),
            ("dns", HealthCheck::Dns(53)),
            ("dns://:5353", HealthCheck::Dns(5353)),
        ] {
            assert_eq!((text.parse(), check.to_string().as_str()), (Ok(check.clone()), text));
        }
        assert_eq!("http://:80".parse(), Ok(HealthCheck::Http { port: 80, path: "/".to_owned() }));
        for bad in
            ["", "tcp", "tcp://:0", "tcp://10.0.0.1:80", "tcp://:80/", "http://:80/a b", "http://:x/", "DNS"]
        {
            assert!(bad.parse::<HealthCheck>().is_err(), "{bad}");
        }
    }
}
