//! Lists of banned prefixes.

use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_core::bans as lists;
use overlay_harness::client::is_closed;
use overlay_harness::{Lab, Netns, Node, Topology, eventually, fails_with, socket};
use overlayd_cluster::store::ban_lists;

use super::{API, Site, WEB, bans, reboot};
use crate::steps::{TIMEOUT, expect_error};

/// Writes a list with these lines, and with so many other addresses from the `first` on.
fn write_list(lab: &Lab, lines: &[&str], first: u32, count: u32) -> Result<String> {
    let mut text = format!("# A list\r\naddress,reason\r\n{}\r\n", lines.join(" ; by hand\r\n"));
    (first..first + count)
        .try_for_each(|n| write!(text, "{},scan\r\n", Ipv4Addr::from_bits(0x2d00_0000 + 3 * n)))?;
    let file = lab.folder().join(format!("list-{first}-{}.csv", lines.len()));
    fs::write(&file, text)?;
    Ok(file.display().to_string())
}

fn list_files(node: &Node) -> Result<Vec<PathBuf>> {
    let all = fs::read_dir(node.state_dir())?.flatten().map(|entry| entry.path());
    Ok(all.filter(|path| path.to_string_lossy().contains("ban-list-")).collect())
}

#[test]
fn a_list_is_replaced_without_a_gap_and_stays_out_of_the_log() {
    replaces_without_a_gap(20_000);
}

#[cfg(feature = "long")]
#[test]
fn a_long_list_is_replaced_without_a_gap() {
    replaces_without_a_gap(200_000);
}

fn replaces_without_a_gap(count: u32) {
    Lab::run(Topology::of(2), |lab| {
        let (site, nodes @ [n1, n2]) = (Site::start(lab)?, lab.nodes());
        let [v4, v6] = site.client();
        let first = write_list(lab, &[&v4, &v6, "198.51.100.0/24"], 0, count)?;
        let warning = n1.ctl_stderr(&["ban", "import", "scanners", &first, "--service=web"])?;
        ensure!(
            warning.contains("198.51.100.0/24 (the node n") && !warning.contains("not confirmed"),
            "{warning}"
        );
        site.expect(&nodes, &[WEB], false).and(site.expect(&nodes, &[API], true))?;

        // No entry stays: the client is in other prefixes.
        let [wide4, wide6] = site.subnets()?;
        let second = write_list(lab, &[&wide4, &wide6], count, count)?;
        let log_size = || anyhow::Ok(fs::metadata(n1.state_dir().join("raft.redb"))?.len());
        let (size, client) = (log_size()?, site.external.client().run(|| socket::bind_udp(([0; 4], 0)))?);
        std::thread::scope(|scope| {
            let import = scope.spawn(|| n1.ctl(&["ban", "import", "scanners", &second, "--service=web"]));
            while !import.is_finished() {
                nodes.iter().try_for_each(|node| {
                    client.send_to(b"now?", SocketAddr::new(node.addr(), WEB)).map(drop)
                })?;
                std::thread::sleep(Duration::from_millis(1));
            }
            import.join().unwrap()
        })?;
        site.expect(&nodes, &[WEB], false)?;
        client.set_nonblocking(true)?;
        fails_with(ErrorKind::WouldBlock, client.recv(&mut [0; 100]))?;
        ensure!(log_size()? < size + u64::from(count) * 5, "the log has the prefixes");

        fs::write(&first, "<html>\n<h1>Too many requests</h1>\n")?;
        expect_error(n1, &["ban", "import", "scanners", &first], &["line 2 has no address"])?;
        for (answer, cause) in
            [(" has exceeded its daily limit", "words beside"), ("\n", "the cluster's own")]
        {
            fs::write(&first, format!("{}{answer}", n1.addr()))?;
            expect_error(n1, &["ban", "import", "scanners", &first], &[cause])?;
        }
        expect_error(n2, &["ban", "import", "scanners", &second], &["a worker cannot"])?;
        expect_error(n1, &["ban", "rm", &v4], &["the list scanners by root@n1 covers it"])?;
        n1.ctl(&["ban", "rm", "scanners"])?;
        site.wait_for(&nodes, &[WEB], true)
    });
}

