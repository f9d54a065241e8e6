//! Agents and hosts that do not answer. Whatever else is wrong with their paths follows from that.

use std::collections::BTreeMap;

use overlay_api::Finding;
use overlay_api::model::{Availability, NodeId};

use super::examination::{Examination, Paths};
use super::kinds::FindingKind;
use super::majority::LOST_MANAGERS_HINT;
use super::text::list;
use crate::cluster::facts::{Knock, NodeFact, Path};
use crate::datapath::tunnel::public_address;

/// The fix for a node whose handshakes WireGuard takes for replays, unless the node has found it by itself.
pub(super) const AFTER_CLOCK_STEP: &str =
    "if the port is open and a node's clock was set back, run `overlayctl node rotate-key` on that node";

/// The text, the effect and the hint for a node whose new address the managers do not have.
pub(super) const ADDRESS_CHANGED: [&str; 3] = [
    "the host has a new address, and the managers still list its former one",
    "other nodes look for the agent at the former address",
    "if another node is listed at the new address, start its agent, or run `overlayctl node rm` for it; nodes that have \
     swapped addresses need this version of Overlay",
];

/// Why a node does not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Absence {
    /// Nothing of its host answers.
    Down,
    /// It has joined from behind NAT, and the tunnel has never carried a packet of it.
    NeverArrived,
    /// Its host refuses connections to the agent, or the agent has said that it stops.
    Stopped,
    /// Its host accepts connections, and the agent does not take them.
    Frozen,
    /// Only its data path answers, and the reason is not known.
    Unheard,
    /// Gossip hears it at another address than the intent has.
    Moved,
}

/// The nodes that do not answer, and since when, if that is known.
pub(super) type Absent = BTreeMap<NodeId, (Absence, Option<u64>)>;

pub(super) fn find(examination: &Examination<'_>, paths: &Paths) -> Absent {
    let mut leading_to = BTreeMap::<NodeId, Vec<&Path>>::new();
    paths.values().for_each(|path| leading_to.entry(path.to).or_default().push(path));
    let others = examination.intent.nodes.keys().filter(|node| !examination.reports.contains_key(node));
    let absent = others.filter_map(|node| {
        let paths = leading_to.remove(node).unwrap_or_default();
        let since = paths.iter().filter_map(|path| path.since).min();
        let has_arrived = || public_address(examination.intent, &examination.intent.nodes[node]).is_some();
        let absence = match absence(examination, *node, &paths)? {
            Absence::Down if !has_arrived() => Absence::NeverArrived,
            absence => absence,
        };
        Some((*node, (absence, since)))
    });
    absent.collect()
}

fn absence(examination: &Examination<'_>, node: NodeId, paths: &[&Path]) -> Option<Absence> {
    let Examination { view, alive, is_settled, .. } = examination;
    let any_knock = |knock| paths.iter().any(|path| path.knocks().contains(&knock));
    let knocked: Vec<_> = paths.iter().filter(|path| path.api != Knock::Untried).collect();
    let forwards = view.node(node).is_some() && view.presence(node).answers() || view.is_unattended(node);
    // Gossip needs seconds to miss a host. A single node that misses it may have a fault of its own.
    let witnesses = (examination.intent.nodes.len() - 1).min(2);
    let is_cut_off = knocked.len() >= witnesses && knocked.iter().all(|path| path.is_silent);
    let has_moved = |fact: &NodeFact| {
        fact.vtep != examination.intent.nodes[&node].addr
            || fact.report.symptoms.iter().any(|symptom| FindingKind::AddressChanged.is(&symptom.kind))
    };
    if any_knock(Knock::Open) || any_knock(Knock::Untrusted) {
        None
    } else if !is_cut_off && alive.contains(&node) && view.node(node).is_some_and(has_moved) {
        Some(Absence::Moved)
    } else if any_knock(Knock::Stalls) {
        Some(Absence::Frozen)
    } else if knocked.iter().any(|path| [path.api, path.gossip_tcp] == [Knock::Refused; 2]) {
        Some(Absence::Stopped)
    } else if is_cut_off {
        Some(Absence::Down)
    } else if view.is_restarting(node) && forwards {
        Some(Absence::Stopped)
    } else if alive.contains(&node) || !is_settled && knocked.is_empty() {
        None
    } else {
        Some(if forwards { Absence::Unheard } else { Absence::Down })
    }
}

