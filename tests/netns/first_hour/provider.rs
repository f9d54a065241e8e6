//! A provider: its network with a resolver and a mirror of Docker's images, and empty servers that cloud-init sets up from a
//! local folder. Their mirror of packages is a local folder too, which `tests/harness/src/machine/mirror.sh` describes.

use std::net::IpAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};
use overlay_harness::dns::Dnsmasq;
use overlay_harness::{Disk, ExternalNetwork, Lab, Machine, Node, System, binaries, command, eventually};
use serde_json::json;

use crate::runtimes::https::Site;
use crate::steps::TIMEOUT;

/// The provider's router and resolver.
const ROUTER: &str = "198.51.100.254";
/// The mirror of Docker's images.
pub(super) const REGISTRY: &str = "198.51.100.254:5000";
/// The name of the first server.
pub(super) const FIRST_SERVER: &str = "n1.provider.test";
/// The name of the client outside.
pub(super) const OUTSIDE: &str = "outside.provider.test";
/// The password of [`User::SudoWithPassword`].
pub(super) const PASSWORD: &str = "correct horse";

/// The start of a boot script that wants Docker.
pub(super) const INSTALL_DOCKER: &str = "apt-get update; apt-get --yes install docker.io docker-cli";

/// Runs a script as GCE does: `multi-user.target` waits for it.
const STARTUP_UNIT: &str = "[Unit]
After=cloud-config.service network-online.target
ConditionPathExists=!/usr/bin/overlayd
[Service]
Type=oneshot
ExecStart=/bin/sh -e /root/startup
";

/// The settings of servers. udev does not run here, so the second part stands for its `85-nm-unmanaged.rules`. Without that,
/// NetworkManager takes each new veth, and may delete its address.
const NETWORK_MANAGER: &str = "[main]
no-auto-default=*
[device-veth]
match-device=driver:veth,type:veth,except:interface-name:eth*
managed=0
";

/// The kinds of servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Image {
    /// systemd-networkd and ufw. cloud-init runs the boot script.
    Ubuntu,
    /// The same, but ufw is off, and a unit of the provider runs the script.
    Google,
    /// NetworkManager and firewalld, and the strict check of source addresses on every device.
    RedHat,
}

impl Image {
    /// The commands that close all ports but those of SSH and of the sites, and run the boot script.
    const fn first_boot(self) -> &'static str {
        match self {
            Self::Ubuntu => {
                "ufw allow 22,80,8000,8081/tcp; ufw allow 443; ufw --force enable; sh -e /root/startup"
            }
            Self::Google => "true",
            Self::RedHat => {
                "for port in 80/tcp 443/tcp 8000/tcp 8081/tcp 443/udp; do firewall-offline-cmd --add-port $port; done; \
                 systemctl enable --now firewalld; sh -e /root/startup"
            }
        }
    }

    fn install(self, disk: &Disk) -> Result<()> {
        match self {
            Self::Ubuntu => Ok(()),
            Self::Google => {
                disk.write("/usr/lib/systemd/system/startup-script.service", STARTUP_UNIT)?;
                disk.enable("startup-script.service")
            }
            Self::RedHat => {
                disk.write("/etc/sysctl.d/50-redhat.conf", "net.ipv4.conf.*.rp_filter = 1\n")?;
                disk.write("/etc/NetworkManager/conf.d/00-server.conf", NETWORK_MANAGER)?;
                // An empty file masks a unit.
                for unit in ["systemd-networkd", "systemd-networkd-wait-online"] {
                    disk.write(&format!("/etc/systemd/system/{unit}.service"), "")?;
                }
                disk.enable("NetworkManager.service")
            }
        }
    }
}

/// Who may log in on a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum User {
    Root,
    Sudo,
    SudoWithPassword,
}

impl User {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Root => "root",
            Self::Sudo | Self::SudoWithPassword => "admin",
        }
    }

    /// The entry in cloud-init's list of users.
    fn entry(self, key: &str) -> serde_json::Value {
        let mut entry = json!({"name": self.name(), "shell": "/bin/bash", "ssh_authorized_keys": [key]});
        match self {
            Self::Root => {}
            Self::Sudo => entry["sudo"] = "ALL=(ALL) NOPASSWD:ALL".into(),
            Self::SudoWithPassword => {
                entry["sudo"] = "ALL=(ALL) ALL".into();
                entry["plain_text_passwd"] = PASSWORD.into();
                entry["lock_passwd"] = false.into();
            }
        }
        entry
    }
}

/// What a customer asks for.
pub(super) struct Order {
    image: Image,
    user: User,
    script: String,
    uploads: Vec<(PathBuf, String)>,
}

impl Order {
    pub(super) const fn of(image: Image, user: User) -> Self {
        Self { image, user, script: String::new(), uploads: Vec::new() }
    }

    /// The server runs these commands in /root at its first boot.
    pub(super) fn with_script(self, script: &str) -> Self {
        Self { script: script.to_owned(), ..self }
    }

    /// The server has this file in /root.
    pub(super) fn with_file(mut self, file: PathBuf, name: &str) -> Self {
        self.uploads.push((file, format!("/root/{name}")));
        self
    }
}

/// A rented machine.
pub(super) struct Server<'a> {
    pub(super) machine: Machine,
    pub(super) image: Image,
    pub(super) user: User,
    lab: &'a Lab,
    node: &'a Node,
}

impl Deref for Server<'_> {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

