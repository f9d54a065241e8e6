//! `overlayctl --host` with a real sshd. The user sits at n2, and n1 is the other host.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Node, Topology, binaries, command, eventually};

use super::running::Running;
use crate::steps::{TIMEOUT, create_network};

#[test]
fn commands_reach_another_host_over_ssh_and_errors_name_what_has_failed() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        lab.attach(n1, "blue", "web", &[])?;
        let desk = Desk::new(lab, n1, n2)?;
        logs_in_once_for_all_requests(&desk)?;
        flags_beat_variables(&desk, n1)?;
        files_are_those_of_the_desk(&desk)?;
        streams_end_with_the_connection(lab, &desk, n1)?;

        fs::remove_file(desk.folder.join("host/overlayctl"))?;
        let socket = n1.socket().display().to_string();
        desk.expect(&format!("-H ssh://server{socket} network ls"), 0, "blue")?;
        desk.expect(
            "-H ssh://server/missing network ls",
            1,
            "on that host cannot pass on requests: it is not installed",
        )?;
        symlink(binaries::overlayctl()?, desk.folder.join("host/overlayctl"))?;

        desk.expect(
            "-H ssh://server:1 status",
            1,
            "error: ssh://server:1: the login has failed: ssh: connect to host",
        )?;
        desk.expect("-H ssh://server:1 version", 1, "Client:")?;
        n1.stop()?;
        desk.expect(
            "-H ssh://server status",
            1,
            &format!("ssh://server: overlayd is not running: the socket {socket}"),
        )?;
        let found = desk.expect(
            &format!("-H ssh://server doctor --config {}", n1.config().display()),
            4,
            "agent_away",
        )?;
        ensure!(!found.contains("cannot ask them"), "{found}");
        Ok(())
    });
}

#[test]
fn a_worker_that_recovers_the_cluster_tells_the_nodes_on_which_the_user_can_log_in() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [lost, heir, n3] = lab.nodes();
        lab.form_cluster()?;
        // The login for n1 leads to n3, as if that had got its address.
        for node in ["n1", "n3"] {
            lost.ctl(&["node", "update", node, "--label-add", "overlay.ssh=ssh://server"])?;
        }
        create_network(lost, "blue", &[], &nodes)?;
        let desk = Desk::new(lab, n3, heir)?;
        lost.kill()?;
        let recover = format!("--socket {} cluster recover", heir.socket().display());
        let said = desk.expect(&recover, 0, "n3 follows this manager")?;
        ensure!(
            said.contains("n1: ssh://server is not that node") && said.contains("cluster trust --ca"),
            "{said}"
        );
        create_network(heir, "after", &["--allow-overlap"], &[n3])
    });
}

fn logs_in_once_for_all_requests(desk: &Desk<'_>) -> Result<()> {
    let shown = desk.expect("-H ssh://server node inspect self n2 n1", 0, "n2")?;
    let nodes: serde_json::Value = serde_json::from_str(&shown)?;
    ensure!(nodes[0]["hostname"] == "n1" && nodes[2]["this"] == true, "{shown}");
    let log = desk.sshd.output()?;
    ensure!(log.matches("Accepted publickey").count() == 1, "{log}");
    desk.wait_for_logout()?;
    desk.expect("complete -- -H ssh://server endpoint detach w", 0, "web").map(drop)
}

fn flags_beat_variables(desk: &Desk<'_>, n1: &Node) -> Result<()> {
    let [own, other] = [desk.node, n1].map(|node| node.socket().display().to_string());
    for (flags, hostname) in [
        (String::new(), "n1"),
        ("--host=".to_owned(), "n2"),
        (format!("--socket {own}"), "n2"),
        (format!("-H unix://{own}"), "n2"),
        (format!("-H ssh://root@{}:2222 --socket {other}", n1.addr()), "n1"),
    ] {
        let mut version = desk.overlayctl(&format!("version -o json {flags}"))?;
        let shown = desk
            .node
            .netns()
            .output(version.env("OVERLAY_HOST", "ssh://server").env("OVERLAY_SOCKET", &own))?;
        let versions: serde_json::Value = serde_json::from_str(&shown)?;
        ensure!(versions["agent"]["hostname"] == hostname, "{flags}: {shown}");
    }
    desk.expect("-H unix:///a --socket /b status", 2, "both --host and --socket").map(drop)
}

fn files_are_those_of_the_desk(desk: &Desk<'_>) -> Result<()> {
    fs::write(desk.folder.join("desk/manifest"), "networks: {red: {}}")?;
    desk.expect("-H ssh://server apply -f manifest", 0, "network red: created")?;
    desk.expect("-H ssh://server support report", 0, "report")?;
    let mut tar = Command::new("tar");
    tar.arg("-xzOf").arg(desk.folder.join("desk/report")).args(["--wildcards", "*/status.json"]);
    let status: serde_json::Value = serde_json::from_str(&command::output(&mut tar)?)?;
    ensure!(status["hostname"] == "n1", "{status}");
    Ok(())
}

