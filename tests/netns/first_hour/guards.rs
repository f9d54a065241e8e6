//! What keeps `cluster create`, `node add` and `node upgrade` from doing harm. The acts share one set of servers.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::{Lab, Machine, Netns, Topology, eventually, release};

use super::laptop::{Laptop, SUDO};
use super::provider::{INSTALL_DOCKER, Image, Order, PASSWORD, Provider, Server, User};
use crate::runtimes::packages::package;
use crate::runtimes::quick_start::{AGREE, QuickStart};
use crate::steps::TIMEOUT;

/// Prints a server's packages, firewall and files.
const STATE: &str = r"
    dpkg-query --show; ufw status; ! systemctl --quiet is-active firewalld || firewall-cmd --list-all
    find /etc /opt /usr/bin /usr/local /var/lib/apt /var/tmp -type f -printf '%p %s %T@\n' | sort";

/// Packages ask this program before they start a service. It holds them up in the midst of dpkg's work.
const HOLD_INSTALLATION: &str = r"
    printf '#!/bin/sh\ntouch /run/held\nwhile [ -e $0 ]; do sleep 0.1; done\n' >/usr/sbin/policy-rc.d
    chmod +x /usr/sbin/policy-rc.d";

/// Takes apt's lock, as unattended upgrades do.
const HOLD_APT: &str = r#"systemd-run --unit upgrades python3 -c "import fcntl, signal
lock = open('/var/lib/dpkg/lock-frontend', 'w'); fcntl.lockf(lock, fcntl.LOCK_EX); signal.pause()""#;

/// Keeps a server's request to join from leaving it.
const HOLD_JOIN: &str =
    "nft 'add table inet lab; add chain inet lab out { type filter hook output priority 0; }
    add rule inet lab out tcp dport 2377 counter drop'";

/// The agent of this package starts well, and ends a few seconds later.
const BREAK_AGENT: &str = r"mkdir lib/systemd/system/overlayd.service.d
    printf '[Service]\nRestart=no\nRuntimeMaxSec=7\n' >lib/systemd/system/overlayd.service.d/broken.conf";

#[test]
fn the_commands_for_servers_do_no_harm() {
    Lab::run(Topology::of(5).without_capture(), |lab| {
        let provider = Provider::of(lab)?;
        let laptop = Laptop::boot(lab, &provider)?;
        laptop.hand_over(&[])?;
        let orders = [
            Order::of(Image::Ubuntu, User::Root),
            Order::of(Image::RedHat, User::SudoWithPassword),
            Order::of(Image::Ubuntu, User::Sudo),
            installed_by_boot_script()?,
        ];
        let mut servers = provider.rent(0, &orders)?;
        let said = servers[3].run("overlayctl doctor || true")?;
        ensure!(said.contains("in no cluster"), "the boot script has not installed the agent: {said}");
        laptop.note("the servers run");

        failed_checks_change_nothing(&laptop, &servers)?;
        only_a_yes_changes_servers(&laptop, &servers[..3])?;
        interrupted_runs_go_on(&laptop, &servers[..3])?;
        logs_have_no_secret(&servers[1..3])?;
        only_nodes_reach_the_agents(provider.external.client(), &servers[..3])?;
        a_dead_node_keeps_no_server_out(&laptop, &mut servers)?;
        a_broken_package_stops_at_its_first_node(&laptop, &servers)?;
        a_release_below_the_level_is_refused(&laptop, &servers)
    });
}

/// A server whose boot script installs the agent as the tutorial says. Its `multi-user.target` waits for that script.
fn installed_by_boot_script() -> Result<Order> {
    let tutorial = QuickStart::read("docs/tutorials/three-hosts.md", "## Install the agent")?;
    let script = format!("{INSTALL_DOCKER}\n{}", tutorial.blocks("sh").concat());
    Ok(Order::of(Image::Google, User::Root)
        .with_script(&script)
        .with_file(package("deb")?, "overlayd_amd64.deb"))
}

