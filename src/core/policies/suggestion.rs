//! Writes the policies that allow what was recorded, as a manifest for people to read.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Direction, Name, Peer, PolicyMode, Ports, Rule, Seconds, Selector};
use overlay_api::text::list;
use overlay_api::{Suggestion, SuggestionQuery, Verdict};

use super::names::is_opened_by_name;
use super::talks::{Talk, TalkReport, Watched};
use crate::cluster::intent::Intent;

/// A shorter time gets a warning, in seconds.
const SHORT_PERIOD: u64 = 86_400;
/// How many names a warning lists.
const MAX_LISTED: usize = 10;

/// The numbers of connections on each port, and of lookups.
type Counts = BTreeMap<Option<Ports>, u64>;
/// The counts of a workload by direction, by verdict, and by peer.
type Talks = BTreeMap<(Direction, Verdict, Peer), Counts>;

/// The name for a policy with this selector: its values, and a number if a policy for other containers has that name.
pub fn name_for(selector: &Selector, intent: &Intent) -> Name {
    free_name(selector, |name| intent.policies.get(name).map(|policy| &policy.selector))
}

fn free_name<'a>(selector: &Selector, holder: impl Fn(&Name) -> Option<&'a Selector>) -> Name {
    let values = selector.terms().flat_map(|term| {
        term.is_negated.then_some("not").into_iter().chain(term.values.iter().map(String::as_str))
    });
    let text = Some(Vec::from_iter(values).join("-"))
        .filter(|text| !text.is_empty())
        .unwrap_or_else(|| "all".to_owned());
    let mut names = (1..).map(|n| Name::fit(&if n == 1 { text.clone() } else { format!("{text}-{n}") }));
    names.find(|name| holder(name).is_none_or(|other| other == selector)).unwrap_or_else(|| Name::fit(&text))
}

/// Suggests a policy for each workload in the reports, and one that closes all that the selector matches. That one takes the place of
/// the policy that learns. `warnings` say what the reports lack. `None` if they have no container.
pub fn suggest(
    SuggestionQuery { selector, mode, .. }: &SuggestionQuery,
    intent: &Intent,
    reports: &[TalkReport],
    mut warnings: Vec<String>,
    now: u64,
) -> Option<Suggestion> {
    let containers = || reports.iter().flat_map(|report| &report.containers);
    let period = now.saturating_sub(containers().map(|it| it.since).min()?);
    let mut workloads = BTreeMap::from([(selector.clone(), Talks::new())]);
    // A container without a service is known by its tags, which services may have too. These must not get its rights.
    let exact = |workload: Selector| {
        let without_service =
            containers().any(|it| it.identity.is_mistaken_for(&workload)).then(|| "service!=*".parse().ok());
        workload.terms().cloned().chain(without_service.flatten()).collect::<Selector>()
    };
    for Watched { identity, talks, .. } in containers() {
        let workload = exact(identity.workload());
        let counts =
            workloads.entry(workload.terms().chain(selector.terms()).cloned().collect()).or_default();
        for (Talk { direction, peer, ports }, tally) in talks {
            let peer = if let Peer::Containers(other) = peer {
                Peer::Containers(exact(other.clone()))
            } else {
                peer.clone()
            };
            // A replica that has asked its own service has reached itself, and next time it may reach another one.
            let mirrored = (*direction == Direction::Out && peer == Peer::Containers(workload.clone()))
                .then_some((Direction::In, 0));
            for (direction, more) in [(*direction, tally.count)].into_iter().chain(mirrored) {
                let count = counts
                    .entry((direction, tally.verdict, peer.clone()))
                    .or_default()
                    .entry(*ports)
                    .or_default();
                *count = count.saturating_add(more);
            }
        }
    }
    warnings.extend(doubts(selector, &workloads, period, intent));

    let mut text = format!("# Policies for {selector}, from the connections of {}.\n", duration(period));
    text.extend(
        warnings.iter().map(|warning| format!("# Warning: {}.\n", warning.replace(char::is_control, " "))),
    );
    let first = name_for(selector, intent);
    text += &format!("name: {}\npolicies:\n", Name::fit(&format!("{first}-policies")));
    let mut names = BTreeMap::new();
    let (whole, parts): (Vec<_>, Vec<_>) = workloads.iter().partition(|(own, _)| *own == selector);
    for (own, talks) in whole.into_iter().chain(parts.into_iter().filter(|(_, talks)| !talks.is_empty())) {
        let holder =
            |name: &Name| names.get(name).copied().or_else(|| Some(&intent.policies.get(name)?.selector));
        let name = free_name(own, holder);
        if talks.is_empty() {
            text += "  # This closes all of these containers, also later ones, but for what the other policies allow.\n";
        }
        text += &format!("  {name}:\n    for: \"{own}\"\n");
        if *mode != PolicyMode::Enforce {
            text += &format!("    mode: {mode}\n");
        }
        text.extend([Direction::In, Direction::Out].map(|direction| rules(direction, talks)));
        names.insert(name, own);
    }
    let mut suggestion = Suggestion::default();
    (suggestion.manifest, suggestion.warnings) = (text, warnings);
    Some(suggestion)
}

