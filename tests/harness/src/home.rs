//! Home networks: nodes with private addresses behind a router that has one public address, or with IPv6 addresses of their own.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Command;

use anyhow::Result;
use overlay_api::model::Protocol;

use crate::external::ExternalNetwork;
use crate::lab::Lab;
use crate::netns::Netns;
use crate::node::Node;
use crate::underlay;

/// The router's ports are the inner ones, or random ones if `MAPPING` is `random`. It answers nobody outside.
const RULES: &str = "table ip home {
    chain out {
        type nat hook postrouting priority srcnat
        oifname eth0 masquerade MAPPING
    }
    chain in {
        type filter hook input priority 0
        iifname eth0 drop
    }
    chain through {
        type filter hook forward priority 0
        iifname eth0 ct state new ct status & dnat == 0 drop
    }
}";

/// A home router. All homes use 192.168.1.0/24.
pub struct Home {
    router: Netns,
    address: IpAddr,
}

impl Home {
    /// Makes a router that has the address of the node `number` on the lab's switch. With `has_random_ports`, it gives each
    /// destination another port.
    ///
    /// # Errors
    /// A command fails.
    pub fn new(lab: &Lab, number: u8, has_random_ports: bool) -> Result<Self> {
        let name = format!("home{number}");
        let router = lab.namespace(&name)?;
        underlay::connect_to_bridge(lab.switch()?, &router, &name, lab.mtu())?;
        underlay::bring_up(&router, &[underlay::address(number, false)])?;
        underlay::create_bridge(&router, underlay::BRIDGE, lab.mtu())?;
        underlay::add_address(&router, underlay::BRIDGE, private(1))?;
        router.sysctl("net.ipv4.ip_forward", "1")?;
        router.output(
            Command::new("nft").arg(RULES.replace("MAPPING", if has_random_ports { "random" } else { "" })),
        )?;
        let home = Self { router, address: underlay::address(number, false) };
        home.add_default_route()?;
        Ok(home)
    }

    /// Moves a host from the lab's switch into this home, where it has the address 192.168.1.`number`. `port` is the name of
    /// its port at the switch.
    ///
    /// # Errors
    /// A command fails.
    pub fn take_in(&self, lab: &Lab, port: &str, host: &Netns, number: u8) -> Result<()> {
        lab.switch()?.ip(&format!("link set {port} netns {}", self.router))?;
        self.router.ip(&format!("link set {port} master {} up", underlay::BRIDGE))?;
        host.ip(&format!("address flush dev {} scope global", underlay::DEVICE))?;
        // The home has no router for IPv6.
        host.ip("-6 route flush exact ::/0")?;
        underlay::add_address(host, underlay::DEVICE, private(number))?;
        host.ip(&format!("route replace default via {}", private(1))).map(drop)
    }

    /// Forwards these ports of the router's address to the host 192.168.1.`number`, also for that host's neighbours.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn forward(&self, ports: &[(Protocol, u16)], number: u8) -> Result<()> {
        let rule = |(protocol, port): &(Protocol, u16)| {
            format!("ip daddr {} {protocol} dport {port} dnat to {}\n", self.address, private(number))
        };
        let rules = format!(
            "table ip forwarded {{
                chain in {{ type nat hook prerouting priority dstnat; {}}}
                chain back {{ type nat hook postrouting priority srcnat; ip saddr {}/24 ct status dnat masquerade; }}
            }}",
            ports.iter().map(rule).collect::<String>(),
            private(0)
        );
        self.router.output(Command::new("nft").arg(rules)).map(drop)
    }

    /// The address that the router has at first.
    pub const fn address(&self) -> IpAddr {
        self.address
    }

    /// Gives the router the address of the node `number`, and returns it. The router forgets all connections.
    ///
    /// # Errors
    /// A command fails.
    pub fn change_address(&self, number: u8) -> Result<IpAddr> {
        let address = underlay::address(number, false);
        self.router.ip(&format!("address flush dev {} scope global", underlay::DEVICE))?;
        underlay::add_address(&self.router, underlay::DEVICE, address)?;
        self.add_default_route()?;
        Ok(address)
    }

    /// The router.
    pub const fn router(&self) -> &Netns {
        &self.router
    }

    fn add_default_route(&self) -> Result<()> {
        self.router.ip(&format!("route replace default via {}", underlay::router_address(false))).map(drop)
    }
}

/// Moves a node behind a router that translates nothing, into an IPv6 subnet of its own. Returns the router, whose device `eth0`
/// faces the outside. It lets everything pass.
///
/// # Errors
/// A command fails.
pub fn move_behind_ipv6_router(lab: &Lab, external: &ExternalNetwork, node: &Node) -> Result<Netns> {
    let (number, port, host) = (100 + node.number(), node.name(), node.netns());
    let inside = |last| IpAddr::from(Ipv6Addr::new(0x2001, 0xdb8, number.into(), 0, 0, 0, 0, last));
    let (name, outside) = (format!("home{number}"), underlay::address(number, true));
    let router = lab.namespace(&name)?;
    underlay::connect_to_bridge(lab.switch()?, &router, &name, lab.mtu())?;
    underlay::bring_up(&router, &[outside])?;
    router.sysctl("net.ipv6.conf.all.forwarding", "1")?;
    router.ip(&format!("route add default via {}", underlay::router_address(true)))?;
    external.router().ip(&format!("route add {}/64 via {outside}", inside(0)))?;
    lab.switch()?.ip(&format!("link set {port} netns {router}"))?;
    underlay::set_up(&router, port, &[inside(1)])?;
    host.ip(&format!("address flush dev {} scope global", underlay::DEVICE))?;
    underlay::add_address(host, underlay::DEVICE, inside(10))?;
    host.ip(&format!("route replace default via {}", inside(1)))?;
    Ok(router)
}

fn private(number: u8) -> IpAddr {
    Ipv4Addr::new(192, 168, 1, number).into()
}
