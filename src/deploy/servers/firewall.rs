//! The rules that let the other nodes through ufw or firewalld. No rule closes anything, and a firewall that is off stays off.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::text::{Hinted, join};
use overlay_core::config::Config;

use super::step::Step;
use super::survey::Survey;

/// The ports of one protocol.
type Ports = (&'static str, BTreeSet<u16>);

/// The ports on which a node listens. Those of the tunnel are always among them, so that encryption can be turned on.
pub(super) fn ports(settings: &Config, is_encrypted: bool) -> [Ports; 2] {
    let in_clear = (!is_encrypted).then_some(settings.data_port);
    [
        ("tcp", BTreeSet::from([settings.api_port, settings.gossip_port])),
        ("udp", [settings.gossip_port, settings.tunnel_port].into_iter().chain(in_clear).collect()),
    ]
}

pub(super) fn describe([(_, tcp), (_, udp)]: &[Ports; 2]) -> String {
    format!("TCP {} and UDP {}", join(tcp, ","), join(udp, ","))
}

/// The steps that open a server's ports for those `peers` that have no rules yet. `own` is the address on its card.
pub(super) fn openings(
    survey: &Survey,
    own: Option<IpAddr>,
    peers: &[IpAddr],
    is_encrypted: bool,
) -> Result<Vec<Step>, Hinted> {
    survey.require("ufw", "ufw status")?;
    survey.require("firewalld", "firewall-cmd --list-all-zones")?;
    let has_ufw = survey.lines("ufw").any(|line| line == "Status: active");
    let has_firewalld = survey.lines("firewalld").next().is_some();
    if !has_ufw && !has_firewalld {
        return Ok(Vec::new());
    }
    let ports = ports(&survey.settings()?, is_encrypted);
    let device = survey.addresses().find(|(_, address)| Some(*address) == own).map(|(device, _)| device);
    let step = |firewall, listing: &str, rules_for: fn(IpAddr, &Ports) -> Vec<String>| {
        let existing = survey.text(listing);
        let mut sources = Vec::new();
        let mut rules = Vec::new();
        for peer in peers {
            let wanted = ports.iter().flat_map(|ports| rules_for(*peer, ports));
            let missing = Vec::from_iter(wanted.filter(|rule| !existing.contains(rule)));
            sources.extend((!missing.is_empty()).then_some(*peer));
            rules.extend(missing);
        }
        let ports = describe(&ports);
        let device = device.unwrap_or_default().to_owned();
        (!rules.is_empty()).then_some(Step::OpenPorts { firewall, device, ports, sources, rules })
    };
    let ufw = has_ufw.then(|| step("ufw", "ufw_rules", ufw_rules));
    let firewalld = has_firewalld.then(|| step("firewalld", "firewalld", firewalld_rules));
    Ok([ufw, firewalld].into_iter().flatten().flatten().collect())
}

/// As `ufw show added` prints them.
fn ufw_rules(source: IpAddr, (protocol, numbers): &Ports) -> Vec<String> {
    vec![format!("allow from {source} to any port {} proto {protocol}", join(numbers, ","))]
}

/// As `firewall-cmd --list-rich-rules` prints them.
fn firewalld_rules(source: IpAddr, (protocol, numbers): &Ports) -> Vec<String> {
    let family = if source.is_ipv4() { "ipv4" } else { "ipv6" };
    let rule = |port| {
        format!(
            r#"rule family="{family}" source address="{source}" port port="{port}" protocol="{protocol}" accept"#
        )
    };
    numbers.iter().map(rule).collect()
}
