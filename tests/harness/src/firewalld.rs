//! Runs firewalld on a node, with a D-Bus of its own.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Result;

use crate::binaries;
use crate::netns::Netns;
use crate::node::Node;
use crate::wait::eventually;

/// The configuration of the D-Bus: everybody may do everything.
const BUS: &str = "<busconfig><type>system</type><listen>unix:path=%s</listen><auth>EXTERNAL</auth><policy context=\"default\">
    <allow user=\"*\"/><allow own=\"*\"/><allow send_destination=\"*\"/><allow receive_sender=\"*\"/>
    </policy></busconfig>";

/// The zone of the node's network cards. The ports are those that Overlay's documents name, and those that tests use.
const ZONE: &str = "<zone><port protocol=\"udp\" port=\"%d\"/><port protocol=\"udp\" port=\"7946\"/>
    <port protocol=\"tcp\" port=\"7946\"/><port protocol=\"tcp\" port=\"2377\"/>
    <port protocol=\"tcp\" port=\"8080-8082\"/><port protocol=\"udp\" port=\"8080-8082\"/></zone>";

/// The running programs.
pub struct Firewalld {
    programs: Vec<Child>,
    netns: Netns,
    /// The address of the D-Bus.
    bus: String,
}

impl Firewalld {
    /// Starts firewalld with its usual rules, and makes the node's agent find it. `backend` is `nftables` or `iptables`. It opens
    /// the UDP port `traffic`, which is the data port or that of the tunnel.
    ///
    /// # Errors
    /// A program cannot be started, or does not answer.
    pub fn start(node: &Node, folder: &Path, backend: &str, traffic: u16) -> Result<Self> {
        fs::create_dir_all(folder.join("zones"))?;
        fs::write(folder.join("zones/public.xml"), ZONE.replace("%d", &traffic.to_string()))?;
        fs::write(folder.join("firewalld.conf"), format!("FirewallBackend={backend}\n"))?;
        let (bus, config, agent) = (folder.join("bus"), folder.join("bus.conf"), folder.join("overlayd"));
        fs::write(&config, BUS.replace("%s", &bus.to_string_lossy()))?;
        let address = format!("unix:path={}", bus.display());
        let agents = binaries::overlayd()?;
        fs::write(
            &agent,
            format!("#!/bin/sh\nDBUS_SYSTEM_BUS_ADDRESS={address} exec {} \"$@\"\n", agents.display()),
        )?;
        fs::set_permissions(&agent, fs::Permissions::from_mode(0o755))?;
        node.install(agent);

        let netns = node.netns();
        let start = |program: &str, arguments: &[&str]| {
            let mut command = Command::new(program);
            command.args(arguments).env("DBUS_SYSTEM_BUS_ADDRESS", &address);
            netns.start(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))
        };
        let mut running = Self { programs: Vec::new(), netns: netns.clone(), bus: address.clone() };
        running
            .programs
            .push(start("dbus-daemon", &["--nofork", &format!("--config-file={}", config.display())])?);
        eventually("the D-Bus listens", Duration::from_secs(10), || Ok(fs::metadata(&bus)?))?;
        let system = folder.to_string_lossy();
        running.programs.push(start("firewalld", &["--nofork", "--nopid", "--system-config", &system])?);
        eventually("firewalld answers", Duration::from_secs(30), || running.run(&["--state"]))?;
        Ok(running)
    }

    /// Lets the host forward to these subnets, as the manual says for an exposed network.
    ///
    /// # Errors
    /// `firewall-cmd` fails.
    pub fn forward_to(&self, subnets: &[&str]) -> Result<()> {
        self.run(&["--permanent", "--new-policy=overlay"])?;
        let change = |option: &str| self.run(&["--permanent", "--policy=overlay", option]);
        change("--add-ingress-zone=ANY")?;
        change("--add-egress-zone=ANY")?;
        for subnet in subnets {
            let family = if subnet.contains(':') { "ipv6" } else { "ipv4" };
            change(&format!("--add-rich-rule=rule family={family} destination address={subnet} accept"))?;
        }
        self.run(&["--reload"]).map(drop)
    }

    /// Runs `firewall-cmd`.
    ///
    /// # Errors
    /// It fails.
    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        self.netns
            .output(Command::new("firewall-cmd").args(arguments).env("DBUS_SYSTEM_BUS_ADDRESS", &self.bus))
    }
}

impl Drop for Firewalld {
    fn drop(&mut self) {
        for child in &mut self.programs {
            // It may have ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
