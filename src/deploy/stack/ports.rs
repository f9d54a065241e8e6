//! Published ports. Overlay publishes those that Swarm opened on every host. Compose keeps those that are open only on the
//! container's host, and those with an address.

use std::net::IpAddr;

use indexmap::IndexSet;
use overlay_api::model::{PortRange, Protocol, Publish};

use super::conversion::Conversion;
use super::error::StackError;
use super::variables;
use overlay_core::cluster::intent::MAX_PUBLISHED;
use overlay_core::services::families::Families;
use overlay_core::services::yaml::Value;

/// The ports of a service.
#[derive(Default)]
pub(super) struct Ports {
    /// The words of the label `overlay.publish`. Compose replaces the variables in them.
    pub(super) everywhere: IndexSet<String>,
    /// The setting `ports` of the Compose file.
    pub(super) own_host: Vec<Value>,
}

/// An entry of `ports`. Its parts may contain variables.
#[derive(Clone)]
pub(super) struct Port {
    pub(super) address: String,
    pub(super) published: String,
    pub(super) target: String,
    pub(super) protocol: String,
}

pub(super) fn convert(
    path: &str,
    entries: &Value,
    conversion: &mut Conversion<'_>,
) -> Result<Ports, StackError> {
    let mut ports = Ports::default();
    for entry in entries.items() {
        let mut port = Port::of(entry);
        let mode = conversion.resolve(path, entry.get("mode"))?;
        if mode.trim().is_empty() && entry.entries().any(|(key, _)| key == "mode") {
            let cause = format!("{path}: the mode of {} is empty", port.short());
            return Err(StackError::new(
                cause,
                "set its variable, or write `mode: ingress` to open the port on all hosts",
            ));
        }
        if !["", "host", "ingress"].contains(&mode.as_str()) {
            return Err(StackError::invalid(path, format!("the mode {mode:?} is neither host nor ingress")));
        }
        let is_bound = |port: &Port, address: &str| {
            Families::of_address(address) == Families::Both && !port.address.is_empty()
        };
        // Only the long form has the mode, without which `overlayctl compose` would open the port on all hosts.
        if mode == "host" && port.is_published() {
            ports.own_host.push(entry.clone());
            continue;
        }
        // A variable in the address stays, unless it is known to stand for all addresses.
        if mode == "host" || is_bound(&port, &conversion.expanded(&port.address)) {
            ports.keep(path, &port, conversion);
            continue;
        }
        if !port.can_keep_variables(conversion) {
            let text = entry.text().unwrap_or_else(|| port.with_address());
            port = Port::parse(&conversion.resolve(path, Some(&text.into()))?);
        }
        if is_bound(&port, &port.address) {
            ports.keep(path, &port, conversion);
        } else if port.protocol == "sctp" || !port.is_published() {
            let why = if port.is_published() {
                "Overlay does not publish SCTP"
            } else {
                "it has no fixed published port"
            };
            conversion
                .remark(path, &format!("{} is open only on the container's host, as {why}", port.short()));
            ports.own_host.push(port.with_address().into());
        } else {
            let words = port.words().map_err(|cause| StackError::invalid(path, cause))?;
            ports.everywhere.extend(
                words.iter().map(|word| Families::of_address(&port.address).prefix().to_owned() + word),
            );
        }
        if ports.everywhere.len() > MAX_PUBLISHED {
            let cause = format!("{path}: a service publishes at most {MAX_PUBLISHED} ports or ranges");
            let hint =
                "a range counts once if it leads to a range of the same length, as in 9000-9999:9000-9999";
            return Err(StackError::new(cause, hint));
        }
    }
    Ok(ports)
}

impl Ports {
    /// Leaves a port to Compose. Swarm ignored its address, but whoever has written one expects the port to be closed at the others.
    fn keep(&mut self, path: &str, port: &Port, conversion: &mut Conversion<'_>) {
        if !port.address.is_empty() {
            let what =
                "is open only at that address of the container's host, although Swarm ignored the address";
            conversion.remark(path, &format!("{} {what}", port.with_address()));
        }
        self.own_host.push(port.with_address().into());
    }
}

impl Port {
    pub(super) fn of(entry: &Value) -> Self {
        let part = |key| entry.get(key).and_then(Value::text).unwrap_or_default();
        match entry.text() {
            Some(text) => Self::parse(&text),
            None => Self {
                address: part("host_ip"),
                published: part("published"),
                target: part("target"),
                protocol: protocol(&part("protocol")),
            },
        }
    }

    /// Reads `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`.
    pub(super) fn parse(text: &str) -> Self {
        let halves = variables::split(text, '/');
        let mut parts = variables::split(halves[0], ':');
        let mut last = || parts.pop().unwrap_or_default().to_owned();
        let target = last();
        let published = last();
        Self { address: parts.join(":"), published, target, protocol: protocol(&halves[1..].join("/")) }
    }

    pub(super) fn is_published(&self) -> bool {
        !["", "0"].contains(&self.published.as_str())
    }

    /// The port without its address.
    pub(super) fn short(&self) -> String {
        let published = if self.is_published() { format!("{}:", self.published) } else { String::new() };
        let protocol = if self.protocol.is_empty() { String::new() } else { format!("/{}", self.protocol) };
        format!("{published}{}{protocol}", self.target)
    }

    /// The port as Compose takes it.
    pub(super) fn with_address(&self) -> String {
        let gap = if self.is_published() { ":" } else { "::" };
        match self.address.parse() {
            _ if self.address.is_empty() => self.short(),
            Ok(IpAddr::V6(address)) => format!("[{address}]{gap}{}", self.short()),
            _ => format!("{}{gap}{}", self.address, self.short()),
        }
    }

    /// Whether Overlay reads the port as Swarm did, once Compose has replaced the variables. It does not if they bring an
    /// address, for example. Nothing is known about a variable without a value, which most likely is a number.
    fn can_keep_variables(&self, conversion: &Conversion<'_>) -> bool {
        let short = self.short();
        !self.address.contains('$')
            && conversion.preview(&short).filter(|text| *text != short).is_none_or(|text| {
                let expected = [text.strip_suffix("/tcp").unwrap_or(&text)];
                let seen = Self::parse(&text);
                self.is_published()
                    && seen.address.is_empty()
                    && seen.words().is_ok_and(|words| words == expected)
            })
    }

    /// The port as `overlay.publish` takes it.
    fn words(&self) -> Result<Vec<String>, String> {
        let short = self.short();
        if variables::used_in(&short).next().is_some() {
            return Ok(vec![short]);
        }
        let invalid = |error| format!("{short:?} cannot be published: {error}");
        let published: PortRange = self.published.parse().map_err(invalid)?;
        let targets: PortRange = self.target.parse().map_err(invalid)?;
        // Swarm leads each port of a range to a single target, where Overlay would count the target up.
        let words = if targets.first() == targets.last() {
            let suffix = &short[self.published.len()..];
            published.ports().take(MAX_PUBLISHED + 1).map(|port| format!("{port}{suffix}")).collect()
        } else {
            vec![short.clone()]
        };
        words.iter().try_for_each(|word| word.parse::<Publish>().map(drop)).map_err(invalid)?;
        Ok(words)
    }
}

/// A protocol in lower case, or nothing for the default.
fn protocol(text: &str) -> String {
    match text.to_ascii_lowercase() {
        _ if text.contains('$') => text.to_owned(),
        name if name.parse() == Ok(Protocol::Tcp) => String::new(),
        name => name,
    }
}
