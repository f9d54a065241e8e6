//! `overlayctl proxy` over a real sshd. The user sits at n2, and n1 is the manager.

use std::io;
use std::io::ErrorKind::{ConnectionReset, UnexpectedEof, WouldBlock};
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::{EchoServer, Lab, Node, Topology, eventually};

use super::running::Running;
use super::ssh::Desk;
use crate::steps::{TIMEOUT, create_network, expect_error};

/// Starts the proxy, and returns it with its local port.
fn start(lab: &Lab, desk: &Desk<'_>, at: &Node, target: &str) -> Result<(Running, SocketAddr)> {
    let proxy = Running::start(
        lab,
        at.netns(),
        "proxy",
        &mut desk.overlayctl(&format!("-H ssh://server proxy {target}"))?,
    )?;
    let local = proxy.wait_for("leads to")?.lines().next().context("no address")?.parse()?;
    Ok((proxy, local))
}

#[test]
fn a_local_port_leads_to_a_container_as_policies_allow() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        create_network(n1, "green", &["--allow-overlap", "--internal"], &nodes)?;
        let [blue, green] = [lab.attach(n1, "blue", "db", &[])?, lab.attach(n1, "green", "db", &[])?];
        let _servers =
            [EchoServer::start(&blue.netns, "blue", 80)?, EchoServer::start(&green.netns, "green", 80)?];
        let desk = Desk::new(lab, n1, n2)?;
        expect_error(n2, &["proxy", "db.blue:80"], &["is a worker", "-H ssh://n1"])?;
        for (target, words) in
            [("db:80", "db.blue"), ("nobody:80", "no network has"), ("db.blue", "with a port")]
        {
            desk.expect(&format!("-H ssh://server proxy {target}"), 1, words)?;
        }

        let (proxy, local) = start(lab, &desk, n2, "db.green:80")?;
        ensure!(local == "127.0.0.1:80".parse()?, "{local}");
        let ask = || {
            n2.netns()
                .run(|| Conversation::open(Protocol::Tcp, local, TIMEOUT))?
                .exchange(&[b'x'; 5000])
                .map(|reply| reply.server)
        };
        ensure!(ask()? == "green");
        n1.ctl(&["policy", "create", "closed", "--for", "name=db", "--in", "name=nobody", "--wait"])?;
        // The proxy accepts the connection, and then ends it or leaves it waiting.
        let denied = ask().err().context("the policy lets the proxy through")?;
        let kind = denied.downcast_ref().map(io::Error::kind);
        ensure!(matches!(kind, Some(ConnectionReset | UnexpectedEof | WouldBlock)), "{denied:#}");
        proxy.wait_for("policy check host db.green:80")?;
        let checked = n1.ctl_output(&["policy", "check", "host", "db.green:80"])?;
        ensure!(String::from_utf8_lossy(&checked.stdout).contains("closed"), "{checked:?}");
        n1.ctl(&["policy", "create", "admin", "--for", "name=db", "--in", "host port 80", "--wait"])?;
        ensure!(ask()? == "green");

        n1.stop().and_then(|()| n1.start())?;
        eventually("the proxy outlasts the agent", 2 * TIMEOUT, ask).map(drop)
    });
}

#[cfg(feature = "long")]
mod long {
    use std::path::PathBuf;
    use std::process::Command;

    use overlay_harness::command;

    use super::*;

    /// A program of Debian's newest PostgreSQL, run as its user.
    fn postgres(program: &str) -> Result<Command> {
        let versions = std::fs::read_dir("/usr/lib/postgresql")?.flatten().map(|version| version.path());
        let folder: PathBuf =
            versions.filter(|it| it.join("bin/initdb").exists()).max().context("no PostgreSQL")?;
        let mut command = Command::new("setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]);
        command.arg(folder.join("bin").join(program)).current_dir("/");
        Ok(command)
    }

    #[test]
    fn psql_reaches_a_database_on_another_node_by_its_service() {
        Lab::run(Topology::of(2), |lab| {
            let nodes @ [n1, n2] = lab.nodes();
            lab.form_cluster()?;
            create_network(n1, "blue", &[], &nodes)?;
            n1.ctl(&["service", "create", "db", "--network", "blue", "--health", "tcp://:5432"])?;
            let (db, folder) = (lab.attach(n2, "blue", "db1", &["--service", "db"])?, tempfile::tempdir()?);
            command::output(Command::new("chown").arg("postgres").arg(folder.path()))?;
            command::output(postgres("initdb")?.args(["--no-sync", "--auth=trust"]).arg(folder.path()))?;
            std::fs::write(folder.path().join("pg_hba.conf"), "host all all all trust")?;
            let mut server = postgres("postgres")?;
            server.args(["-h", "*", "-k", "", "-D"]).arg(folder.path());
            let server = Running::start(lab, &db.netns, "postgres", &mut server)?;
            server.wait_for("ready to accept connections")?;

            let desk = Desk::new(lab, n1, n2)?;
            let (_proxy, _) = start(lab, &desk, n2, "db:5432")?;
            let query = "SELECT repeat('x', 1000) FROM generate_series(1, 5000)";
            let rows = eventually("psql gets its rows", 2 * TIMEOUT, || {
                n2.netns().output(postgres("psql")?.args(["--host=127.0.0.1", "--no-psqlrc", "-Atc", query]))
            })?;
            ensure!(rows.len() == 5000 * 1001, "{} bytes", rows.len());
            Ok(())
        });
    }
}
