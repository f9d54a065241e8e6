//! One table of somebody else's firewall, whichever program has made it.

use anyhow::Result;
use overlay_api::text::Hinted;
use overlay_core::datapath::firewall::nftables::{self, TableName};
use overlay_core::datapath::firewall::{self, Blocker, Family, Place, RuleId};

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
    pub(super) fn write(&self, device: &str, places: &[Place]) -> Result<()> {
        if self.rules.has_own_rules_at(places) {
            return Ok(());
        }
        match &self.source {
            TableOwner::Iptables(program) => program.write(&self.rules, device, places),
            TableOwner::Nftables { name, .. } => {
                nft::apply(&nftables::script(name, &self.rules, device, places))
            }
        }
    }

    /// Names a rule as its author would list it, and the cure.
    pub(super) fn describe(&self, Blocker { chain, rule, drops_replies }: &Blocker, device: &str) -> Hinted {
        let (table, cure) = match (&self.source, drops_replies) {
            (TableOwner::Iptables(program), false) => (program.to_string(), format!("-i {device} -j ACCEPT")),
            (TableOwner::Iptables(program), true) => {
                (program.to_string(), "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT".to_owned())
            }
            (TableOwner::Nftables { name, .. }, false) => {
                (format!("nftables, table {name}"), format!("iifname \"{device}\" accept"))
            }
            (TableOwner::Nftables { name, .. }, true) => {
                (format!("nftables, table {name}"), "ct state established,related accept".to_owned())
            }
        };
        let (what, place) = match rule {
            Some(rule) => (format!("the rule `{}`", self.text(rule)), "before it"),
            None => ("the policy".to_owned(), "at the end of the chain"),
        };
        let packets = if *drops_replies {
            "replies from the outside to endpoints"
        } else {
            "what endpoints send to the outside"
        };
        Hinted::new(
            format!("{table}, chain {chain}: {what} drops {packets}"),
            format!("if that is not intended, add the rule `{cure}` {place}"),
        )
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
