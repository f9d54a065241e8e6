//! Endpoints reach the outside through the host's firewall, however its last rule is written. Its specific rules keep their effect,
//! and `status` names those that drop everything.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::firewall::{NFTABLES, PUPPET, load_iptables, load_nftables};
use overlay_harness::{ExternalNetwork, Lab, LabEndpoint, Node, Topology, eventually, is_unanswered};

use crate::steps::{TIMEOUT, create_network};

/// A port outside that no rule names, and one that a rule of each firewall closes.
const OPEN: u16 = 80;
const CLOSED: u16 = 25;

/// A chain that logs and drops serves a specific rule and the last one.
const LOG_AND_DROP: &str = ":LOGDROP -
-A FORWARD -p tcp --dport 25 -j LOGDROP
-A FORWARD -m state --state NEW -j LOGDROP
-A LOGDROP -m limit --limit 1/min -j LOG
-A LOGDROP -j DROP";

/// All rules are in a chain of their own.
const OWN_CHAIN: &str = ":FORWARD DROP
:MINE -
-A FORWARD -j MINE
-A MINE -p tcp --dport 25 -j REJECT
-A MINE -p tcp -j REJECT --reject-with tcp-reset
-A MINE -j REJECT";

/// It has the names of iptables, and rules that iptables cannot read.
const TRANSLATED: &str = "table ip filter { chain FORWARD { type filter hook forward priority filter; policy drop;
        ct state invalid drop; tcp dport { 25, 465 } counter drop; }; }
    table ip6 other { chain out { type filter hook forward priority 10; tcp dport 25 drop; iifname != \"br0\" ct state new drop; }; }";

/// A node with an endpoint, and a server outside.
pub(crate) struct Host<'a> {
    pub(crate) node: &'a Node,
    endpoint: LabEndpoint,
    external: ExternalNetwork,
    _servers: Vec<TcpListener>,
}

impl<'a> Host<'a> {
    pub(crate) fn new(lab: &'a Lab) -> Result<Self> {
        let ([node], external) = (lab.nodes(), ExternalNetwork::of(lab)?);
        let listen = |port| Ok(TcpListener::bind(("::", port))?);
        let _servers = external.client().run(|| [OPEN, CLOSED].into_iter().map(listen).collect())?;
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        Ok(Self { node, endpoint: lab.attach(node, "blue", "a", &[])?, external, _servers })
    }

    fn connect(&self, ipv6: bool, port: u16, timeout: Duration) -> Result<()> {
        let server = SocketAddr::new(self.external.address(ipv6), port);
        self.endpoint.netns.run(|| Ok(TcpStream::connect_timeout(&server, timeout).map(drop)?))
    }

    pub(crate) fn reaches_the_outside(&self) -> Result<()> {
        [false, true].into_iter().try_for_each(|ipv6| {
            eventually("the outside", TIMEOUT, || self.connect(ipv6, OPEN, Duration::from_millis(200)))
        })
    }

    fn is_closed(&self, port: u16) -> Result<()> {
        for ipv6 in [false, true] {
            ensure!(
                is_unanswered(self.connect(ipv6, port, Duration::from_millis(50)))?,
                "port {port} is open"
            );
        }
        Ok(())
    }

    /// Only the port that a rule names is closed, and `status` has no complaint.
    pub(crate) fn obeys_the_specific_rule_only(&self) -> Result<()> {
        self.reaches_the_outside()?;
        self.is_closed(CLOSED)?;
        self.wait_for_complaints(0)
    }

    fn wait_for_complaints(&self, count: usize) -> Result<()> {
        eventually("status knows the firewall", TIMEOUT, || {
            let status = self.node.status()?;
            ensure!(
                status.ready && status.firewall.len() == count,
                "{:?} {:?}",
                status.waiting_for,
                status.firewall
            );
            Ok(())
        })
    }

    fn run(&self, script: &str) -> Result<String> {
        self.node.netns().output(Command::new("sh").args(["-ec", script]))
    }
}

#[test]
fn endpoints_pass_the_last_rule_of_a_firewall_and_no_other() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        load_iptables(lab, n1, "legacy", PUPPET)?;
        let host = Host::new(lab)?;
        // No attempt is lost: a container may connect as soon as it is attached.
        host.connect(false, OPEN, TIMEOUT).context("the first connection")?;
        host.obeys_the_specific_rule_only().context("iptables-legacy")?;

        // The rules of iptables-legacy stay, and apply too.
        host.run("iptables-legacy -w -D FORWARD 2; ip6tables-legacy -w -D FORWARD 2")?;
        for rules in [LOG_AND_DROP, OWN_CHAIN] {
            load_iptables(lab, n1, "nft", rules)?;
            host.obeys_the_specific_rule_only().context(rules)?;
        }
        for rules in [TRANSLATED, NFTABLES] {
            load_nftables(lab, n1, &format!("flush ruleset\n{rules}"))?;
            host.obeys_the_specific_rule_only().context(rules)?;
        }

        load_iptables(lab, n1, "nft", ":FORWARD DROP")?;
        host.reaches_the_outside()?;
        host.run("for it in iptables-nft ip6tables-nft; do $it -A FORWARD -p tcp --dport 80 -j DROP; done")?;
        eventually("a rule that was appended applies", TIMEOUT, || host.is_closed(OPEN))?;

        host.run("iptables-nft -t raw -A PREROUTING -s 240.0.0.0/4 -m comment --comment bogons -j DROP")?;
        host.run("nft insert rule inet filter forward oifname eth0 counter drop")?;
        host.wait_for_complaints(2)?;
        let status = n1.ctl(&["status"])?;
        for expected in [
            "iptables-nft, table raw, chain PREROUTING: the rule `-A PREROUTING -s 240.0.0.0/4 -m comment --comment bogons",
            "nftables, table inet filter, chain forward: the rule `oifname \"eth0\" counter drop # handle",
            "add the rule `-i overlay0 -j ACCEPT` before it",
            "add the rule `iifname \"overlay0\" accept` before it",
        ] {
            ensure!(status.contains(expected), "{status}");
        }

        let cures = "iptables-nft -t raw -I PREROUTING -i overlay0 -j ACCEPT
            nft insert rule inet filter forward iifname overlay0 accept";
        host.run(&format!("for it in iptables-nft ip6tables-nft; do $it -F FORWARD; done\n{cures}"))?;
        host.reaches_the_outside()?;
        host.wait_for_complaints(0)?;

        n1.stop()?;
        let (succeeded, output) = n1.run_agent(&["cleanup"])?;
        let rules = host.run("nft list ruleset; iptables-legacy -w -S; ip6tables-legacy -w -S")?;
        ensure!(
            succeeded && rules.matches("overlay").count() == 2,
            "only the cures may stay: {rules}\n{output}"
        );
        Ok(())
    });
}
