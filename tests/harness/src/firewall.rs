//! Firewalls as tools write them. Each drops what the host forwards, unless a rule accepts it.

use std::fs;
use std::process::Command;

use anyhow::Result;

use crate::lab::Lab;
use crate::node::Node;

/// As Puppet's module writes it: each rule has a comment, and the last one drops everything.
pub const PUPPET: &str = r#"-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -m comment --comment "002 accept related" -j ACCEPT
-A FORWARD -p tcp --dport 25 -m comment --comment "100 no mail" -j DROP
-A FORWARD -m comment --comment "999 drop all" -j DROP"#;

/// As people write it for nftables: the policy accepts, and the last rules log and drop.
pub const NFTABLES: &str = r#"table inet filter {
    chain refuse { limit rate 5/second log prefix "dropped "; meta l4proto tcp reject with tcp reset; counter reject; }
    chain forward {
        type filter hook forward priority filter
        ct state vmap { established : accept, related : accept, invalid : drop }
        tcp dport 25 jump refuse
        counter jump refuse comment "all others"
    }
}"#;

/// The number of addresses in the block list.
const BLOCKED: u32 = 100_000;

/// Replaces the table `filter` for IPv4 and IPv6. `backend` is `nft` or `legacy`.
///
/// # Errors
/// `iptables-restore` fails.
pub fn load_iptables(lab: &Lab, node: &Node, backend: &str, rules: &str) -> Result<()> {
    let file = lab.folder().join(format!("{}.rules", node.name()));
    fs::write(&file, format!("*filter\n{rules}\nCOMMIT\n"))?;
    for program in ["iptables", "ip6tables"] {
        node.netns()
            .output(Command::new(format!("{program}-{backend}-restore")).args(["-w", "10"]).arg(&file))?;
    }
    Ok(())
}

/// Runs a script of nft.
///
/// # Errors
/// `nft` fails.
pub fn load_nftables(lab: &Lab, node: &Node, script: &str) -> Result<()> {
    let file = lab.folder().join(format!("{}.nft", node.name()));
    fs::write(&file, script)?;
    node.netns().output(Command::new("nft").arg("-f").arg(file)).map(drop)
}

/// Gives a node a firewall with a long list of addresses from 100.64.0.0/10, as CrowdSec and lists of countries do.
///
/// # Errors
/// `nft` fails.
pub fn load_block_list(lab: &Lab, node: &Node) -> Result<()> {
    // Neighbours would be merged.
    let address = |number| std::net::Ipv4Addr::from(0x6440_0000 + 2 * number).to_string();
    let addresses = (0..BLOCKED).map(address).collect::<Vec<_>>().join(",");
    let table = format!(
        "table inet lists {{
            set blocked {{ type ipv4_addr; flags interval; elements = {{ {addresses} }}; }}
            chain forward {{ type filter hook forward priority filter; policy drop; ip daddr @blocked drop; }}
        }}"
    );
    load_nftables(lab, node, &table)
}

/// Enables ufw on a node, with a copy of its settings. It rejects what is forwarded, and opens the ports that Overlay's documents name:
/// those of the agent, and the UDP port `traffic`, which is the data port or that of the tunnel. It also opens 8080 to 8082, which labs publish.
///
/// # Errors
/// `ufw` fails.
pub fn enable_ufw(lab: &Lab, node: &Node, traffic: u16) -> Result<()> {
    let rules = format!(r#"{traffic}/udp 7946 2377/tcp 8080:8082/tcp 8080:8082/udp "in on overlay0""#);
    run_ufw(lab, node, &format!("for rule in {rules}; do ufw allow $rule; done; ufw --force enable"))
        .map(drop)
}

/// Runs a script in which `ufw` has the node's copy of its settings.
///
/// # Errors
/// The script fails.
pub fn run_ufw(lab: &Lab, node: &Node, script: &str) -> Result<String> {
    // Its file for sysctl stays out: only settings of the namespace may change.
    let preparation = r#"set -e
        [ -d "$1" ] || cp -r /etc/ufw "$1"
        sed '/^IPT_\(SYSCTL\|MODULES\)=/d; s/^DEFAULT_FORWARD_POLICY=.*/DEFAULT_FORWARD_POLICY="REJECT"/' /etc/default/ufw >"$1/default"
        mount --bind "$1" /etc/ufw
        mount --bind "$1/default" /etc/default/ufw"#;
    let (script, folder) =
        (format!("{preparation}\n{script}"), lab.folder().join(format!("{}-ufw", node.name())));
    node.netns().output(Command::new("unshare").args(["--mount", "sh", "-c", &script, "sh"]).arg(folder))
}