/// One finding for each kind of absence: hosts that fail together mostly have one cause.
pub(super) fn findings(examination: &Examination<'_>, absent: &Absent) -> Vec<Finding> {
    let mut by_kind = BTreeMap::<Absence, Vec<NodeId>>::new();
    absent.iter().for_each(|(node, (absence, _))| by_kind.entry(*absence).or_default().push(*node));
    let has_manager = has_manager(examination, absent);
    let finding = |(absence, nodes): (Absence, Vec<NodeId>)| {
        let mut finding = match absence {
            Absence::Down if nodes.len() >= 2 && nodes.len() + 1 == examination.intent.nodes.len() => {
                cut_off(examination)
            }
            Absence::Down => down(examination, &nodes, has_manager),
            Absence::NeverArrived => never_arrived(examination, &nodes),
            _ => without_agent(examination, absence, &nodes),
        };
        if !has_manager && nodes.iter().any(|node| examination.intent.is_manager(*node)) {
            finding.hint = format!("{}; {LOST_MANAGERS_HINT}", finding.hint);
        }
        Finding { seconds: examination.age(nodes.iter().map(|node| absent[node].1)), ..finding }
    };
    by_kind.into_iter().map(finding).collect()
}

/// Whether the examining node is a manager, or some manager may answer.
fn has_manager(Examination { me, intent, .. }: &Examination<'_>, absent: &Absent) -> bool {
    let may_answer = |id| id == *me || absent.get(&id).is_none_or(|(absence, _)| *absence == Absence::Moved);
    intent.managers().any(|manager| may_answer(manager.id))
}

/// While no manager answers, says so in the hints whose commands need one.
pub(super) fn defer_hints(examination: &Examination<'_>, absent: &Absent, findings: &mut [Finding]) {
    const NEED_A_MANAGER: [&str; 4] =
        ["on a manager", "overlayctl compose", "overlayctl node rm", "overlayctl node update"];
    if !has_manager(examination, absent) {
        for finding in
            findings.iter_mut().filter(|it| NEED_A_MANAGER.iter().any(|text| it.hint.contains(text)))
        {
            finding.hint.insert_str(0, "first bring a manager back, or recover the cluster; then ");
        }
    }
}

fn cut_off(examination: &Examination<'_>) -> Finding {
    let place = examination.place([examination.me]);
    Finding {
        summary: format!("{} reaches no other node", list(&place.nodes)),
        evidence: vec!["neither their agents nor their data paths answer".to_owned()],
        affected: format!("{} reach only each other", examination.endpoints_on([examination.me])),
        hint: "check this host's network and firewall; if they are fine, the other hosts are down".to_owned(),
        ..FindingKind::NodeCutOff.finding(place)
    }
}

