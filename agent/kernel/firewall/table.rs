//! One table of somebody else's firewall, whichever program has made it.

use anyhow::Result;
use overlay_api::text::Hinted;
use overlay_core::datapath::firewall::nftables::{self, TableName};
use overlay_core::datapath::firewall::{self, Blocker, Family, OwnRules, Place, RuleId, TunnelChange};

use super::iptables::Iptables;
use super::nft;

pub(super) struct Table {
    pub(super) source: TableOwner,
    /// `None` if it is for IPv4 and IPv6.
    pub(super) family: Option<Family>,
    pub(super) rules: firewall::Table,
}

pub(super) enum TableOwner {
    Iptables(Iptables),
    Nftables { name: TableName, is_writable: bool },
}

impl Table {
    /// Whether the agent may add rules. firewalld has further tables, which drop everything during a reload and in its panic mode.
    pub(super) fn is_writable(&self) -> bool {
        match &self.source {
            TableOwner::Iptables(_) => true,
            TableOwner::Nftables { name, is_writable } => *is_writable && !name.name.starts_with("firewalld"),
        }
    }

    /// Moves the agent's rules to these places, unless they are there.
    ///
    /// # Errors
    /// The program refuses.
    pub(super) fn write(&self, own: OwnRules<'_>, places: &[Place]) -> Result<()> {
        if self.rules.has_own_rules_at(own, places) {
            return Ok(());
        }
        match &self.source {
            TableOwner::Iptables(program) => program.write(&self.rules, own, places),
            TableOwner::Nftables { name, .. } => {
                nft::apply(&nftables::script(name, &self.rules, own, places))
            }
        }
    }

    /// Changes the agent's rules for the tunnel.
    ///
    /// # Errors
    /// The program refuses.
    pub(super) fn change(&self, change: &TunnelChange) -> Result<()> {
        match &self.source {
            _ if change.is_empty() => Ok(()),
            TableOwner::Iptables(program) => program.change(change),
            TableOwner::Nftables { name, .. } => nft::apply(&nftables::tunnel_script(name, change)),
        }
    }

    /// Names a rule that keeps the endpoints behind `device` from the outside, and the cure.
    pub(super) fn describe(&self, blocker: &Blocker, device: &str) -> Hinted {
        let cure = match (&self.source, blocker.drops_replies) {
            (TableOwner::Iptables(_), false) => format!("-i {device} -j ACCEPT"),
            (TableOwner::Iptables(_), true) => {
                "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT".to_owned()
            }
            (TableOwner::Nftables { .. }, false) => format!("iifname \"{device}\" accept"),
            (TableOwner::Nftables { .. }, true) => "ct state established,related accept".to_owned(),
        };
        let place = if blocker.rule.is_some() { "before it" } else { "at the end of the chain" };
        let packets = if blocker.drops_replies {
            "replies from the outside to endpoints"
        } else {
            "what endpoints send to the outside"
        };
        Hinted::new(
            format!("{} drops {packets}", self.locate(blocker)),
            format!("if that is not intended, add the rule `{cure}` {place}"),
        )
    }

    /// Names the agent's rules in it.
    pub(super) fn own_rules(&self) -> String {
        format!("Overlay's rules in {}", self.name())
    }

    pub(super) fn name(&self) -> String {
        match &self.source {
            TableOwner::Iptables(program) => program.to_string(),
            TableOwner::Nftables { name, .. } => format!("nftables, table {name}"),
        }
    }

    /// Names a rule as its author would list it.
    pub(super) fn locate(&self, Blocker { chain, rule, .. }: &Blocker) -> String {
        let table = self.name();
        match rule {
            Some(rule) => format!("{table}, chain {chain}: the rule `{}`", self.text(rule)),
            None => format!("{table}, chain {chain}: the policy"),
        }
    }

    fn text(&self, rule: &RuleId) -> String {
        match (rule, &self.source) {
            (RuleId::Line(line), _) => line.clone(),
            (RuleId::Handle(handle), source) => {
                let text = match source {
                    TableOwner::Nftables { name, .. } => nft::ruleset(&name.family)
                        .ok()
                        .and_then(|ruleset| nftables::rule_text(&ruleset, name, *handle).map(str::to_owned)),
                    TableOwner::Iptables(_) => None,
                };
                format!("{} # handle {handle}", text.unwrap_or_default())
            }
        }
    }
}