#[test]
fn the_managers_bans_outlast_a_reboot_and_the_loss_of_all_lists_but_the_backup() {
    Lab::run(Topology::of(3), |lab| {
        let (site, nodes @ [n1, n2, n3]) = (Site::start(lab)?, lab.nodes());
        let [v4, v6] = site.client();
        n1.ctl(&["ban", "import", "drop", &write_list(lab, &[&v4], 0, 10)?])?;
        n1.ctl(&["ban", "add", &v6])?;
        site.wait_for(&nodes, &[WEB, API], false)?;
        let backup = lab.folder().join("backup.json").display().to_string();
        n1.ctl(&["cluster", "backup", &backup])?;
        let reboot_and_ask = || {
            reboot(lab, n3)?;
            eventually("n3 drops the client", 3 * TIMEOUT, || {
                let count = || anyhow::Ok(n3.status()?.drops.get("banned").map_or(0, |count| count.packets));
                let before = count()?;
                site.expect_at(&[n3.addr()], &[WEB], false)?;
                ensure!(count()? > before);
                Ok(())
            })
        };
        n1.kill()?;
        reboot_and_ask()?;

        n2.kill().and(n3.kill())?;
        for node in nodes {
            list_files(node)?.iter().try_for_each(fs::remove_file)?;
        }
        fs::remove_file(n1.state_dir().join("raft.redb"))?;
        nodes.iter().try_for_each(|node| node.start())?;
        eventually("the backup is restored", 3 * TIMEOUT, || {
            // The kernels keep what the agents have lost.
            site.expect(&[n1, n2], &[WEB, API], false).unwrap();
            n1.ctl(&["cluster", "restore", &backup])
        })?;
        eventually("n3 has the list again", 3 * TIMEOUT, || {
            ensure!(list_files(n3)?.len() == 1);
            Ok(())
        })?;
        reboot_and_ask()?;
        ensure!(bans(n1)?.len() == 2);
        n3.ctl(&["cluster", "leave", "--force"])?;
        ensure!(list_files(n3)?.is_empty());
        let token = n1.ctl(&["cluster", "join-token", "-q", "worker"])?;
        n3.join_cluster(token.trim(), n1)?;
        eventually("n3 gets the list as a new node", 3 * TIMEOUT, || {
            ensure!(list_files(n3)?.len() == 1);
            Ok(())
        })
    });
}

#[test]
fn a_node_that_joins_opens_its_ports_only_with_the_lists() {
    Lab::run(Topology::of(3), |lab| {
        let (site, nodes @ [n1, n2, n3]) = (Site::start(lab)?, lab.nodes());
        let [v4, v6] = site.client();
        let list = write_list(lab, &[&v4, &v6], 0, 10)?;
        n1.ctl(&["ban", "import", "drop", &list, "--service=web"])?;
        n3.ctl(&["cluster", "leave"])?;
        for node in [n1, n2] {
            node.kill()?;
            list_files(node)?.iter().try_for_each(fs::remove_file)?;
        }
        n1.start().and(n2.start())?;
        let token =
            eventually("n1 leads", 3 * TIMEOUT, || n1.ctl(&["cluster", "join-token", "-q", "worker"]))?;
        n3.join_cluster(token.trim(), n1)?;
        eventually("n3 waits for the list alone", 3 * TIMEOUT, || {
            let reasons = n3.status()?.waiting_for;
            ensure!(!reasons.is_empty() && reasons.iter().all(|it| it.contains("of bans")), "{reasons:?}");
            Ok(())
        })?;
        let port = SocketAddr::new(n3.addr(), WEB);
        // No node has the list, so the port itself is shut, and the host's kernel answers.
        let attempt = site.external.client().run(|| Ok(TcpStream::connect_timeout(&port, TIMEOUT)?));
        fails_with(ErrorKind::ConnectionRefused, attempt)?;
        site.expect(&[n1, n2], &[API], true)?;

        n1.ctl(&["ban", "import", "drop", &list, "--service=web"])?;
        site.wait_for(&nodes, &[API], true)?;
        site.expect(&nodes, &[WEB], false)
    });
}

