//! What a container's policies ask of its node for each name.

use std::collections::BTreeSet;

use overlay_api::Verdict;
use overlay_api::model::{Direction, DnsPattern, Peer, Policy, Rule};

use super::answers::{Question, Upstream};
use super::{exact_name, is_reverse};
use crate::cluster::intent::Intent;
use crate::policies::selection::Selection;

/// How many of a container's exact names the node resolves before the container has asked for them.
pub(super) const MAX_EXACT_NAMES: usize = 256;

/// The rules of one container, as far as they bear on names. The default is for a container that no policy selects.
#[derive(Debug, Default)]
pub struct NameRules<'a> {
    patterns: BTreeSet<&'a str>,
    /// What holds for the names that no pattern matches.
    others: Care,
    /// Who resolves the container's names, if it may ask anybody.
    upstream: Option<Upstream>,
}

/// What the node does for a name that a container has addresses of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Care {
    /// It lets the addresses expire.
    #[default]
    Expire,
    /// It keeps those that the container uses.
    Keep,
    /// It also resolves the name again and again.
    Renew,
}

impl<'a> NameRules<'a> {
    /// The rules of a container that policies select.
    pub fn of(selection: &Selection<'a>, upstream: Option<Upstream>) -> Self {
        let rules = selection.in_force(Direction::Out).flat_map(rules_by_name);
        let others = match selection.without_rule(Direction::Out).verdict {
            // Only a rule for all names, `outside` or `any` allows the root.
            _ if selection.judge_lookup("").verdict == Verdict::Denied => Care::Expire,
            Verdict::Audited => Care::Renew,
            _ if selection.is_learning() => Care::Renew,
            _ => Care::Keep,
        };
        Self { patterns: rules.map(|(pattern, _)| pattern.as_str()).collect(), others, upstream }
    }

    pub(super) fn care(&self, name: &str) -> Care {
        let has_rule = DnsPattern::all_for(name).any(|pattern| self.patterns.contains(pattern.as_str()));
        match if has_rule { Care::Renew } else { self.others } {
            Care::Renew if self.upstream.is_none() || exact_name(name).is_none() => Care::Keep,
            care => care,
        }
    }

    /// The names that the node resolves whether or not the container has asked for them.
    pub(super) fn exact_names(&self) -> impl Iterator<Item = &'a str> {
        self.patterns.iter().copied().filter(|pattern| has_addresses(pattern)).take(MAX_EXACT_NAMES)
    }

    /// The questions for a name's addresses of both families.
    pub(super) fn questions(&self, name: &str) -> impl Iterator<Item = Question> {
        self.upstream.into_iter().flat_map(move |upstream| Question::both(name, upstream))
    }
}

/// Whether a node may have to resolve a name for any policy.
pub fn has_exact_names(intent: &Intent) -> bool {
    intent.policies.values().flat_map(rules_by_name).any(|(pattern, _)| has_addresses(pattern.as_str()))
}

/// A policy's rules for names and wildcards.
pub(super) fn rules_by_name(policy: &Policy) -> impl Iterator<Item = (&DnsPattern, &Rule)> {
    policy.rules(Direction::Out).into_iter().flatten().filter_map(|rule| match &rule.peer {
        Peer::Dns(pattern) => Some((pattern, rule)),
        _ => None,
    })
}

/// Whether a pattern is one name of the kind that hosts have. Names such as `_ldap._tcp.example.com` have other records (RFC 8552).
pub(super) fn has_addresses(pattern: &str) -> bool {
    !pattern.starts_with(['*', '_']) && !is_reverse(pattern)
}