fn create(servers: &[Server<'_>]) -> String {
    format!("overlayctl cluster create {}", Vec::from_iter(servers.iter().map(Server::login)).join(" "))
}

/// Runs `work`, and returns how it has changed the servers.
fn changes<T>(servers: &[Server<'_>], work: impl FnOnce() -> Result<T>) -> Result<Vec<String>> {
    let state = || -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for server in servers {
            lines.extend(server.run(STATE)?.lines().map(|line| format!("{}: {line}", server.name())));
        }
        Ok(lines)
    };
    let before = state()?;
    work()?;
    let after = state()?;
    let gone = before.iter().filter(|line| !after.contains(line));
    Ok(gone.chain(after.iter().filter(|line| !before.contains(line))).cloned().collect())
}

fn without_changes<T>(servers: &[Server<'_>], work: impl FnOnce() -> Result<T>) -> Result<()> {
    let changes = changes(servers, work)?;
    ensure!(changes.is_empty(), "{changes:#?}");
    Ok(())
}

/// One server has a fault, and the others are fit. After the cures, the same command has a plan.
fn failed_checks_change_nothing(laptop: &Laptop, servers: &[Server<'_>]) -> Result<()> {
    let [_, n2, n3, n4] = servers else { bail!("there are four servers") };
    let create = create(servers);
    let refuses = |flags: &str, cause: &str| {
        without_changes(servers, || laptop.expect(&format!("! {create} --yes {flags}"), &[cause, "hint:"]))
    };
    refuses("--package /mnt", "is not in /mnt")?;
    let listen = "systemd-run --unit other busybox httpd -f -p 2377; until ss -ltn | grep -q :2377; do sleep 0.1; done";
    let faults = [
        (n2, listen, "in use: 2377/tcp", "systemctl stop other"),
        (n3, "hostname n1", "another node has its host name", "hostname n3"),
        (n4, "docker swarm init", "in a Docker swarm", "docker swarm leave --force"),
        (n4, "overlayctl cluster init", "in another cluster", "overlayctl cluster leave --force"),
    ];
    for (server, fault, cause, cure) in faults {
        server.run(fault)?;
        refuses("", cause)?;
        server.run(cure)?;
    }
    let plan = [
        "install the distribution's Docker",
        "in ufw",
        "in firewalld",
        "join as a manager",
        "join as a worker",
    ];
    without_changes(servers, || laptop.expect(&format!("{create} --dry-run"), &plan))
}

fn only_a_yes_changes_servers(laptop: &Laptop, servers: &[Server<'_>]) -> Result<()> {
    let without_password = create(&servers[..1]);
    let create = create(servers);
    without_changes(servers, || {
        let shown = laptop.answer(&format!("! {create}"), &[(AGREE.0, "n"), (SUDO, PASSWORD)])?;
        ensure!(shown.contains("no server was changed"), "{shown}");
        let shown = laptop.answer(&format!("! {create} --yes"), &[(SUDO, "wrong")])?;
        ensure!(shown.contains("admin cannot become root"), "{shown}");
        laptop.expect(&format!("! {without_password} </dev/null"), &["add --yes"])?;
        laptop.expect(&format!("! {create} --yes </dev/null"), &["a password needs a terminal"])
    })?;
    laptop.run("test ! -e ~/.config/overlay").map(drop)
}

fn interrupted_runs_go_on(laptop: &Laptop, servers: &[Server<'_>]) -> Result<()> {
    let [n1, n2, n3] = servers else { bail!("there are three servers") };
    let create = create(servers);
    let await_on = |server: &Machine, what: &str, line: &str| {
        eventually(what, 30 * TIMEOUT, || server.run(line)).map(drop)
    };

    n1.run(HOLD_INSTALLATION)?;
    n3.run(HOLD_APT)?;
    kill_after(laptop, &create, || {
        await_on(n3, "apt finds its lock taken", "grep -rqs 'Could not get lock' /var/tmp")?;
        n3.run("systemctl stop upgrades")?;
        await_on(n3, "the installation goes on", "type dockerd")?;
        await_on(n1, "dpkg is at work", "test -e /run/held")
    })?;
    n1.run(r#"test -n "$(dpkg --audit)"; rm /usr/sbin/policy-rc.d"#)
        .context("the installation was not interrupted")?;

    n3.run(HOLD_JOIN)?;
    kill_after(laptop, &create, || {
        await_on(n3, "n3 tries to join", "nft list table inet lab | grep 'packets [1-9]'")?;
        let machines: [&Machine; 4] = [laptop, n1, n2, n3];
        let processes =
            machines.into_iter().map(|it| it.run("ps -eww -o args")).collect::<Result<String>>()?;
        ensure!(processes.contains(&create), "the command is not among the processes:\n{processes}");
        expect_no_secret(&processes)
    })?;
    n3.run("nft delete table inet lab")?;

    laptop.expect(&create, &["No faults found (3 nodes examined)."])?;
    ensure!(laptop.nodes()? == "n1* n2* n3*", "{:?}", laptop.nodes());
    servers.iter().try_for_each(|server| server.run(r#"test -z "$(dpkg --audit)""#).map(drop))?;
    without_changes(servers, || laptop.expect(&create, &["No server needs a change.", "No faults found"]))?;
    laptop.enter(&format!("ssh {} 'docker ps && overlayctl node ls'", n2.login())).map(drop)
}

/// Types a command, and kills it when `wait` returns.
fn kill_after(laptop: &Laptop, command: &str, wait: impl FnOnce() -> Result<()>) -> Result<()> {
    std::thread::scope(|scope| {
        let run =
            scope.spawn(|| laptop.enter(&format!("! bash -c 'echo $$ >/run/command.pid; exec {command}'")));
        let waited = wait();
        let killed = laptop.run("kill -KILL $(cat /run/command.pid); rm /run/command.pid");
        run.join().unwrap().and(waited).and(killed).map(drop)
    })
}

fn expect_no_secret(text: &str) -> Result<()> {
    match text.lines().find(|line| line.contains("OVL1-") || line.contains(PASSWORD)) {
        Some(line) => bail!("this line has a secret: {line}"),
        None => Ok(()),
    }
}

/// Joining by hand shows that the log would have the token.
fn logs_have_no_secret(servers: &[Server<'_>]) -> Result<()> {
    let log = |server: &Server<'_>| server.run("journalctl --no-pager --all");
    for server in servers {
        let log = log(server)?;
        ensure!(log.contains("COMMAND="), "sudo has logged nothing on {}", server.name());
        expect_no_secret(&log)?;
    }
    let server = servers.iter().find(|server| server.user == User::Sudo).context("sudo needs a password")?;
    server.run("runuser -u admin -- sudo true $(overlayctl cluster join-token -q worker)")?;
    eventually("sudo logs the token", TIMEOUT, || expect_no_secret(&log(server)?).err().context("it has not"))
        .map(drop)
}

fn only_nodes_reach_the_agents(stranger: &Netns, servers: &[Server<'_>]) -> Result<()> {
    for (server, node) in servers.iter().zip(servers.iter().cycle().skip(1)) {
        let address = server.address().parse()?;
        let reaches =
            |from, port| is_closed(from, Protocol::Tcp, SocketAddr::new(address, port)).map(|it| !it);
        ensure!(reaches(stranger, 22)?, "SSH is closed on {}", server.name());
        for port in [2377, 7946] {
            ensure!(
                reaches(node.netns(), port)? && !reaches(stranger, port)?,
                "port {port} of {}",
                server.name()
            );
        }
    }
    Ok(())
}

fn a_dead_node_keeps_no_server_out(laptop: &Laptop, servers: &mut [Server<'_>]) -> Result<()> {
    let add = format!("overlayctl node add {}", servers[3].login());
    servers[2].cut_power()?;
    eventually("doctor misses n3", 6 * TIMEOUT, || laptop.run("! overlayctl doctor"))?;
    eventually("the managers have a leader", 6 * TIMEOUT, || {
        laptop.run("overlayctl node ls | grep -v n3 | grep Leader")
    })?;
    // The command ends with `doctor`, which misses the node.
    laptop.expect(&format!("! {add}"), &["warning: n3: ", "run this command again"])?;
    ensure!(laptop.nodes()? == "n1* n2* n3* n4", "{:?}", laptop.nodes());

    servers[2].switch_on()?;
    let changes = changes(servers, || laptop.expect(&add, &["in ufw"]))?;
    let is_rule = |line: &String| line.starts_with("n3: ") && line.contains(servers[3].address());
    ensure!(
        changes.iter().any(is_rule) && changes.iter().all(|line| line.starts_with("n3: ")),
        "{changes:#?}"
    );
    eventually("doctor is quiet", 12 * TIMEOUT, || laptop.run("overlayctl doctor")).map(drop)
}

/// The worker n4 is the first. The hint names the way back, which is a downgrade.
fn a_broken_package_stops_at_its_first_node(laptop: &Laptop, servers: &[Server<'_>]) -> Result<()> {
    let [managers @ .., n4] = servers else { bail!("there are no servers") };
    let agents = || managers.iter().map(Server::agent).collect::<Result<Vec<_>>>();
    let before = agents()?;
    let broken = laptop.repack("/root/broken", BREAK_AGENT)?;
    for place in ["n4", "a node that has the package already"] {
        laptop.expect(
            "! overlayctl node upgrade --all --package broken",
            &[&format!("has stopped at {place}")],
        )?;
        ensure!(n4.agent()?.0 == broken && agents()? == before, "{:?}", agents());
    }
    without_changes(servers, || laptop.expect("! overlayctl node upgrade n4", &["add --allow-downgrade"]))?;
    laptop.expect("overlayctl node upgrade --allow-downgrade n4", &["Upgraded without a new fault: n4."])?;
    ensure!(n4.agent()?.0 == before[0].0, "{:?}", n4.agent());
    eventually("doctor is quiet", 6 * TIMEOUT, || laptop.run("overlayctl doctor")).map(drop)
}

fn a_release_below_the_level_is_refused(laptop: &Laptop, servers: &[Server<'_>]) -> Result<()> {
    laptop.copy(&release(overlay_harness::LAST_RELEASE)?.join("overlayd.deb"), "/root/former.deb")?;
    let downgrade = "! overlayctl node upgrade --allow-downgrade --package former.deb n1";
    without_changes(servers, || laptop.expect(downgrade, &["the cluster has level 8"]))?;
    laptop.expect("overlayctl node upgrade --all", &["No server needs a change."]).map(drop)
}
