//! A WireGuard VPN between all nodes, as users set it up themselves. It is the kernel's if that has one, and else `wireguard-go`.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Result;

use crate::external::ExternalNetwork;
use crate::lab::Lab;
use crate::node::Node;
use crate::wait::eventually;
use crate::{command, underlay};

/// WireGuard's UDP port. As with `wg-quick`, it is also the mark of its packets and the number of its routing table.
const PORT: u16 = 51820;

/// Runs a program with the folder `$0` in the place of the one where `wireguard-go` has its sockets. So the nodes' devices can
/// have the same name.
const WITH_OWN_SOCKETS: &str = r#"mkdir -p /run/wireguard && mount --bind "$0" /run/wireguard && exec "$@""#;

/// The rule by which Tailscale drops packets with its addresses from other devices.
const TAILSCALE_RULES: &str = "table inet tailscale {
    chain input {
        type filter hook input priority 0
        iifname != { lo, tailscale0 } ip saddr 198.51.100.0/24 drop
    }
}";

/// How the hosts use the VPN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VpnSetup {
    /// The nodes' addresses are on `wg0`, with their subnet. The public card is eth1.
    Subnet,
    /// The nodes' addresses are on `tailscale0`, with Tailscale's MTU, routing table and firewall rule. The public card is eth1.
    Tailscale,
    /// The nodes' addresses are on their cards. Rules lead all packets between them into `wg0`, except WireGuard's own.
    Routed,
}

impl VpnSetup {
    /// The name of the VPN's device.
    pub const fn device(self) -> &'static str {
        if matches!(self, Self::Tailscale) { "tailscale0" } else { "wg0" }
    }

    /// Its MTU in bytes.
    pub const fn mtu(self) -> u16 {
        if matches!(self, Self::Subnet) { 1420 } else { 1280 }
    }
}

/// The VPN.
pub struct WireGuard {
    setup: VpnSetup,
    /// The processes of `wireguard-go`, by the number of their node.
    running: BTreeMap<u8, Child>,
}

impl WireGuard {
    /// Starts the VPN on all nodes.
    ///
    /// # Errors
    /// A command fails.
    pub fn connect(lab: &Lab, external: &ExternalNetwork, setup: VpnSetup) -> Result<Self> {
        if setup != VpnSetup::Routed {
            external.move_to_second_cards(lab)?;
        }
        for node in lab.all_nodes() {
            let netns = node.netns();
            fs::create_dir_all(folder(node))?;
            fs::write(folder(node).join("key"), command::output(Command::new("wg").arg("genkey"))?)?;
            if setup == VpnSetup::Routed {
                // A peer's address now arrives on two devices.
                netns.sysctl("net.ipv4.conf.all.rp_filter", "2")?;
            } else {
                netns.ip(&format!("link delete {}", underlay::DEVICE))?;
            }
            if setup == VpnSetup::Tailscale {
                netns.output(Command::new("nft").arg(TAILSCALE_RULES))?;
            }
            for family in ["-4", "-6"].iter().filter(|_| setup != VpnSetup::Subnet) {
                netns.ip(&format!("{family} rule add priority 5270 not fwmark {PORT} table {PORT}"))?;
            }
        }
        let mut vpn = Self { setup, running: BTreeMap::new() };
        lab.all_nodes().iter().try_for_each(|node| vpn.start(lab, node))?;
        Ok(vpn)
    }

    /// Creates the device of a node, with its peers, addresses and routes.
    ///
    /// # Errors
    /// A command fails.
    pub fn start(&mut self, lab: &Lab, node: &Node) -> Result<()> {
        let (netns, device) = (node.netns(), self.setup.device());
        if netns.ip(&format!("link add {device} type wireguard")).is_err() {
            let mut program = with_own_sockets(node, &format!("wireguard-go --foreground {device}"));
            let child =
                netns.start(program.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))?;
            self.running.insert(node.number(), child);
        }
        let key = folder(node).join("key");
        let mut set =
            format!("wg set {device} listen-port {PORT} fwmark {PORT} private-key {}", key.display());
        for peer in peers(lab, node) {
            let private = fs::File::open(folder(peer).join("key"))?;
            let public = Command::new("wg").arg("pubkey").stdin(private).output()?.stdout;
            let card = match self.setup {
                VpnSetup::Routed => peer.address(false),
                VpnSetup::Subnet | VpnSetup::Tailscale => underlay::second_address(peer.number(), false),
            };
            set += &format!(
                " peer {} endpoint {} allowed-ips {},{}",
                String::from_utf8(public)?.trim(),
                SocketAddr::new(card, PORT),
                peer.address(false),
                peer.address(true),
            );
        }
        eventually("WireGuard takes its settings", Duration::from_secs(10), || {
            netns.output(&mut with_own_sockets(node, &set))
        })?;
        netns.ip(&format!("link set {device} mtu {} up", self.setup.mtu()))?;
        for ipv6 in [false, true] {
            match self.setup {
                VpnSetup::Subnet => underlay::add_address(netns, device, node.address(ipv6))?,
                VpnSetup::Tailscale => underlay::add_single_address(netns, device, node.address(ipv6))?,
                VpnSetup::Routed => {}
            }
            for peer in peers(lab, node).filter(|_| self.setup != VpnSetup::Subnet) {
                netns.ip(&format!("route add {} dev {device} table {PORT}", peer.address(ipv6)))?;
            }
        }
        Ok(())
    }

    /// Deletes the device of a node.
    ///
    /// # Errors
    /// There is none.
    pub fn stop(&mut self, node: &Node) -> Result<()> {
        node.netns().ip(&format!("link delete {}", self.setup.device()))?;
        self.running.remove(&node.number()).into_iter().for_each(end);
        Ok(())
    }
}

impl Drop for WireGuard {
    fn drop(&mut self) {
        std::mem::take(&mut self.running).into_values().for_each(end);
    }
}

fn end(mut child: Child) {
    // It may have ended with its device.
    let _ = child.kill();
    let _ = child.wait();
}

fn peers<'a>(lab: &'a Lab, node: &'a Node) -> impl Iterator<Item = &'a Node> {
    lab.all_nodes().iter().filter(|peer| peer.number() != node.number())
}

/// The folder of a node's key and socket.
fn folder(node: &Node) -> PathBuf {
    node.folder().join("wireguard")
}

fn with_own_sockets(node: &Node, command_line: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", WITH_OWN_SOCKETS]).arg(folder(node)).args(command_line.split(' '));
    command
}
