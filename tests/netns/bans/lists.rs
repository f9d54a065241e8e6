//! Lists of banned prefixes.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Node, Topology, eventually, socket};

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
        let second = write_list(lab, &[&format!("{v4}/30"), &format!("{v6}/126")], count, count)?;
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
        ensure!(client.recv(&mut [0; 100]).is_err(), "a datagram has passed");
        ensure!(log_size()? < size + u64::from(count) * 5, "the log has the prefixes");

        fs::write(&first, "<html>\n<h1>Too many requests</h1>\n")?;
        expect_error(n1, &["ban", "import", "scanners", &first], &["line 2 has no address"])?;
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
        let attempt = site.external.client().run(|| Ok(TcpStream::connect_timeout(&port, TIMEOUT)?));
        ensure!(attempt.is_err(), "n3 serves a banned client");
        site.expect(&[n1, n2], &[API], true)?;

        n1.ctl(&["ban", "import", "drop", &list, "--service=web"])?;
        site.wait_for(&nodes, &[API], true)?;
        site.expect(&nodes, &[WEB], false)
    });
}