/// The key of a direction with its rules. What policies deny already stands there as comments.
fn rules(direction: Direction, talks: &Talks) -> String {
    let of_direction = || talks.iter().filter(|((way, ..), _)| *way == direction);
    let is_closed = of_direction().all(|((_, verdict, _), _)| *verdict == Verdict::Denied);
    let mut text = format!("    {direction}:{}\n", if is_closed { " []" } else { "" });
    for ((_, verdict, peer), counts) in of_direction() {
        let connected = Vec::from_iter(counts.iter().filter_map(|(ports, count)| Some(((*ports)?, *count))));
        let lookups = connected.is_empty().then_some(&[][..]);
        for part in connected.chunks(Rule::MAX_PORTS).chain(lookups) {
            let rule = Rule::new(peer.clone(), Some(part.iter().map(|(ports, _)| *ports).collect()))
                .in_manifest(direction);
            let seen = match part.iter().map(|(_, count)| *count).reduce(u64::saturating_add) {
                Some(0) => "for the replicas among themselves".to_owned(),
                Some(1) => "1 connection".to_owned(),
                Some(count) => format!("{count} connections"),
                None => "only looked up".to_owned(),
            };
            text += &match verdict {
                Verdict::Denied => format!("      # - {rule}  # denied: {seen}\n"),
                Verdict::Audited => {
                    format!("      - {rule}  # NEW, the audit would have denied it: {seen}\n")
                }
                _ => format!("      - {rule}  # {seen}\n"),
            };
        }
    }
    text
}

fn doubts(
    selector: &Selector,
    workloads: &BTreeMap<Selector, Talks>,
    period: u64,
    intent: &Intent,
) -> impl Iterator<Item = String> {
    let silent = Vec::from_iter(
        workloads.iter().filter(|(own, talks)| *own != selector && talks.is_empty()).map(|(own, _)| own),
    );
    let passed =
        || workloads.values().flat_map(Talks::keys).filter(|(_, verdict, _)| *verdict != Verdict::Denied);
    // No name opens some addresses, such as those of nodes.
    let could_be_named =
        |peer: &&Peer| matches!(peer, Peer::Subnet(net, _) if is_opened_by_name(net.addr(), intent));
    let addresses = BTreeSet::from_iter(passed().map(|(.., peer)| peer).filter(could_be_named));
    let doubts = [
        (period < SHORT_PERIOD).then(|| {
            format!("{} may be too short for backups and other rare jobs; --mode audit only reports what is missing", duration(period))
        }),
        passed().any(|(_, verdict, _)| *verdict == Verdict::Audited).then(|| {
            "the rules marked NEW allow what the audit has reported; remove those that you do not want".to_owned()
        }),
        (!silent.is_empty()).then(|| format!("no connection was seen of {}, which will have none", list(&silent, MAX_LISTED))),
        (!addresses.is_empty()).then(|| {
            format!(
                "no name is known for {}; if a container has looked one up before it was watched, restart it and ask again",
                list(&Vec::from_iter(addresses), MAX_LISTED)
            )
        }),
    ];
    doubts.into_iter().flatten()
}

/// Seconds matter only in a short time.
fn duration(seconds: u64) -> Seconds {
    Seconds(u32::try_from(if seconds > 600 { seconds / 60 * 60 } else { seconds }).unwrap_or(u32::MAX))
}
