//! Finds slips: what is valid, but allows more or protects less than its author can have meant.
//!
//! Only new input is checked. The managers must not check this when they execute a command, because logs and backups of
//! earlier releases have such policies.

use std::collections::{BTreeMap, BTreeSet};

use super::{Direction, Peer, Policy, Rule, Selector, SelectorKey, Term};
use crate::text::Hinted;

impl Policy {
    /// Refuses slips, but not those that the `stored` version of this policy has already.
    ///
    /// # Errors
    /// The first slip.
    pub fn check_slips(&self, stored: Option<&Self>) -> Result<(), Hinted> {
        if stored.is_none_or(|stored| stored.selector != self.selector) {
            self.selector.check_slips()?;
        }
        for direction in [Direction::In, Direction::Out] {
            let known = BTreeSet::from_iter(stored.and_then(|it| it.rules(direction)).unwrap_or_default());
            let mut earlier = Exclusions::default();
            for rule in self.rules(direction).unwrap_or_default() {
                let outcome = earlier.add(rule);
                if !known.contains(rule) {
                    rule.check_slips().and(outcome)?;
                }
            }
        }
        Ok(())
    }
}

impl Selector {
    /// Refuses a policy's selector that hardly matches any container, or hardly excludes one.
    ///
    /// # Errors
    /// The first slip.
    pub fn check_slips(&self) -> Result<(), Hinted> {
        // A policy may be for the containers that are in two networks.
        self.check_terms(|key| *key != SelectorKey::Network)
    }

    /// `has_one_value` tells the keys of which a container usually has one value.
    fn check_terms(&self, has_one_value: impl Fn(&SelectorKey) -> bool) -> Result<(), Hinted> {
        self.terms().try_for_each(Term::check_values)?;
        for wanted in self.terms().filter(|term| !term.is_negated) {
            for other in self.terms().filter(|other| other.key == wanted.key) {
                if other.excludes_all_of(wanted) {
                    let hint = "remove one of the two conditions, or give each a rule";
                    return Err(Hinted::new(format!("{other} excludes all that {wanted} matches"), hint));
                }
                if has_one_value(&wanted.key) && wanted.is_apart_from(other) {
                    let either = merged(self.terms(), |term| term.key == wanted.key && !term.is_negated);
                    return Err(Hinted::new(
                        format!("{wanted},{other} matches only a container that has both"),
                        format!("for either of them, write '{either}'"),
                    ));
                }
            }
        }
        Ok(())
    }
}

impl Term {
    fn check_values(&self) -> Result<(), Hinted> {
        let has = |sign: char| self.values.iter().any(|value| value.contains(sign));
        match self.key {
            SelectorKey::Tag(_) => Ok(()),
            SelectorKey::Network if has('/') => Err(Hinted::new(
                format!("{self} is not the name of a network"),
                "a rule takes a subnet by itself, as in '10.0.0.0/8'; `overlayctl network ls` lists the names",
            )),
            _ if has(':') => Err(Hinted::new(
                format!("{self} has a colon, which no name has"),
                "leave the port out of the selector; a rule takes it as in 'service=api port 5432'",
            )),
            _ => Ok(()),
        }
    }

    /// Whether it names values that a container must not have.
    fn is_exclusion(&self) -> bool {
        self.is_negated && !self.values.is_empty()
    }

    fn excludes_all_of(&self, wanted: &Self) -> bool {
        let has_all = !wanted.values.is_empty() && wanted.values.is_subset(&self.values);
        self.is_negated && (self.values.is_empty() || has_all)
    }

    /// Whether both ask for values, and have none in common.
    fn is_apart_from(&self, other: &Self) -> bool {
        [self, other].iter().all(|term| !term.is_negated && !term.values.is_empty())
            && self.values.is_disjoint(&other.values)
    }
}

impl Peer {
    pub(super) fn check_slips(&self) -> Result<(), Hinted> {
        match self {
            // A connection uses one network.
            Self::Containers(selector) => selector.check_terms(|_| true),
            Self::Subnet(net, except) if except.contains(net) => Err(Hinted::new(
                format!("{self} leaves no address"),
                "remove the rule: what no rule allows is denied",
            )),
            _ => Ok(()),
        }
    }

    /// This peer without its exclusions, and the keys of those conditions. `None` if it excludes nothing.
    fn widened(&self) -> Option<(Self, BTreeSet<SelectorKey>)> {
        match self {
            Self::Containers(selector) if selector.terms().any(Term::is_exclusion) => {
                let (excluding, rest): (Vec<_>, Vec<_>) =
                    selector.terms().cloned().partition(Term::is_exclusion);
                let keys = excluding.into_iter().map(|term| term.key).collect();
                Some((Self::Containers(rest.into_iter().collect()), keys))
            }
            Self::Subnet(net, except) if !except.is_empty() => {
                Some((Self::Subnet(*net, BTreeSet::new()), BTreeSet::new()))
            }
            _ => None,
        }
    }

    /// This peer with the exclusions of `other` added.
    fn narrowed_by(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Containers(one), Self::Containers(other)) => {
                Self::Containers(merged(one.terms().chain(other.terms()), Term::is_exclusion))
            }
            (Self::Subnet(net, except), Self::Subnet(_, more)) => Self::Subnet(*net, except | more),
            _ => self.clone(),
        }
    }
}

/// The rules of a direction that exclude something, by what they are without that.
#[derive(Default)]
struct Exclusions<'a>(BTreeMap<(Rule, BTreeSet<SelectorKey>), &'a Rule>);

impl<'a> Exclusions<'a> {
    /// Fails if an earlier rule differs only in what it excludes.
    fn add(&mut self, rule: &'a Rule) -> Result<(), Hinted> {
        let Some((whole, keys)) = rule.peer.widened() else { return Ok(()) };
        let first = *self.0.entry((Rule::new(whole, rule.ports.clone()), keys)).or_insert(rule);
        if first == rule {
            return Ok(());
        }
        let both = Rule::new(first.peer.narrowed_by(&rule.peer), rule.ports.clone());
        Err(Hinted::new(
            format!("of '{first}' and '{rule}', each is enough, so one allows what the other excludes"),
            format!("replace both by the one rule '{both}'"),
        ))
    }
}

/// A selector of these conditions, in which the chosen ones of each key have become one with all their values.
fn merged<'a>(terms: impl Iterator<Item = &'a Term>, is_chosen: impl Fn(&Term) -> bool) -> Selector {
    let (chosen, others): (Vec<Term>, Vec<Term>) = terms.cloned().partition(|term| is_chosen(term));
    let mut by_key = BTreeMap::new();
    for term in chosen {
        by_key.entry(term.key.clone()).or_insert_with(|| term.clone()).values.extend(term.values);
    }
    by_key.into_values().chain(others).collect()
}
