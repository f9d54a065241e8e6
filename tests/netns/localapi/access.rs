//! Access to the agent's local API: who may use the socket, and what the audit log records.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output};

use anyhow::{Context as _, Result, ensure};
use nix::unistd::Group;
use overlay_harness::{Lab, Topology, binaries, command};

/// A group that exists on every system, and the unprivileged user `nobody`, who is not in it.
const GROUP: &str = "daemon";
const NOBODY: u32 = 65534;

#[test]
fn members_of_the_socket_group_may_use_the_api_and_are_logged_by_name() {
    Lab::run(Topology::of(1).config("socket_group = \"daemon\"\n"), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        let group = Group::from_name(GROUP)?.context("the group does not exist")?.gid.as_raw();
        let metadata = n1.socket().metadata()?;
        ensure!((metadata.gid(), metadata.mode() & 0o777) == (group, 0o660), "{metadata:?}");

        // An unprivileged user can run this copy of the program. If this process wrote it, a child that another test starts at
        // the same moment could keep it busy.
        let program = lab.folder().join("overlayctl");
        command::output(Command::new("cp").arg(binaries::overlayctl()?).arg(&program))?;
        for folder in [
            lab.folder().to_owned(),
            n1.socket().parent().context("the socket has no parent folder")?.to_owned(),
        ] {
            std::fs::set_permissions(folder, PermissionsExt::from_mode(0o755))?;
        }
        let run_as_nobody = |group: u32, args: &[&str]| -> Result<Output> {
            let mut command = Command::new(&program);
            command.uid(NOBODY).gid(group).arg("--socket").arg(n1.socket()).args(args);
            Ok(command.output()?)
        };
        let created = run_as_nobody(group, &["network", "create", "blue"])?;
        ensure!(created.status.success(), "{created:?}");
        let refused = run_as_nobody(NOBODY, &["network", "rm", "blue"])?;
        let stderr = String::from_utf8_lossy(&refused.stderr);
        ensure!(!refused.status.success() && stderr.contains("hint: "), "{stderr}");
        n1.ctl(&["network", "rm", "blue"])?;

        let log = n1.log();
        let line = |words: &[&str]| log.lines().any(|line| words.iter().all(|word| line.contains(word)));
        ensure!(line(&["user=nobody", "command=overlayctl", "POST", "/v1/networks", "blue"]), "{log}");
        ensure!(line(&["user=root", "DELETE", "/v1/networks/blue", "status=200"]), "{log}");
        ensure!(!line(&["user=nobody", "DELETE"]), "{log}");
        Ok(())
    });
}

#[test]
fn join_tokens_are_not_logged() {
    Lab::run(Topology::of(2), |lab| {
        let token = lab.form_cluster_of(&lab.all_nodes().iter().collect::<Vec<_>>())?;
        let secret = token.rsplit('-').next().context("the token has no secret")?.to_owned();
        for node in lab.all_nodes() {
            ensure!(!node.log().contains(&secret), "{}", node.log());
        }
        let [_, n2] = lab.nodes();
        ensure!(n2.log().contains("/v1/cluster/join"), "{}", n2.log());
        Ok(())
    });
}