impl Server<'_> {
    pub(super) fn login(&self) -> String {
        format!("{}@{}", self.user.name(), self.address())
    }

    pub(super) fn cut_power(&mut self) -> Result<()> {
        self.lab.disconnect(self.node)?;
        self.machine.switch_off();
        Ok(())
    }

    pub(super) fn switch_on(&mut self) -> Result<()> {
        forget_network(self.node)?;
        self.lab.reconnect(self.node)?;
        self.machine.switch_on()
    }

    /// The version of the agent's Debian package, and the id of the agent's process.
    pub(super) fn agent(&self) -> Result<(String, String)> {
        let version = self.run("dpkg-query --show --showformat '${Version}' overlayd")?;
        Ok((version, self.run("systemctl show --value --property MainPID overlayd")?))
    }
}

/// A program in the provider's network. It ends when it is dropped.
pub(super) struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// The network around the servers.
pub(super) struct Provider<'a> {
    pub(super) external: ExternalNetwork,
    /// The customer's private key for SSH.
    pub(super) key: PathBuf,
    lab: &'a Lab,
    _resolver: Dnsmasq,
}

impl<'a> Provider<'a> {
    pub(super) fn of(lab: &'a Lab) -> Result<Self> {
        let external = ExternalNetwork::of(lab)?;
        let record = |name, address: IpAddr| format!("--host-record={name},{address}");
        let options = [
            format!("--listen-address={ROUTER}"),
            "--local=/#/".to_owned(),
            record(FIRST_SERVER, lab.all_nodes()[0].addr()),
            record(OUTSIDE, external.address(false)),
            record("download.docker.com", ROUTER.parse()?),
            Site::record(),
        ];
        let key = lab.folder().join("id_ed25519");
        command::output(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key))?;
        Ok(Self { _resolver: Dnsmasq::start(external.router(), options)?, external, key, lab })
    }

    /// Starts a program on the router, and waits until it listens on a TCP port.
    pub(super) fn serve(&self, command: &mut Command, port: u16) -> Result<Daemon> {
        let router = self.external.router();
        let daemon = Daemon(router.start(command.stdout(Stdio::null()).stderr(Stdio::null()))?);
        eventually(&format!("port {port} is open"), 3 * TIMEOUT, || {
            router.run(|| Ok(std::net::TcpStream::connect((ROUTER, port))?))
        })?;
        Ok(daemon)
    }

    /// Starts the empty [`REGISTRY`].
    pub(super) fn start_registry(&self) -> Result<Daemon> {
        let folder = self.lab.folder();
        let storage = json!({"filesystem": {"rootdirectory": folder.join("registry")}});
        let settings = json!({"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}});
        std::fs::write(folder.join("registry.yml"), settings.to_string())?;
        let mut registry =
            Command::new(binaries::target()?.join("machines/registry/usr/bin/docker-registry"));
        self.serve(registry.arg("serve").arg(folder.join("registry.yml")), 5000)
    }

    /// Starts a server for each order at once, on the lab's nodes from the index `first` on.
    pub(super) fn rent(&self, first: usize, orders: &[Order]) -> Result<Vec<Server<'a>>> {
        std::thread::scope(|scope| {
            let nodes = self.lab.all_nodes()[first..].iter();
            let boots = nodes.zip(orders).map(|(node, order)| scope.spawn(move || self.boot(node, order)));
            Vec::from_iter(boots).into_iter().map(|boot| boot.join().unwrap()).collect()
        })
    }

    fn boot(&self, node: &'a Node, order: &Order) -> Result<Server<'a>> {
        let Order { image, user, script, uploads } = order;
        let key = std::fs::read_to_string(self.key.with_extension("pub"))?;
        let meta_data = json!({"instance-id": node.name(), "local-hostname": node.name()});
        let user_data =
            json!({"users": [user.entry(key.trim())], "runcmd": [format!("set -e; {}", image.first_boot())]});
        let card = json!({
            "addresses": [format!("{}/24", node.addr())],
            "routes": [{"to": "default", "via": ROUTER}],
            "nameservers": {"addresses": [ROUTER]},
        });
        let renderer = if *image == Image::RedHat { "NetworkManager" } else { "networkd" };
        let network = json!({"version": 2, "renderer": renderer, "ethernets": {"eth0": card}});

        forget_network(node)?;
        let machine = Machine::boot_with(node, System::Rented, |disk| {
            let seed = "/var/lib/cloud/seed/nocloud";
            disk.write(&format!("{seed}/meta-data"), &meta_data.to_string())?;
            disk.write(&format!("{seed}/user-data"), &format!("#cloud-config\n{user_data}\n"))?;
            disk.write(&format!("{seed}/network-config"), &network.to_string())?;
            disk.write(
                "/root/startup",
                &format!("cd /root; export DEBIAN_FRONTEND=noninteractive\n{script}"),
            )?;
            let docker = json!({"registry-mirrors": [format!("http://{REGISTRY}")]});
            disk.write("/etc/docker/daemon.json", &docker.to_string())?;
            // The machines share a kernel that may have no WireGuard.
            disk.copy(Path::new("/usr/bin/wireguard-go"), "/usr/bin/wireguard-go")?;
            image.install(disk)?;
            uploads.iter().try_for_each(|(from, to)| disk.copy(from, to))
        });
        let machine = machine.with_context(|| format!("cannot rent {}", node.name()))?;
        Ok(Server { machine, image: *image, user: *user, lab: self.lab, node })
    }
}

/// Makes the node's network what it is when a kernel starts.
fn forget_network(node: &Node) -> Result<()> {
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
