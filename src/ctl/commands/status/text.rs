//! The text output of `status`: the state of the node, the findings of the agent's diagnosis, and the counters.

use std::collections::BTreeMap;

use overlay_api::model::{ClusterOption, ClusterOptions, Seconds};
use overlay_api::text::list;
use overlay_api::{
    CardStatus, DataPortStatus, DockerStatus, DropCount, EncryptionState, Majority, ManagerStatus, Offload,
    PeerWay, RoleStatus, Status, StatusReport, UnreachablePair,
};

use crate::commands::cluster::encryption;
use crate::commands::doctor::findings;
use crate::output::table;

/// How many pairs of nodes without replies are shown.
const MAX_PAIRS: usize = 10;

/// Continues a value on the next line, below its start.
const NEXT_LINE: &str = "\n           ";

/// `status`.
pub(crate) fn status(
    report @ StatusReport { status, .. }: &StatusReport,
    options: &ClusterOptions,
) -> String {
    let mut text: String = facts(report, options)
        .into_iter()
        .map(|(what, value)| format!("{:<11}{value}\n", format!("{what}:")))
        .collect();
    text.push_str(&findings::section(&status.findings));
    if !status.evicted_flows.is_empty() {
        text.push_str("\nFlows in use that this node had to forget, because its flow table was full:\n");
        let rows =
            status.evicted_flows.iter().map(|evicted| [evicted.flows.to_string(), evicted.user.clone()]);
        text.push_str(&table(["FLOWS", "OF"], rows));
    }
    text.push_str(&counts("Packets dropped since the data path was first loaded", &status.drops));
    text.push_str(&counts("Gossip packets rejected since the agent started", &status.gossip.refused));
    text
}

/// A table of packet counters by reason, with a title. It is empty if there are no counters.
fn counts(title: &str, counts: &BTreeMap<String, DropCount>) -> String {
    if counts.is_empty() {
        return String::new();
    }
    let rows = counts
        .iter()
        .map(|(reason, count)| [count.packets.to_string(), reason.clone(), count.meaning.clone()]);
    format!("\n{title}:\n{}", table(["PACKETS", "REASON", "MEANING"], rows))
}

fn facts(report: &StatusReport, options: &ClusterOptions) -> Vec<(&'static str, String)> {
    let StatusReport { status, cards, ways, user_space_vpn, .. } = report;
    let slow_cards = cards.iter().filter_map(|card| slow_card(card, ways.is_some()));
    let node = match status.node {
        Some(id) => format!("{} ({id})", status.hostname),
        None => format!(
            "{} (not in a cluster; use `overlayctl cluster init` or `overlayctl cluster join`)",
            status.hostname
        ),
    };
    let manager = match &status.manager {
        Some(manager) if manager.reachable => format!("{}, reachable{}", manager.addr, majority(manager)),
        Some(ManagerStatus { addr, cause: Some(cause), .. }) => format!("{addr}, not reachable: {cause}"),
        Some(manager) => format!("{}, not reachable", manager.addr),
        None => "none".to_owned(),
    };
    let underlay = match &status.underlay {
        Some(underlay) => format!("{}, VTEP {}, MTU {}", underlay.device, underlay.vtep, underlay.mtu),
        None => "unknown".to_owned(),
    };
    let mesh = match &status.mesh {
        Some(mesh) => format!("{} ({}){}", mesh.hook, mesh.why, replies(status)),
        None => "off, because this node serves no published port".to_owned(),
    };
    let docker = status.docker.as_ref().map(|docker| match docker {
        DockerStatus::Ready => "has the cluster's networks".to_owned(),
        DockerStatus::NoDriver => {
            "does not have the cluster's networks, because their driver does not run; the Debian package has it, and \
             `systemctl enable --now overlayd-docker.socket` starts it"
                .to_owned()
        }
        DockerStatus::Incomplete(cause) => format!("does not have all of the cluster's networks: {cause}"),
    });
    let mut facts = vec![
        ("Node", node),
        ("State", state(status)),
        ("Manager", manager),
        ("Role", role(status)),
        ("Nodes", format!("{} of {} alive", status.nodes_alive, status.nodes_total)),
        ("Networks", format!("{} (intent version {})", status.networks, status.intent_version)),
        (
            "Endpoints",
            format!("{} on this node, {} in total", status.endpoints_local, status.endpoints_total),
        ),
        (
            "Underlay",
            underlay + &String::from_iter(slow_cards.chain(user_space_vpn.as_deref().map(slow_vpn))),
        ),
        ("Data port", data_port(status) + &unreached(&status.data_port.unreached)),
        ("Traffic", encryption::traffic(status)),
        ("Mesh", mesh),
    ];
    facts.extend(ways.as_deref().map(|ways| ("Routing", routing(ways))));
    facts.extend(options.given().map(|(ClusterOption { shown_as: (subject, words), .. }, value)| {
        (*subject, format!("{words}: {value}"))
    }));
    facts.extend(docker.map(|docker| ("Docker", docker)));
    facts.extend([
        ("Agent", agent(status)),
        ("Failures", count(status.failures.len() as u64)),
        ("Drops", count(status.drops.values().map(|drop| drop.packets).sum())),
    ]);
    facts
}

