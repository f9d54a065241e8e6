//! Lists what containers accept or reach anew. The rules alone tell that, so it needs no record.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::Admission;
use overlay_api::model::{Direction, Name, Peer, PolicyMode, Rule, Selector};

use super::inclusion::includes;
use super::parties::{Parties, Party};
use crate::policies::identity::Identity;
use crate::policies::selection::{DIRECTIONS, Selection};

/// How many containers stand as examples for a rule.
const MAX_EXAMPLES: usize = 5;
/// Beyond so many comparisons of rules for one container, each rule that is written otherwise counts as new.
const MAX_COMPARISONS: usize = 100_000;

/// Returns up to `limit` admissions, the directions that open altogether first, and the number of all.
pub(super) fn all(parties: &Parties<'_>, affected: &[&Party<'_>], limit: usize) -> (Vec<Admission>, usize) {
    let mut opened = BTreeSet::new();
    // Most containers share their policies with others, so each set of policies is compared once.
    let mut widened = BTreeMap::new();
    for (party, direction) in affected.iter().flat_map(|party| DIRECTIONS.map(|way| (party, way))) {
        let [before, after] = [party.before(), party.after()];
        if before.mode(direction) != Some(PolicyMode::Enforce) {
            continue;
        }
        let workload = party.identity.workload();
        if after.mode(direction) != Some(PolicyMode::Enforce) {
            opened.insert((workload, direction));
            continue;
        }
        let key = (direction, names(before, direction), names(after, direction));
        let new = || (new_rules(before, after, direction), BTreeSet::new());
        widened.entry(key).or_insert_with(new).1.insert(workload);
    }
    let count = opened.len() + widened.values().map(|(rules, all)| rules.len() * all.len()).sum::<usize>();
    let whole = opened.iter().map(|(workload, direction)| (workload, *direction, None));
    let by_rule = widened.iter().flat_map(|((direction, ..), (rules, workloads))| {
        workloads
            .iter()
            .flat_map(move |workload| rules.iter().map(move |rule| (workload, *direction, Some(*rule))))
    });
    let admission = |(workload, direction, rule): (&Selector, Direction, Option<&Rule>)| {
        let mut admission = Admission::default();
        admission.containers = workload.clone();
        admission.direction = direction;
        admission.rule = rule.cloned();
        admission.examples = rule.map(|rule| examples(parties, workload, rule)).unwrap_or_default();
        admission
    };
    (whole.chain(by_rule).take(limit).map(admission).collect(), count)
}

fn names<'a>(selection: &Selection<'a>, direction: Direction) -> Vec<&'a Name> {
    selection.in_force(direction).map(|policy| &policy.name).collect()
}

fn rules<'a>(selection: &Selection<'a>, direction: Direction) -> BTreeSet<&'a Rule> {
    selection.in_force(direction).filter_map(|policy| policy.rules(direction)).flatten().collect()
}

/// The rules that may allow more than any former one.
fn new_rules<'a>(before: &Selection<'a>, after: &Selection<'a>, direction: Direction) -> Vec<&'a Rule> {
    let former = rules(before, direction);
    let mut new = Vec::from_iter(rules(after, direction).difference(&former).copied());
    if new.len() * former.len() <= MAX_COMPARISONS {
        new.retain(|rule| !former.iter().any(|other| includes(other, rule)));
    }
    new
}

/// The workloads that a rule means, unless it names just that one.
fn examples(parties: &Parties<'_>, workload: &Selector, rule: &Rule) -> Vec<Selector> {
    let Peer::Containers(selector) = &rule.peer else { return Vec::new() };
    let own = Identity::of_workload(workload);
    let is_meant = |party: &&Party<'_>| {
        party.replicas > 0
            && party.identity.matches(selector) == Some(true)
            && !party.identity.is_namesake(selector, own.project())
    };
    let mut workloads = Vec::from_iter(parties.all().filter(is_meant).map(|party| party.identity.workload()));
    workloads.dedup();
    workloads.into_iter().filter(|workload| workload != selector).take(MAX_EXAMPLES).collect()
}