fn streams_end_with_the_connection(lab: &Lab, desk: &Desk<'_>, n1: &Node) -> Result<()> {
    let start = || {
        let mut monitor = desk.overlayctl("-H ssh://server monitor --since 1h --follow")?;
        let monitor = Running::start(lab, desk.node.netns(), "monitor", &mut monitor)?;
        monitor.wait_for("red").map(|_| monitor)
    };
    // A command that is killed leaves no login behind.
    drop(start()?);
    desk.wait_for_logout()?;

    let mut monitor = start()?;
    create_network(n1, "green", &["--allow-overlap"], &[])?;
    monitor.wait_for("green")?;
    command::output(Command::new("kill").arg("-KILL").args(desk.logins()?))?;
    ensure!(monitor.exit_code()? == Some(1));
    monitor.wait_for("error: ssh://server: the SSH connection is lost").map(drop)
}

/// A user whose settings of SSH call the other host `server`.
pub(super) struct Desk<'a> {
    node: &'a Node,
    /// It has a folder for each side, which is that side's home and the start of its `PATH`.
    folder: PathBuf,
    sshd: Running,
}

impl<'a> Desk<'a> {
    pub(super) fn new(lab: &Lab, host: &Node, node: &'a Node) -> Result<Self> {
        let folder = lab.folder().join("ssh");
        let at = folder.display();
        // sshd demands the last one for its unprivileged processes.
        for path in [folder.join("desk"), folder.join("host"), "/run/sshd".into()] {
            fs::create_dir_all(path)?;
        }
        // `ssh` finds the user's settings by the password file, and not by HOME.
        fs::write(
            folder.join("desk/ssh"),
            format!("#!/bin/sh\nPATH=${{PATH#*:}} exec ssh -F {at}/ssh_config \"$@\"\n"),
        )?;
        fs::set_permissions(folder.join("desk/ssh"), Permissions::from_mode(0o755))?;
        let (addr, socket) = (host.addr(), host.socket());
        let settings = format!(
            "Host server\nHostName {addr}\nPort 2222\nRequestTTY force\nRemoteCommand false\nHost *\nIdentityFile {at}/key\n\
             IdentityAgent none\nUserKnownHostsFile {at}/known_hosts\nStrictHostKeyChecking accept-new\n"
        );
        fs::write(folder.join("ssh_config"), settings)?;
        command::output(
            Command::new("ssh-keygen").args(["-t", "ed25519", "-N", "", "-f"]).arg(folder.join("key")),
        )?;

        fs::write(folder.join("host/.bashrc"), "echo Welcome\n")?;
        for program in
            [binaries::overlayctl()?, binaries::overlayd()?, "/bin/cat".into(), "/usr/bin/env".into()]
        {
            symlink(&program, folder.join("host").join(program.file_name().context("no name")?))?;
        }
        let settings = format!(
            "ListenAddress {addr}:2222\nHostKey {at}/key\nAuthorizedKeysFile {at}/key.pub\nStrictModes no\nPidFile none\n\
             UsePAM yes\nPermitUserRC no\nSetEnv HOME={at}/host PATH={at}/host OVERLAY_SOCKET={}\n",
            socket.display()
        );
        fs::write(folder.join("sshd_config"), settings)?;
        let mut sshd = Command::new("/usr/sbin/sshd");
        let sshd =
            Running::start(lab, host.netns(), "sshd", sshd.arg("-Def").arg(folder.join("sshd_config")))?;
        sshd.wait_for("Server listening")?;
        Ok(Self { node, folder, sshd })
    }

    pub(super) fn overlayctl(&self, line: &str) -> Result<Command> {
        let (mut command, home) = (Command::new(binaries::overlayctl()?), self.folder.join("desk"));
        let path = format!("{}:{}", home.display(), std::env::var("PATH")?);
        command.args(line.split_whitespace()).env("PATH", path).current_dir(home).stdin(Stdio::null());
        Ok(command)
    }

    /// Runs `overlayctl`, which must exit with `code` and print `text`. Returns both of its outputs.
    pub(super) fn expect(&self, line: &str, code: i32, text: &str) -> Result<String> {
        let output = self.node.netns().run(|| Ok(self.overlayctl(line)?.output()?))?;
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.code() == Some(code) && said.contains(text),
            "{line}: {}: {said}",
            output.status
        );
        ensure!(code == 0 || said.contains("hint: "), "{line}: {said}");
        Ok(said)
    }

    /// The process ids of the children of sshd, of which each serves one login.
    fn logins(&self) -> Result<Vec<String>> {
        let children =
            Command::new("ps").args(["-o", "pid=", "--ppid", &self.sshd.child.id().to_string()]).output()?;
        Ok(String::from_utf8(children.stdout)?.split_whitespace().map(str::to_owned).collect())
    }

    fn wait_for_logout(&self) -> Result<()> {
        eventually("all logins end", TIMEOUT, || {
            ensure!(self.logins()?.is_empty());
            Ok(())
        })
    }
}