fn down(examination: &Examination<'_>, nodes: &[NodeId], has_manager: bool) -> Finding {
    let place = examination.place(nodes.iter().copied());
    let is_drained = |node| examination.intent.nodes[node].availability == Availability::Drain;
    let is_behind_nat = |node| examination.intent.nodes[node].nat().is_some();
    let behind_nat = nodes.iter().any(is_behind_nat).then(|| format!(", and {}", allow_tunnel(examination)));
    let intent = examination.intent;
    let records = intent.projects().records();
    let has_data = records.values().flat_map(|it| &it.data).any(|it| nodes.contains(&it.node));
    let expires = |node| !has_data && intent.nodes[node].ephemeral.is_some();
    let force = if has_data || nodes.iter().any(|node| intent.is_manager(*node)) { "--force " } else { "" };
    // Names of hosts need not be unique, or safe in a shell.
    let removal = if nodes.len() <= 5 {
        format!("rm {force}{}", Vec::from_iter(nodes.iter().map(|node| node.short())).join(" "))
    } else {
        "prune".to_owned()
    };
    let start = format!("start the host or fix its network{}", behind_nat.unwrap_or_default());
    let hint = if !has_manager {
        start
    } else if nodes.iter().all(expires) {
        "the managers remove an ephemeral worker after its timeout; `overlayctl node prune` does that at once"
            .to_owned()
    } else {
        format!("{start}; if it is gone for good, run `overlayctl node {removal}` on a manager")
    };
    let verb = if nodes.len() == 1 { "is" } else { "are" };
    Finding {
        severity: FindingKind::NodeDown
            .severity_unless(nodes.iter().all(|node| is_drained(node) || expires(node))),
        summary: format!("{} {verb} down or cut off", list(&place.nodes)),
        evidence: vec!["neither the agent nor the data path answers".to_owned()],
        affected: "the containers there, and clients that connect to that host".to_owned(),
        hint,
        ..FindingKind::NodeDown.finding(place)
    }
}

fn never_arrived(examination: &Examination<'_>, nodes: &[NodeId]) -> Finding {
    let place = examination.place(nodes.iter().copied());
    Finding {
        summary: format!("The tunnel carries no packets from {}, behind NAT", list(&place.nodes)),
        evidence: vec!["no packet has come through the tunnel since the node has joined".to_owned()],
        affected: "the containers there reach no other host".to_owned(),
        hint: allow_tunnel(examination),
        ..FindingKind::TunnelBlocked.finding(place)
    }
}

fn allow_tunnel(Examination { intent, .. }: &Examination<'_>) -> String {
    let port = intent.managers().next().map_or(0, |manager| intent.traffic_port(manager));
    format!(
        "allow UDP {port} from any address at the managers, in their firewalls and the cloud's security rules; {AFTER_CLOCK_STEP}"
    )
}

fn without_agent(examination: &Examination<'_>, absence: Absence, nodes: &[NodeId]) -> Finding {
    let (kind, state, evidence, hint) = match absence {
        Absence::Frozen => (
            FindingKind::AgentFrozen,
            "is frozen",
            "the host accepts connections, but the agent does not answer them",
            "run `systemctl restart overlayd` there, or in Kubernetes delete the agent's pod; look for a lack of memory or a disk that hangs",
        ),
        Absence::Moved => {
            (FindingKind::AddressChanged, "runs at a new address", ADDRESS_CHANGED[0], ADDRESS_CHANGED[2])
        }
        Absence::Stopped => (
            FindingKind::AgentAway,
            "does not run",
            "the host answers, but the agent's ports are closed",
            "run `systemctl start overlayd` there; `journalctl -u overlayd` says why it has exited, or in Kubernetes \
             `kubectl -n kube-system logs -l app=overlayd --prefix`",
        ),
        Absence::Unheard | Absence::Down | Absence::NeverArrived => (
            FindingKind::AgentAway,
            "does not answer",
            "the data path answers, but gossip hears nothing of the agent",
            "run `overlayctl doctor` there: the agent is stopped or frozen, or a firewall blocks its ports",
        ),
    };
    let place = examination.place(nodes.iter().copied());
    Finding {
        summary: format!("On {}, the agent {state}", list(&place.nodes)),
        evidence: vec![evidence.to_owned()],
        affected: if absence == Absence::Moved {
            ADDRESS_CHANGED[1].to_owned()
        } else {
            format!(
                "{} get no checks and find no new names, and no container can start",
                examination.endpoints_on(nodes.iter().copied())
            )
        },
        hint: hint.to_owned(),
        ..kind.finding(place)
    }
}
