//! Writes the manifest. Its comments follow from its rules, and not from how often or how lately these were used.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::SuggestionQuery;
use overlay_api::model::{Direction, Name, Peer, Policy, PolicyMode, Ports, Rule, Selector};

use super::needs::Needs;
use super::workloads::Workloads;
use crate::cluster::intent::Intent;
use crate::policies::records::ConnectionRecord;
use crate::services::yaml;

const AMBIGUOUS: &str = "WIDER than seen: it matches several kinds of containers";

/// The name for a policy with this selector: its values, and a number if a policy for other containers has that name.
pub fn name_for(selector: &Selector, intent: &Intent) -> Name {
    free_name(selector, |name| intent.policies.get(name).is_none_or(|it| it.selector == *selector))
}

/// `needs` has the selector of each workload's policy. `gaps` say what no rule can express.
pub(super) fn manifest(
    SuggestionQuery { selector, mode, .. }: &SuggestionQuery,
    needs: &BTreeMap<Selector, Needs>,
    gaps: &BTreeSet<String>,
    workloads: &Workloads<'_>,
    intent: &Intent,
) -> String {
    let first = free_name(selector, |name| intent.policies.get(name).is_none_or(|it| closes(it, selector)));
    let mut text = format!("# Policies for {selector}, from the recorded connections.\n");
    text.extend(gaps.iter().map(|gap| format!("# MISSING: {gap}.\n")));
    text += &format!("name: {}\npolicies:\n", Name::fit(&format!("{first}-policies")));
    let policy = |name: &Name, own: &Selector, needs: &Needs| {
        let name = yaml::line(name.as_str());
        let is_wider = !needs.allowed.is_empty() && workloads.is_ambiguous(own);
        let mut text = format!("  {name}:\n    for: \"{own}\"{}\n", comment(is_wider.then_some(AMBIGUOUS)));
        if *mode != PolicyMode::Enforce {
            text += &format!("    mode: {mode}\n");
        }
        if looks_like_slip(own, needs) {
            text += "    x-as-written: true\n";
        }
        text.extend(
            [Direction::In, Direction::Out].map(|direction| rules(direction, needs, workloads, intent)),
        );
        text
    };

    text +=
        "  # This closes all of these containers, also later ones, but for what the policies here allow.\n";
    text += &policy(&first, selector, needs.get(selector).unwrap_or(&Needs::default()));
    let mut taken = BTreeSet::from([first]);
    for (own, needs) in needs.iter().filter(|(own, needs)| *own != selector && !needs.allowed.is_empty()) {
        let is_free = |name: &Name| {
            !taken.contains(name) && intent.policies.get(name).is_none_or(|it| it.selector == *own)
        };
        let name = free_name(own, is_free);
        text += &policy(&name, own, needs);
        taken.insert(name);
    }
    text
}

fn free_name(selector: &Selector, is_free: impl Fn(&Name) -> bool) -> Name {
    let values = selector.terms().flat_map(|term| {
        term.is_negated.then_some("not").into_iter().chain(term.values.iter().map(String::as_str))
    });
    let text = Some(Vec::from_iter(values).join("-"))
        .filter(|text| !text.is_empty())
        .unwrap_or_else(|| "all".to_owned());
    let mut names = (1..).map(|n| Name::fit(&if n == 1 { text.clone() } else { format!("{text}-{n}") }));
    names.find(is_free).unwrap_or_else(|| Name::fit(&text))
}

/// Whether a policy is the one for all that the selector matches. `policy update` may have made exceptions to it.
fn closes(policy: &Policy, selector: &Selector) -> bool {
    let has = |selector: &Selector, term| selector.terms().any(|it| it == term);
    let has_only_exceptions = selector.terms().all(|term| has(&policy.selector, term))
        && policy.selector.terms().all(|term| term.is_negated || has(selector, term));
    policy.selector == *selector || has_only_exceptions && policy.all_rules().next().is_none()
}

/// Whether `apply` would take a selector for a typing error, as that of a container with two services.
fn looks_like_slip(own: &Selector, needs: &Needs) -> bool {
    let has_slip =
        |record: &ConnectionRecord| matches!(&record.peer, Peer::Containers(it) if it.check_slips().is_err());
    own.check_slips().is_err() || needs.allowed.keys().any(has_slip)
}

/// The key of a direction with its rules. Ports with other comments get another rule.
fn rules(direction: Direction, needs: &Needs, workloads: &Workloads<'_>, intent: &Intent) -> String {
    let mut lines: BTreeMap<_, Vec<Ports>> = BTreeMap::new();
    for (record, was_audited) in needs.allowed.iter().filter(|(record, _)| record.direction == direction) {
        let ConnectionRecord { peer, ports, .. } = record;
        lines.entry((peer, record.has_range(), *was_audited)).or_default().extend(*ports);
    }
    let mut text = format!("    {direction}:{}\n", if lines.is_empty() { " []" } else { "" });
    for ((peer, has_range, was_audited), ports) in lines {
        let remarks = [
            was_audited.then(|| "NEW: an audit has reported it".to_owned()),
            has_range.then(|| "WIDER than seen: a range, because the ports change".to_owned()),
            remark(peer, direction, workloads, intent),
            ports.is_empty().then(|| "only looked up".to_owned()),
        ];
        let comment = comment(remarks.iter().flatten().map(String::as_str));
        for part in ports.chunks(Rule::MAX_PORTS).chain(ports.is_empty().then_some(&[][..])) {
            let rule = Rule::new(peer.clone(), Some(part.iter().copied().collect()));
            text += &format!("      - {}{comment}\n", rule.in_manifest(direction));
        }
    }
    text
}

/// What a reader should know of a peer.
fn remark(peer: &Peer, direction: Direction, workloads: &Workloads<'_>, intent: &Intent) -> Option<String> {
    let text = match peer {
        Peer::Outside => "WIDER than seen: any client outside",
        Peer::Subnet(net, _) if net.prefix_len() < net.max_prefix_len() => {
            "WIDER than seen: the whole subnet"
        }
        Peer::Dns(pattern) if pattern.as_str().starts_with('*') => {
            "WIDER than seen: the names of all addresses"
        }
        Peer::Containers(selector) if workloads.is_ambiguous(selector) => AMBIGUOUS,
        Peer::Host if direction == Direction::Out => "each replica's own host",
        Peer::Subnet(net, _) if intent.networks.values().any(|it| it.subnet_of(net.addr()).is_some()) => {
            "an address in a network of the cluster, which another container may get"
        }
        Peer::Subnet(net, _) => {
            let node = intent.nodes.values().find(|node| node.addr == net.addr())?.hostname.escape_debug();
            return Some(match direction {
                Direction::Out => {
                    format!("the node {node}; if each replica means its own node, write `host`")
                }
                Direction::In => format!("the node {node}, and its containers that use a published port"),
            });
        }
        _ => return None,
    };
    Some(text.to_owned())
}

fn comment<'a>(remarks: impl IntoIterator<Item = &'a str>) -> String {
    let text = Vec::from_iter(remarks).join("; ");
    if text.is_empty() { text } else { format!("  # {text}") }
}
