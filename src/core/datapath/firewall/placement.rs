//! Finds the places for the agent's rules: before each catch-all, and behind every rule that may do something else to the packets.

use super::packet::{Kind, Matches, Packet, Route};
use super::walk::Walk;
use super::{Action, Hook, Place, Rule, RuleId, Table, Test};

impl Table {
    /// Returns where endpoints' packets must be accepted, in sorted order. There is at most one place for each base chain.
    pub fn places(&self, routes: &[Route]) -> Vec<Place> {
        // The rules are for all devices that lead to the outside.
        let routes: Vec<Route> =
            routes.iter().map(|route| Route { outside: None, ..route.clone() }).collect();
        let place = |(base, _): (&str, Hook)| {
            let mut kinds = routes.iter().flat_map(|route| Packet::ALL.map(|packet| (route, packet)));
            let path = kinds.find_map(|(route, packet)| {
                let path =
                    Walk::new(self, Kind::Forwarded(packet, route), &[], Matches::Sometimes).dropped(base)?;
                // The agent's rules also accept new connections. These must not miss a later rule that they would have reached.
                let catches_all = |rule: &Rule| {
                    !rule.is_specific()
                        && rule.matches(Kind::Forwarded(Packet::First, route)) == Matches::Always
                };
                path.iter().filter_map(|place| self.rule_at(place)).all(catches_all).then_some(path)
            })?;
            self.place_before(&path, &routes)
        };
        let forward = self.base_chains().filter(|(_, hook)| *hook == Hook::Forward);
        let mut places: Vec<Place> = forward.filter_map(place).collect();
        places.sort_unstable();
        places
    }

    /// Chooses the outermost chain on the way to a catch-all in which no rule is passed over that matters.
    fn place_before(&self, path: &[Place], routes: &[Route]) -> Option<Place> {
        for (depth, place) in path.iter().enumerate().rev() {
            let rules = &self.chains.get(&place.chain)?.rules;
            let before = &rules[..start_of_rule(rules, self.start_of_catch_all(rules, place.index))];
            if depth == 0 || before.iter().any(|rule| self.matters(rule, routes)) {
                // In a chain that other rules lead to as well, the agent's rules would accept what those are meant to drop.
                let is_shared = |place: &Place| {
                    self.rules().filter(|rule| rule.action.target() == Some(&place.chain)).count() > 1
                };
                let place = Place { chain: place.chain.clone(), index: before.len() };
                return (!path[1..=depth].iter().any(is_shared)).then_some(place);
            }
        }
        None
    }

    /// A catch-all often has several rules: one logs what is about to be dropped, and others choose how each protocol is rejected.
    fn start_of_catch_all(&self, rules: &[Rule], last: usize) -> usize {
        let ends_with_rule = rules.get(last).is_some_and(|rule| rule.action != Action::Return);
        let mut start = last;
        for (index, rule) in rules[..last].iter().enumerate().rev() {
            let only_for = |is_allowed: fn(&Test) -> bool| {
                rule.matches.iter().all(|it| !it.negated && is_allowed(&it.test))
            };
            let is_part = match rule.action {
                Action::Reject if ends_with_rule => only_for(|test| {
                    matches!(test, Test::Protocol(_) | Test::Limit | Test::Unicast(_) | Test::State(_))
                }),
                _ => {
                    self.is_harmless(rule)
                        && only_for(|test| {
                            !matches!(
                                test,
                                Test::Input(_)
                                    | Test::Output(_)
                                    | Test::Port(..)
                                    | Test::ReversePath
                                    | Test::NamedSet
                                    | Test::LocalDestination
                                    | Test::Unknown
                            )
                        })
                        && !rule.is_specific()
                }
            };
            if !is_part {
                break;
            }
            // An empty chain before it, such as DOCKER-USER, may get rules at any time.
            let logs = |rule: &Rule| rule.action == Action::Log;
            if rule.action == Action::Reject
                || logs(rule)
                || self.rules_behind(rule).is_some_and(|all| all.iter().any(logs))
            {
                start = index;
            }
        }
        start
    }

    /// Whether a rule may do something else to endpoints' packets than to accept, count or log them.
    fn matters(&self, rule: &Rule, routes: &[Route]) -> bool {
        let may_match = |route| {
            Packet::ALL
                .into_iter()
                .any(|packet| rule.matches(Kind::Forwarded(packet, route)) > Matches::Never)
        };
        rule.action != Action::Accept && !self.is_harmless(rule) && routes.iter().any(may_match)
    }

    /// Whether the rule at most counts and logs, by itself or in another chain.
    fn is_harmless(&self, rule: &Rule) -> bool {
        let observes = |rule: &Rule| matches!(rule.action, Action::Count | Action::Log);
        let all_observe =
            |rules: &[Rule]| rules.iter().all(|rule| observes(rule) || rule.action == Action::Return);
        observes(rule) || self.rules_behind(rule).is_some_and(all_observe)
    }

    /// The rules of the chain that a rule jumps to.
    fn rules_behind(&self, rule: &Rule) -> Option<&[Rule]> {
        let Action::Jump(target) = &rule.action else { return None };
        Some(&self.chains.get(target)?.rules)
    }
}

/// The elements of a map of verdicts are one rule to the kernel, so nothing fits between them.
fn start_of_rule(rules: &[Rule], index: usize) -> usize {
    let Some(Rule { id: id @ RuleId::Handle(_), .. }) = rules.get(index) else { return index };
    index - rules[..index].iter().rev().take_while(|rule| rule.id == *id).count()
}
