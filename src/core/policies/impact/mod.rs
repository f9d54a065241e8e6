//! What a change of policies does: it judges the known connections by the former and by the new policies. It never takes a missing
//! record for an absence of connections.
//!
//! | module | does |
//! |---|---|
//! | `difference` | finds the policies that change, and the request that restores them |
//! | `parties` | finds the containers behind the ends of a connection, and their policies |
//! | `inclusion` | tells whether some rules allow all that others do |
//! | `ruling` | judges one end, of whose other end the record may lack a detail |
//! | `pairs` | finds the clients and servers between which a connection may have been made |
//! | `connections` | lists the connections that get another verdict |
//! | `admission` | lists what the new rules allow anew |

mod admission;
mod connections;
mod difference;
mod inclusion;
mod pairs;
mod parties;
mod ruling;

use std::collections::BTreeSet;

use overlay_api::model::{Direction, Policy, PolicyMode};
use overlay_api::text::list;
use overlay_api::{AffectedConnection, PolicyImpact, Verdict};

use self::connections::Case;
pub use self::connections::{OpenConnection, OpenReport};
pub use self::difference::PolicyDifference;
pub use self::parties::RunningContainer;
use self::parties::{Parties, Party};
use super::names::ResolvedNames;
use super::records::ConnectionReport;
use super::selection::DIRECTIONS;

/// How many entries each list has at most.
const MAX_LISTED: usize = 200;
/// How many names a message lists.
const MAX_NAMED: usize = 5;

/// What is known of the containers and their connections.
#[derive(Debug, Default)]
pub struct Evidence<'a> {
    /// The containers that run.
    pub containers: Vec<RunningContainer<'a>>,
    /// The records of the nodes.
    pub reports: Vec<ConnectionReport>,
    /// The connections that are open now.
    pub open: BTreeSet<OpenConnection>,
    /// The addresses of the names that are new in the rules.
    pub resolved: ResolvedNames,
    /// What the reports and the open connections lack, one line each.
    pub gaps: Vec<String>,
    /// The time in seconds since the Unix epoch.
    pub now: u64,
}

/// Tells what a change does.
pub fn impact(difference: &PolicyDifference<'_>, evidence: &Evidence<'_>) -> PolicyImpact {
    let cases = Case::all(evidence);
    let mut parties = Parties::new(difference, evidence);
    cases.iter().flat_map(|it| [&it.connection.from, &it.connection.to]).for_each(|end| parties.add(end));
    let affected = Vec::from_iter(parties.all().filter(|it| it.is_affected && it.replicas > 0));
    let (changed, unjudged) = connections::changed(&parties, cases, evidence);
    let (admitted, admissions) = admission::all(&parties, &affected, MAX_LISTED);

    let mut impact = PolicyImpact::default();
    impact.containers = affected.iter().map(|party| party.replicas).sum();
    let entries = changed.len() + admissions;
    for connection in changed {
        let list =
            if connection.after > connection.before { &mut impact.denied } else { &mut impact.allowed };
        list.extend((list.len() < MAX_LISTED).then_some(connection));
    }
    impact.admitted = admitted;
    impact.omitted = entries - impact.denied.len() - impact.allowed.len() - impact.admitted.len();
    impact.recorded_since = recorded_since(&affected, evidence.now);
    impact.unknown.clone_from(&evidence.gaps);
    impact.unknown.extend(unrecorded(&affected));
    impact.unknown.extend((unjudged > 0).then(|| {
        format!(
            "{unjudged} kinds of connections were not judged, because their containers have too many rules"
        )
    }));
    impact.warnings.extend(still_enforced(&affected, &impact.denied));
    impact.warnings.extend(without_effect(&affected, difference));
    let was_enforced =
        |way: &Direction| affected.iter().any(|it| it.before().mode(*way) == Some(PolicyMode::Enforce));
    impact.undo = difference.undo(&Vec::from_iter(DIRECTIONS.into_iter().filter(was_enforced)));
    impact
}

