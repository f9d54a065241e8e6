//! A provider: its network with a resolver, and servers that cloud-init sets up from a local folder.

use std::net::IpAddr;
use std::process::Command;

use anyhow::Result;
use overlay_api::model::Protocol;
use overlay_harness::dns::Dnsmasq;
use overlay_harness::{Disk, ExternalNetwork, Lab, Machine, Node, System};

/// The provider's router and resolver.
const ROUTER: &str = "198.51.100.254";
/// The name of the first server.
pub(super) const FIRST_SERVER: &str = "n1.provider.test";
/// The name of the client outside.
pub(super) const OUTSIDE: &str = "outside.provider.test";

/// Runs a script as GCE does: `multi-user.target` waits for it.
const STARTUP_UNIT: &str = "[Unit]
After=cloud-config.service network-online.target
ConditionPathExists=!/usr/bin/overlayd
[Service]
Type=oneshot
ExecStart=/bin/sh -e /root/startup
";

/// The kinds of servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Image {
    /// systemd-networkd and ufw. cloud-init runs the boot script.
    Ubuntu,
    /// The same, but a unit of the provider runs the script.
    Google,
    /// NetworkManager and firewalld, and the strict check of source addresses on every device.
    RedHat,
}

impl Image {
    /// The commands that open these ports and that of SSH, and close all others.
    fn firewall(self, ports: &[(Protocol, u16)]) -> String {
        let (open, start) = match self {
            Self::RedHat => ("firewall-offline-cmd --add-port", "systemctl enable --now firewalld"),
            _ => ("ufw allow", "ufw --force enable"),
        };
        let ports = ports.iter().chain(&[(Protocol::Tcp, 22)]);
        ports.map(|(protocol, port)| format!("{open} {port}/{protocol}; ")).collect::<String>() + start
    }

    pub(super) const fn reload_firewall(self) -> &'static str {
        match self {
            Self::RedHat => "firewall-cmd --reload",
            _ => "ufw reload",
        }
    }

    /// On RHEL's kin, udev also applies the settings to each new device.
    pub(super) const fn reload_network(self) -> &'static str {
        match self {
            Self::RedHat => {
                "systemctl restart NetworkManager; nm-online --quiet --wait-for-startup; nmcli connection up netplan-eth0
                /usr/lib/systemd/systemd-sysctl --prefix /net/ipv4/conf"
            }
            _ => "netplan apply; systemctl restart systemd-networkd systemd-resolved",
        }
    }
}

/// The network around the servers.
pub(super) struct Provider {
    pub(super) external: ExternalNetwork,
    _resolver: Dnsmasq,
}

impl Provider {
    pub(super) fn of(lab: &Lab) -> Result<Self> {
        let external = ExternalNetwork::of(lab)?;
        let record = |name, address: IpAddr| format!("--host-record={name},{address}");
        let options = [
            format!("--listen-address={ROUTER}"),
            "--local=/#/".to_owned(),
            record(FIRST_SERVER, lab.all_nodes()[0].addr()),
            record(OUTSIDE, external.address(false)),
        ];
        Ok(Self { _resolver: Dnsmasq::start(external.router(), options)?, external })
    }
}

/// Starts a server whose firewall has only `ports` open, and which runs `script` in /root at its first boot.
pub(super) fn rent(
    node: &Node,
    image: Image,
    ports: &[(Protocol, u16)],
    script: &str,
    upload: impl FnOnce(&Disk) -> Result<()>,
) -> Result<Machine> {
    forget_network(node)?;
    Machine::boot_with(node, System::Rented, |disk| {
        let (seed, firewall) = ("/var/lib/cloud/seed/nocloud", image.firewall(ports));
        let renderer = if image == Image::RedHat { "NetworkManager" } else { "networkd" };
        let card = format!(
            "addresses: [{}/24], routes: [{{to: default, via: {ROUTER}}}], nameservers: {{addresses: [{ROUTER}]}}",
            node.addr()
        );
        let commands = if image == Image::Google { "" } else { "sh -e /root/startup" };
        disk.write(
            &format!("{seed}/meta-data"),
            &format!("instance-id: {0}\nlocal-hostname: {0}\n", node.name()),
        )?;
        disk.write(
            &format!("{seed}/user-data"),
            &format!("#cloud-config\nruncmd: ['set -e; {firewall}; {commands}']\n"),
        )?;
        disk.write(
            &format!("{seed}/network-config"),
            &format!("version: 2\nrenderer: {renderer}\nethernets:\n  eth0: {{{card}}}\n"),
        )?;
        disk.write("/root/startup", &format!("cd /root\n{script}"))?;
        match image {
            Image::Ubuntu => {}
            Image::Google => {
                disk.write("/usr/lib/systemd/system/startup-script.service", STARTUP_UNIT)?;
                disk.enable("startup-script.service")?;
            }
            Image::RedHat => {
                disk.write("/etc/sysctl.d/50-redhat.conf", "net.ipv4.conf.*.rp_filter = 1\n")?;
                // As on servers. Otherwise NetworkManager would try DHCP on each veth, since udev does not hide these here.
                disk.write("/etc/NetworkManager/conf.d/00-server.conf", "[main]\nno-auto-default=*\n")?;
                disk.enable("NetworkManager.service")?;
                // An empty file masks a unit.
                for unit in ["systemd-networkd", "systemd-networkd-wait-online"] {
                    disk.write(&format!("/etc/systemd/system/{unit}.service"), "")?;
                }
            }
        }
        upload(disk)
    })
}

/// Makes the node's network what it is when a kernel starts.
pub(super) fn forget_network(node: &Node) -> Result<()> {
    let netns = node.netns();
    for device in netns.interfaces()?.iter().filter(|device| !["lo", "eth0"].contains(&device.as_str())) {
        // The other end of a pair goes with the first.
        drop(netns.ip(&format!("link delete {device}")));
    }
    netns.ip_batch("address flush dev eth0\nlink set eth0 down")?;
    // These are the rules of the tunnel.
    while netns.ip("rule delete priority 2853").is_ok() {}
    netns.sysctl("net.ipv4.ip_forward", "0")?;
    netns.output(Command::new("nft").arg("flush ruleset")).map(drop)
}
