//! Default-deny rules, which close the interfaces of a container on which no program enforces its policies.
//!
//! Docker gives a container its bridges after Overlay has attached it, or while the agent is away, and an interface of macvlan has
//! no end on the host at all. Rules in the container's own namespace drop what uses such an interface.

use anyhow::Result;
use overlay_core::cluster::model::NetnsRef;

use super::nft;
use crate::netns::{self, NetnsRules};

const TABLE: &str = "overlay_policy";

/// The kinds of interfaces that lead out of a namespace by themselves. The packets of a tunnel take one of these.
const KINDS: [&str; 3] = ["veth", "macvlan", "ipvlan"];

/// The rules of one container. They name the interfaces that stay open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultDeny {
    /// The container's network namespace.
    pub netns: NetnsRef,
    /// The indexes of the open interfaces: those of its endpoints, and of its guarded interfaces on bridges.
    pub indexes: Vec<u32>,
}

impl NetnsRules for DefaultDeny {
    const PURPOSE: &str = "close the container's interfaces that policies do not cover";

    fn netns(&self) -> &NetnsRef {
        &self.netns
    }

    async fn apply(&self) -> Result<()> {
        let chain = |hook: &str, side: char| {
            let open =
                String::from_iter(self.indexes.iter().map(|index| format!("meta {side}if {index} accept\n")));
            let closed =
                String::from_iter(KINDS.map(|kind| format!("meta {side}ifkind \"{kind}\" counter drop\n")));
            format!("chain {hook} {{\ntype filter hook {hook} priority 0\n{open}{closed}}}\n")
        };
        let script = format!(
            "{}table inet {TABLE} {{\n{}{}}}",
            removal(),
            chain("input", 'i'),
            chain("postrouting", 'o')
        );
        netns::run_in(&self.netns, move || nft::apply(&script)).await
    }

    async fn remove(&self) -> Result<()> {
        remove(&self.netns).await
    }
}

/// Opens all interfaces of a container.
///
/// # Errors
/// The namespace is gone, or `nft` fails.
pub async fn remove(netns: &NetnsRef) -> Result<()> {
    netns::run_in(netns, || nft::apply(&removal())).await
}

fn removal() -> String {
    format!("table inet {TABLE}\ndelete table inet {TABLE}\n")
}