/// A node may not have begun the record of a container that a policy has only just selected.
fn recorded_since(affected: &[&Party<'_>], now: u64) -> Option<u64> {
    let since = |party: &&Party<'_>| party.before().is_watched().then(|| party.since.unwrap_or(now));
    affected.iter().map(since).collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// Names the containers that get their first policy, if that restricts them.
fn unrecorded(affected: &[&Party<'_>]) -> Option<String> {
    let strictest =
        |party: &Party<'_>| DIRECTIONS.into_iter().filter_map(|way| party.after().mode(way)).min();
    let is_unrecorded = |party: &&&Party<'_>| !party.before().is_watched() && strictest(party).is_some();
    let unrecorded = Vec::from_iter(affected.iter().filter(is_unrecorded));
    let first = unrecorded.first()?.after();
    let selector = &DIRECTIONS.into_iter().flat_map(|way| first.without_rule(way).policies).next()?.selector;
    let workloads = BTreeSet::from_iter(unrecorded.iter().map(|party| party.identity.workload()));
    let advice = if unrecorded.iter().any(|party| strictest(party) == Some(PolicyMode::Enforce)) {
        format!(
            "to find out without harm, begin with `overlayctl policy learn '{selector}'`, or with the mode audit"
        )
    } else {
        "`overlayctl connections --filter verdict=would-deny` shows what the audit finds".to_owned()
    };
    Some(format!(
        "nothing is recorded of {}, so it is unknown which other connections they need; {advice}",
        list(&Vec::from_iter(workloads), MAX_NAMED)
    ))
}

/// Who turns a policy off expects its containers to be open. They are not while another policy enforces.
fn still_enforced(affected: &[&Party<'_>], denied: &[AffectedConnection]) -> Option<String> {
    let dropping = denied.iter().filter(|it| it.after == Verdict::Denied).flat_map(|it| &it.policies);
    let dropping = BTreeSet::from_iter(dropping);
    let mut silenced = BTreeSet::new();
    let mut enforcing = BTreeSet::new();
    for (party, direction) in affected.iter().flat_map(|party| DIRECTIONS.map(|way| (party, way))) {
        let [before, after] = [party.before(), party.after()];
        if [before, after].iter().any(|it| it.mode(direction) != Some(PolicyMode::Enforce)) {
            continue;
        }
        let [before, after] =
            [before, after].map(|it| BTreeSet::from_iter(it.in_force(direction).map(|policy| &policy.name)));
        if after.len() < before.len() && after.is_subset(&before) && !after.is_disjoint(&dropping) {
            silenced.extend(before.difference(&after).copied());
            enforcing.extend(after);
        }
    }
    (!silenced.is_empty()).then(|| {
        format!(
            "the containers stay closed by {}, without the rules of {}; to open them, name all of these policies in one command",
            list(&Vec::from_iter(enforcing), MAX_NAMED),
            list(&Vec::from_iter(silenced), MAX_NAMED)
        )
    })
}

/// Beside a policy that enforces already, a new one that audits reports nothing, and a new one without rules closes nothing.
fn without_effect(affected: &[&Party<'_>], difference: &PolicyDifference<'_>) -> Vec<String> {
    let is_new = |policy: &&Policy| !difference.before.policies.contains_key(&policy.name);
    let created = Vec::from_iter(difference.after.policies.values().filter(is_new));
    let mut warnings = BTreeSet::new();
    for (party, direction) in affected.iter().flat_map(|party| DIRECTIONS.map(|way| (party, way))) {
        if [party.before(), party.after()].iter().any(|it| it.mode(direction) != Some(PolicyMode::Enforce)) {
            continue;
        }
        let has_rules = |policy: &Policy| policy.rules(direction).is_some_and(|rules| !rules.is_empty());
        let former = party.after().in_force(direction).filter(|policy| !is_new(policy));
        let Some(former) = former.max_by_key(|policy| has_rules(policy)) else { continue };
        let other = &former.name;
        for policy in created.iter().filter(|it| party.identity.matches(&it.selector) == Some(true)) {
            let cause = match (policy.mode, policy.rules(direction)) {
                (PolicyMode::Audit, Some(_)) => format!("{other} enforces it, so the audit reports nothing"),
                (PolicyMode::Enforce, Some([])) if has_rules(former) => {
                    format!("the rules of {other} still allow")
                }
                _ => continue,
            };
            let workload = party.identity.workload();
            warnings.insert(format!(
                "`{direction}` of the policy {} has no effect on {workload}: {cause}",
                policy.name
            ));
        }
    }
    warnings.into_iter().take(MAX_NAMED).collect()
}
