//! The rules for DNS do not make the kernel track a container's connections, and its own stateful rules work all the same.

use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::dns::Dnsmasq;
use overlay_harness::traffic::tcp_transfer;
use overlay_harness::{Lab, Machine, Netns, System, Topology, eventually, fails_with};

use super::quick_start::wait_for_network;
use crate::steps::TIMEOUT;

/// A name that only the resolver of `--dns` has, so that the answer comes through Docker's resolver.
const OUTSIDE: (&str, &str) = ("wiki.corp.example", "10.9.0.1");

const FIREWALL: &str = "for rule in '-m conntrack --ctstate INVALID -j DROP' '-m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT'; do
        iptables-BACKEND -w -A INPUT $rule
        iptables-BACKEND -w -A OUTPUT $rule
    done
    iptables-BACKEND -w -A INPUT -i lo -j ACCEPT
    iptables-BACKEND -w -A OUTPUT -p udp -d 127.0.0.11 --dport 53 -j DROP
    iptables-BACKEND -w -P INPUT DROP";

/// As a transparent proxy has them. Nothing answers queries on that port.
const PROXY: &str =
    "iptables-nft -t nat -A OUTPUT -p udp -d 127.0.0.11 --dport 53 -j REDIRECT --to-ports 15001
    iptables-nft -t nat -I OUTPUT -p tcp ! -d 127.0.0.0/8 -j REDIRECT --to-ports 15001";

struct Container {
    netns: Netns,
    address: IpAddr,
}

/// A host with the network `mynet`, and the container `db` in it.
struct Host<'a> {
    lab: &'a Lab,
    machine: Machine,
    db: Container,
    _resolver: Dnsmasq,
}

#[test]
fn a_container_is_not_tracked_until_it_gets_stateful_rules() {
    Lab::run(Topology::of(1), |lab| {
        let host = Host::new(lab)?;
        // A container with NET_ADMIN keeps the NAT rules. The others must behave as it does.
        for (name, flags, backend) in
            [("admin", "--cap-add NET_ADMIN", "nft"), ("modern", "", "nft"), ("legacy", "", "legacy")]
        {
            let container = host.start(name, flags)?;
            host.finds_names(&container).context(name)?;
            tcp_transfer(&host.db.netns, &container.netns, container.address, 1000)?;
            ensure!(container.is_tracked()? == (name == "admin"), "{name}");
            host.obeys_a_firewall(&container, backend).context(name)?;
            host.obeys_nat(&container).context(name)?;
        }
        Ok(())
    });
}

#[test]
fn a_container_without_tracking_finds_names_after_restarts_and_a_detach() {
    Lab::run(Topology::of(1), |lab| {
        let host = Host::new(lab)?;
        let n1 = &host.machine;
        n1.run(r#"mkdir -p /etc/docker; echo '{"live-restore": true}' >/etc/docker/daemon.json; systemctl reload docker"#)?;
        host.start("web", "")?;
        n1.run("docker restart --timeout 0 web; docker rename web restarted; systemctl restart overlayd")?;
        let web = Container::find(lab, n1, "restarted")?;
        eventually("names after the restarts", TIMEOUT, || host.finds_names(&web))?;
        ensure!(!web.is_tracked()?);

        n1.run("docker network create side; docker network connect side restarted")?;
        n1.run("docker network disconnect mynet restarted")?;
        eventually("Docker's resolver answers alone", TIMEOUT, || {
            ensure!(!web.run("nft list tables")?.contains("overlay_dns"));
            web.finds(OUTSIDE, &[])
        })?;

        // While dockerd is away, the gateway asks the host's resolver at once.
        n1.run(&format!("echo nameserver {} >/etc/resolv.conf", n1.address()))?;
        let app = host.start("app", "")?;
        n1.run("systemctl stop docker.socket docker")?;
        eventually("names without dockerd", TIMEOUT, || host.db.finds(OUTSIDE, &[]))?;
        n1.run("systemctl start docker")?;
        eventually("names with Docker's new rules", TIMEOUT, || host.finds_names(&app))
    });
}

impl<'a> Host<'a> {
    fn new(lab: &'a Lab) -> Result<Self> {
        let [machine] = Machine::cluster(lab, System::Sid)?;
        let options =
            format!("--listen-address={} --host-record={},{}", machine.address(), OUTSIDE.0, OUTSIDE.1);
        let _resolver = Dnsmasq::start(machine.netns(), options.split(' '))?;
        machine.run("overlayctl network create mynet")?;
        wait_for_network(std::slice::from_ref(&machine), "mynet")?;
        machine.run("docker run --detach --name db --network mynet busybox sleep infinity")?;
        Ok(Self { lab, db: Container::find(lab, &machine, "db")?, machine, _resolver })
    }

    fn start(&self, name: &str, flags: &str) -> Result<Container> {
        let resolver = self.machine.address();
        self.machine.run(&format!(
            "docker run --detach --name {name} --network mynet --dns {resolver} {flags} busybox sleep infinity"
        ))?;
        Container::find(self.lab, &self.machine, name)
    }

    fn finds_names(&self, container: &Container) -> Result<()> {
        let (db, own) = (self.db.address.to_string(), container.address.to_string());
        for flags in [&[][..], &["-b", "127.0.0.2"], &["-b", &own]] {
            container.finds(("db", &db), flags)?;
        }
        container.finds(OUTSIDE, &[])
    }

    fn obeys_a_firewall(&self, container: &Container, backend: &str) -> Result<()> {
        container.run(&FIREWALL.replace("BACKEND", backend))?;
        self.finds_names(container).context("behind a firewall")?;
        tcp_transfer(&container.netns, &self.db.netns, self.db.address, 1000)?;
        let server = container.netns.run(|| Ok(TcpListener::bind((container.address, 0))?))?;
        let target = server.local_addr()?;
        let connect = || TcpStream::connect_timeout(&target, Duration::from_millis(200));
        self.db.netns.run(|| fails_with(ErrorKind::TimedOut, connect())).context("through the firewall")
    }

    fn obeys_nat(&self, container: &Container) -> Result<()> {
        let _proxy = container.netns.run(|| Ok(TcpListener::bind("127.0.0.1:15001")?))?;
        container.run(PROXY)?;
        let closed = (self.db.address, 9).into();
        container.netns.run(|| TcpStream::connect_timeout(&closed, TIMEOUT).context("not redirected"))?;
        self.finds_names(container).context("beside a proxy")
    }
}

impl Container {
    fn find(lab: &Lab, machine: &Machine, name: &str) -> Result<Self> {
        let address = machine.run(&format!(
            "docker inspect --format '{{{{.NetworkSettings.Networks.mynet.IPAddress}}}}' {name}"
        ))?;
        Ok(Self { netns: machine.container(lab, name)?, address: address.trim().parse()? })
    }

    fn run(&self, script: &str) -> Result<String> {
        self.netns.output(Command::new("sh").args(["-ec", script]))
    }

    fn finds(&self, (name, expected): (&str, &str), flags: &[&str]) -> Result<()> {
        for over in ["+notcp", "+tcp"] {
            let mut dig = Command::new("dig");
            dig.args(["@127.0.0.11", "+short", "+tries=1", "+timeout=5", over, name]).args(flags);
            let found = self.netns.output(&mut dig)?;
            ensure!(found.trim() == expected, "{name} leads to {found:?} with {over} {flags:?}");
        }
        Ok(())
    }

    fn is_tracked(&self) -> Result<bool> {
        Ok(self.run("cat /proc/sys/net/netfilter/nf_conntrack_count")?.trim() != "0")
    }
}
