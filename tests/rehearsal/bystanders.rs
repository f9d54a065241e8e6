//! Containers beside `store` that show whether multicast and policies hold: a member of a group on each host, and a stranger that
//! a policy keeps from the database.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::{Lab, Machine, Netns, eventually, socket};

use crate::application::STORE;
use crate::progress;
use crate::stage::TIMEOUT;

const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(239, 1, 2, 3), 4000);

/// A datagram that takes longer is lost.
const PATIENCE: Duration = Duration::from_secs(5);

/// The pause between two checks, which leaves the machine's time to the other clients.
const PAUSE: Duration = Duration::from_millis(20);

/// The arguments of `overlayctl policy create`.
const POLICIES: [&str; 3] = [
    "db --for project=store,service=db --in 'project=store,service=writer port 5432' --out none",
    "web --for project=store,service=web --in 'any port 80'",
    "members --for network=group --in 'network=group port 4000/udp' --out '239.1.2.3 port 4000/udp'",
];

pub(crate) struct Bystanders {
    members: Vec<UdpSocket>,
    /// How many datagrams the members have sent. Each datagram has its number.
    sent: AtomicU64,
    stranger: Netns,
    database: SocketAddr,
}

impl Bystanders {
    /// Starts the containers, shows that the stranger reaches the database, and creates the policies.
    pub(crate) fn start(lab: &Lab, hosts: &[Machine]) -> Result<Self> {
        progress("creating a network with multicast, and policies");
        hosts[0].run("overlayctl network create group --multicast")?;
        let members = hosts.iter().map(|host| join(&start_container(lab, host, "member", "group")?));
        let bystanders = Self {
            members: members.collect::<Result<_>>()?,
            sent: AtomicU64::new(0),
            stranger: start_container(lab, &hosts[2], "stranger", &STORE.network())?,
            database: database_address(hosts)?,
        };
        eventually("the stranger reaches the database", TIMEOUT, || {
            ensure!(!is_closed(&bystanders.stranger, Protocol::Tcp, bystanders.database)?, "it is closed");
            Ok(())
        })?;
        for policy in POLICIES {
            hosts[0].run(&format!("overlayctl policy create {policy} --wait"))?;
        }
        eventually("the group reaches its members", TIMEOUT, || bystanders.exchange())?;
        Ok(bystanders)
    }

    /// Runs a step, and fails if a member misses a datagram meanwhile, or the stranger gets through.
    pub(crate) fn watch(&self, step: impl FnOnce() -> Result<()>) -> Result<()> {
        let is_over = AtomicBool::new(false);
        let repeat = |check: fn(&Self) -> Result<()>| loop {
            check(self)?;
            if is_over.load(Ordering::Relaxed) {
                return anyhow::Ok(());
            }
            thread::sleep(PAUSE);
        };
        let sent_before = self.sent.load(Ordering::Relaxed);
        thread::scope(|scope| {
            let watchers =
                [Self::exchange, Self::expect_shut_out].map(|check| scope.spawn(move || repeat(check)));
            let done = step();
            is_over.store(true, Ordering::Relaxed);
            done?;
            watchers.into_iter().try_for_each(|watcher| watcher.join().expect("a check does not panic"))
        })?;
        let sent = self.sent.load(Ordering::Relaxed) - sent_before;
        progress(&format!("  all members have got all {sent} datagrams, and the stranger has stayed out"));
        Ok(())
    }

    /// Each member sends one datagram, which all others must get.
    fn exchange(&self) -> Result<()> {
        for (from, sender) in self.members.iter().enumerate() {
            let number = self.sent.fetch_add(1, Ordering::Relaxed).to_be_bytes();
            sender.send_to(&number, GROUP)?;
            for (to, receiver) in self.members.iter().enumerate().filter(|(to, _)| *to != from) {
                let lost = || format!("a datagram from n{} has not reached n{}", from + 1, to + 1);
                let mut received = [0xff; 8];
                while received != number {
                    receiver.recv(&mut received).with_context(lost)?;
                }
            }
        }
        Ok(())
    }

    fn expect_shut_out(&self) -> Result<()> {
        ensure!(
            is_closed(&self.stranger, Protocol::Tcp, self.database)?,
            "the stranger reaches the database"
        );
        Ok(())
    }
}

fn start_container(lab: &Lab, host: &Machine, name: &str, network: &str) -> Result<Netns> {
    eventually("Docker has the network", TIMEOUT, || host.run(&format!("docker network inspect {network}")))?;
    host.run(&format!(
        "docker run --detach --init --name {name} --network {network} application sleep infinity"
    ))?;
    host.container(lab, name)
}

fn join(member: &Netns) -> Result<UdpSocket> {
    let socket = member.run(|| socket::bind_udp((Ipv4Addr::UNSPECIFIED, GROUP.port())))?;
    socket.join_multicast_v4(GROUP.ip(), &Ipv4Addr::UNSPECIFIED)?;
    socket.set_multicast_loop_v4(false)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    Ok(socket)
}

fn database_address(hosts: &[Machine]) -> Result<SocketAddr> {
    let (host, container) = STORE.database(hosts)?;
    let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    let address = host.run(&format!("docker inspect --format '{format}' {container}"))?;
    Ok(SocketAddr::new(address.trim().parse()?, 5432))
}
