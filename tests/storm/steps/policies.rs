//! Policies.

use std::collections::BTreeSet;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{
    Model, NetworkName, PORT, Peer, Policy, PolicyName, Protocol, Rule, Selector, ServiceName, Tier, Visitor,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PolicyStep {
    /// Creates a policy. [`super::manifest`] changes existing ones.
    Create(PolicyName, Policy),
    /// Adds a rule to `in`, or removes it if the policy has it.
    Toggle(PolicyName, Rule),
    Remove(PolicyName),
}

/// Draws a policy that restricts at least one direction.
pub(super) fn draw(dice: &mut Dice) -> Policy {
    let (restricts_in, restricts_out) =
        dice.pick([(true, false), (true, false), (false, true), (true, true)]);
    let mut rules = || (0..dice.below(3)).map(|_| draw_rule(dice)).collect();
    let (inbound, outbound) = (restricts_in.then(&mut rules), restricts_out.then(&mut rules));
    Policy { selector: draw_selector(dice), inbound, outbound }
}

fn draw_selector(dice: &mut Dice) -> Selector {
    let (tier, service) = (dice.pick(Tier::ALL), dice.pick(ServiceName::ALL));
    let network = dice.pick([NetworkName::Red, NetworkName::Blue]);
    dice.pick([
        Selector::All,
        Selector::Tier(tier),
        Selector::Tier(tier),
        Selector::Service(service),
        Selector::Network(network),
    ])
}

fn draw_rule(dice: &mut Dice) -> Rule {
    let containers = Peer::Containers(draw_selector(dice));
    let peer = dice.pick([
        containers,
        containers,
        containers,
        Peer::Partner,
        Peer::Host,
        Peer::Outside,
        Peer::Outside,
        Peer::Any,
    ]);
    Rule(peer, dice.sometimes(3, Protocol::ALL))
}

/// A selector as users write it.
pub(super) fn selector_text(selector: Selector) -> String {
    match selector {
        Selector::All => "all".to_owned(),
        Selector::Tier(tier) => format!("tag.tier={tier}"),
        Selector::Service(service) => format!("service={service}"),
        Selector::Network(network) => format!("network={network}"),
    }
}

/// Rules as users write them. The partner takes one rule for each family.
pub(super) fn rule_texts<'a>(rules: impl IntoIterator<Item = &'a Rule>) -> Vec<String> {
    let mut texts = Vec::new();
    for Rule(peer, protocol) in rules {
        let ends = match *peer {
            Peer::Containers(selector) => vec![selector_text(selector)],
            Peer::Partner => Visitor::Partner.addresses().texts().into(),
            Peer::Host => vec!["host".to_owned()],
            Peer::Outside => vec!["outside".to_owned()],
            Peer::Any => vec!["any".to_owned()],
        };
        let ports = protocol.map(|protocol| format!(" port {PORT}/{protocol}")).unwrap_or_default();
        texts.extend(ends.into_iter().map(|end| end + &ports));
    }
    texts
}

fn flags<'a>(flag: &str, rules: impl IntoIterator<Item = &'a Rule>) -> String {
    let texts = rule_texts(rules);
    if texts.is_empty() {
        return format!(" {flag} none");
    }
    texts.iter().map(|text| format!(" {flag} '{text}'")).collect()
}

impl Action for PolicyStep {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        let name = dice.pick(PolicyName::ALL);
        let Some(policy) = model.config().policies.get(&name) else {
            return Some(Self::Create(name, draw(dice)));
        };
        Some(match dice.below(4) {
            0 => Self::Toggle(name, draw_rule(dice)),
            1 => Self::Toggle(name, *dice.choose(policy.inbound.as_ref()?)?),
            _ => Self::Remove(name),
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        let (Self::Create(name, _) | Self::Toggle(name, _) | Self::Remove(name)) = self;
        !model.working_managers().is_empty()
            && model.config().policies.contains_key(name) != matches!(self, Self::Create(..))
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        match *self {
            Self::Create(name, ref policy) => {
                let direction = |flag, rules: &Option<BTreeSet<Rule>>| {
                    rules.as_ref().map(|rules| flags(flag, rules)).unwrap_or_default()
                };
                let (inbound, outbound) =
                    (direction("--in", &policy.inbound), direction("--out", &policy.outbound));
                let line = format!(
                    "policy create {name} --for {}{inbound}{outbound}",
                    selector_text(policy.selector)
                );
                cluster.change(&line, |config| _ = config.policies.insert(name, policy.clone()))
            }
            Self::Toggle(name, rule) => {
                let mut policy = cluster.model.config().policies[&name].clone();
                let rules = policy.inbound.get_or_insert_default();
                let flag = if rules.remove(&rule) {
                    "--in-rm"
                } else {
                    rules.insert(rule);
                    "--in-add"
                };
                let line = format!("policy update {name}{}", flags(flag, [&rule]));
                cluster.change(&line, |config| _ = config.policies.insert(name, policy))
            }
            Self::Remove(name) => {
                cluster.change(&format!("policy rm {name}"), |config| _ = config.policies.remove(&name))
            }
        }
    }
}