/// The note on a card that makes containers' streams slower than the host's. A card that segments nothing is as slow for both.
fn slow_card(
    CardStatus { device, tcp_segmentation, tunnel_segmentation, .. }: &CardStatus,
    has_direct_routing: bool,
) -> Option<String> {
    let cure = match (tcp_segmentation, tunnel_segmentation) {
        (Offload::On, Offload::Off) => {
            format!(
                "; `ethtool -K {device} tx-udp_tnl-segmentation on` changes that{NEXT_LINE}Some hypervisors then lose these streams: \
                 send a large file from a container here to one on another node, and if it stalls, run `ethtool -K {device} \
                 tx-udp_tnl-segmentation off`"
            )
        }
        (Offload::On, Offload::Unavailable) => String::new(),
        _ => return None,
    };
    let setting = format!(
        "{NEXT_LINE}Between nodes of one LAN, the setting `direct_routing = true` sends them without VXLAN"
    );
    let cure = if has_direct_routing { cure } else { cure + &setting };
    Some(format!(
        "{NEXT_LINE}{device} segments TCP but not VXLAN, so containers' streams to other nodes cost more CPU than the \
         host's{cure}"
    ))
}

/// The note on a VPN whose program takes VXLAN one datagram at a time, but the hosts' own TCP in large frames.
fn slow_vpn(device: &str) -> String {
    format!(
        "{NEXT_LINE}{device} is a VPN in user space, in which containers' streams are several times slower than the host's; \
         `overlayctl cluster encryption on` between the hosts' own addresses is faster, and also passes NAT"
    )
}

/// One line for all peers that are reached in the same way, for the same reason.
fn routing(ways: &[PeerWay]) -> String {
    let mut groups: BTreeMap<(bool, &str), Vec<&str>> = BTreeMap::new();
    for way in ways {
        groups.entry((!way.is_direct, &way.why)).or_default().push(&way.node);
    }
    let lines = groups.into_iter().map(|((is_vxlan, why), nodes)| {
        format!("{} to {}: {why}", if is_vxlan { "VXLAN" } else { "direct" }, list(&nodes, MAX_PAIRS))
    });
    if ways.is_empty() { "no other nodes".to_owned() } else { Vec::from_iter(lines).join(NEXT_LINE) }
}

fn majority(manager: &ManagerStatus) -> String {
    match manager.majority {
        Majority::Answers => String::new(),
        Majority::Unknown => "; unknown whether a majority of the managers responds".to_owned(),
        Majority::Lost { seconds } => {
            format!("; no majority of the managers has responded for {}", Seconds(seconds))
        }
    }
}

fn data_port(status: &Status) -> String {
    let DataPortStatus { port, asked, reached, unknown, .. } = &status.data_port;
    let unknown =
        if unknown.is_empty() { String::new() } else { format!(", {} not checked yet", unknown.len()) };
    let inside = if status.encryption == EncryptionState::On { " inside the tunnel" } else { "" };
    match (status.node, asked) {
        (None, _) => "not in use yet".to_owned(),
        (_, 0) => format!("UDP {port}{inside}, no other nodes"),
        _ => format!("UDP {port}{inside}, {reached} of {asked} other nodes reply{unknown}"),
    }
}

/// The latest echoes. A silence is a finding only once it has lasted, and its cause can be told.
fn unreached(pairs: &[UnreachablePair]) -> String {
    let lines = pairs.iter().take(MAX_PAIRS).map(|UnreachablePair { from, to, seconds }| {
        format!("echoes from {from} to {to} get no reply, since {} ago", Seconds(*seconds))
    });
    let more =
        (pairs.len() > MAX_PAIRS).then(|| format!("and {} more pairs of nodes", pairs.len() - MAX_PAIRS));
    lines.chain(more).map(|line| format!("{NEXT_LINE}{line}")).collect()
}

/// The way of replies from backends on other nodes to this node's clients, if it is not the direct one.
fn replies(status: &Status) -> String {
    let DataPortStatus { reached, not_direct, .. } = status.data_port;
    match not_direct {
        0 => String::new(),
        // The tunnel carries no packets with foreign source addresses.
        _ if status.encryption != EncryptionState::Off => String::new(),
        returned => format!(
            "{NEXT_LINE}replies from {returned} of {reached} other nodes return through this node, because the underlay \
             drops packets with foreign source addresses"
        ),
    }
}

fn role(status: &Status) -> String {
    match &status.manager_role {
        None if status.node.is_none() => "none".to_owned(),
        None => "worker".to_owned(),
        Some(RoleStatus { error: Some(cause), .. }) => format!("manager, does not run: {cause}"),
        Some(RoleStatus { running: false, .. }) => "manager, starting".to_owned(),
        Some(RoleStatus { leader: Some(leader), .. }) => format!("manager, the leader is {leader}"),
        Some(RoleStatus { leader: None, .. }) => "manager, the leader is unknown".to_owned(),
    }
}

fn state(status: &Status) -> String {
    if status.ready {
        return "ready".to_owned();
    }
    let reasons = status.waiting_for.iter().map(|what| format!("{NEXT_LINE}- {what}"));
    let waiting = if status.waiting_for.is_empty() { "" } else { ", waiting for:" };
    format!("not ready{waiting}{}", reasons.collect::<String>())
}

fn count(number: u64) -> String {
    if number == 0 { "none".to_owned() } else { number.to_string() }
}

fn agent(Status { version, level, .. }: &Status) -> String {
    let cluster = level.map(|level| format!(", in a cluster of level {level}"));
    format!("overlayd {version}{}", cluster.unwrap_or_default())
}