#[test]
fn a_list_is_on_most_managers_before_it_holds() {
    Lab::run(Topology::of(3), |lab| {
        let (site, [n1, n2, n3]) = (Site::start(lab)?, lab.nodes());
        n1.ctl(&["node", "promote", "n2"]).and(n1.ctl(&["node", "promote", "n3"]))?;
        let [v4, v6] = site.client();
        let list = write_list(lab, &[&v4, &v6], 0, 10)?;
        let import = ["ban", "import", "drop", &list, "--service=web"];
        // A directory in the file's place keeps a manager from storing the list.
        let text = lists::write_list(&lists::read_list(&fs::read_to_string(&list)?).unwrap().prefixes);
        let file = format!("ban-list-{}-drop", ban_lists::digest(&text));
        let obstacles = [n2, n3].map(|node| node.state_dir().join(&file));
        obstacles.iter().try_for_each(fs::create_dir)?;
        expect_error(n1, &import, &["most managers must have the list", "n2: ", "n3: "])?;
        ensure!(bans(n1)?.is_empty());

        fs::remove_dir(&obstacles[0])?;
        let mut importing = n1.overlayctl()?.args(import).stderr(Stdio::null()).spawn()?;
        eventually("the import is committed", 3 * TIMEOUT, || {
            ensure!(bans(n2)?.len() == 1);
            n1.kill()
        })?;
        importing.wait()?;
        n3.kill()?;
        fs::remove_dir(&obstacles[1])?;
        reboot(lab, n3)?;
        site.wait_for(&[n3], &[API], true)?;
        site.expect(&[n2, n3], &[WEB], false)
    });
}

#[test]
fn a_list_spares_a_node_that_joins_later_and_its_bridge() {
    Lab::run(Topology::of(3), |lab| {
        let (site, nodes @ [n1, n2, n3]) = (Site::start(lab)?, lab.nodes());
        n3.ctl(&["cluster", "leave"])?;
        let ([v4, v6], [own4, own6]) =
            (site.client(), [false, true].map(|ipv6| n3.address(ipv6).to_string()));
        let list = write_list(lab, &[&v4, &v6, &own4, &own6, "172.16.0.0/12"], 0, 10)?;
        n1.ctl(&["ban", "import", "drop", &list])?;
        let is_served = |client: &Netns, targets: &[IpAddr]| {
            for target in targets {
                ensure!(
                    !is_closed(client, Protocol::Tcp, SocketAddr::new(*target, WEB))?,
                    "{target} drops the client"
                );
            }
            Ok(())
        };
        let targets = [n1.address(false), n1.address(true), n3.addr()];
        for target in &targets[..2] {
            ensure!(
                is_closed(n3.netns(), Protocol::Tcp, SocketAddr::new(*target, WEB))?,
                "a stranger is served"
            );
        }

        n3.join_cluster(n1.ctl(&["cluster", "join-token", "-q", "worker"])?.trim(), n1)?;
        eventually("the programs of n3 are served", 3 * TIMEOUT, || is_served(n3.netns(), &targets))?;
        let container = lab.namespace("bridged")?;
        n3.netns().ip_batch(&format!(
            "link add docker0 up type bridge\naddress add 172.17.0.1/16 dev docker0\n\
             link add veth1 master docker0 up type veth peer name eth0 netns {container}\n"
        ))?;
        container.ip_batch(
            "address add 172.17.0.2/16 dev eth0\nlink set eth0 up\nroute add default via 172.17.0.1\n",
        )?;
        eventually("its container is served", 3 * TIMEOUT, || is_served(&container, &[n3.addr()]))?;
        site.expect(&nodes, &[WEB], false)?;

        // The backend's node remembers the bridge, although nobody can tell it again. Its own ban makes it store all at once.
        n2.ctl(&["ban", "add", "203.0.113.6"])?;
        nodes.iter().try_for_each(|node| node.kill())?;
        n2.start()?;
        eventually("n2 has written its tables", 3 * TIMEOUT, || n2.ctl(&["ban", "add", "203.0.113.7"]))?;
        is_served(&container, &[n3.addr()])
    });
}
