//! Each argument of `overlayctl` that names a file takes the standard input or output instead.

use std::fs::{self, File};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use overlay_api::Backup;
use overlay_harness::{Lab, Node, Topology, command};

use crate::steps::create_network;

#[test]
fn standard_input_and_output_stand_in_for_each_file() {
    Lab::run(Topology::of(1), |lab| {
        let nodes @ [node] = lab.nodes();
        lab.form_cluster_of(&nodes)?;
        create_network(node, "blue", &[], &nodes)?;
        let shell = Shell { node, files: lab.folder().into(), current: lab.folder().join("shop") };
        fs::create_dir(&shell.current)?;

        writes_only_the_backup(&shell)?;
        refuses_terminals_and_closed_pipes(&shell)?;
        pipes_a_log_into_an_archive(&shell)?;
        reads_manifests_and_stacks(&shell)?;
        node.ctl(&["cluster", "leave", "--force"])?;
        let said = shell.run("cluster restore -", Stdio::null(), Stdio::null(), 1)?;
        ensure!(said.starts_with("error: standard input is not a valid backup"), "{said}");
        let restore = format!("cluster restore - --advertise-addr {}", node.addr());
        shell.run(&restore, shell.open("backup")?, Stdio::null(), 0)?;
        node.network("blue").map(drop)
    });
}

fn writes_only_the_backup(shell: &Shell<'_>) -> Result<()> {
    for (name, mode) in [("-", 0o600), ("/dev/stdout", 0o600), ("-", 0o644)] {
        let file = shell.create("backup")?;
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        let said = shell.run(&format!("cluster backup {name}"), Stdio::null(), file, 0)?;
        serde_json::from_str::<Backup>(&shell.read("backup")?)?;
        let mode = shell.open("backup")?.metadata()?.permissions().mode() & 0o777;
        ensure!(mode == 0o600 && said.is_empty(), "{mode:o}: {said}");
    }
    Ok(())
}

fn refuses_terminals_and_closed_pipes(shell: &Shell<'_>) -> Result<()> {
    for name in ["-", "/dev/stdout"] {
        for verb in ["cluster backup", "support", "capture web -w"] {
            let terminal = File::options().write(true).open("/dev/ptmx")?;
            let said = shell.run(&format!("{verb} {name}"), Stdio::null(), terminal, 1)?;
            ensure!(said.contains("a terminal") && said.contains("hint: name a file"), "{verb}: {said}");
        }
    }
    let said = shell.run("cluster backup -", Stdio::null(), closed_pipe()?, 1)?;
    ensure!(said.starts_with("error: standard output: ") && said.contains("hint: "), "{said}");
    let said = shell.run("export", Stdio::null(), closed_pipe()?, 0)?;
    ensure!(said.is_empty(), "{said}");
    let unheard = shell.node.overlayctl()?.args(["network", "rm", "red"]).stderr(closed_pipe()?).status()?;
    ensure!(unheard.code() == Some(1), "{unheard}");
    Ok(())
}

fn pipes_a_log_into_an_archive(shell: &Shell<'_>) -> Result<()> {
    fs::write(shell.files.join("log"), "a line of the log\n")?;
    shell.run("support /dev/stdout --log -", shell.open("log")?, shell.create("archive")?, 0)?;
    let files = command::output(Command::new("tar").arg("-xzOf").arg(shell.files.join("archive")))?;
    ensure!(files.contains("a line of the log"), "{files}");
    for line in ["support --config -", "doctor --config /dev/stdin"] {
        let said = shell.run(line, Stdio::null(), Stdio::null(), 2)?;
        ensure!(said.contains("hint: name the agent's file"), "{said}");
    }
    Ok(())
}

fn reads_manifests_and_stacks(shell: &Shell<'_>) -> Result<()> {
    shell.run("export", Stdio::null(), shell.create("manifest")?, 0)?;
    fs::write(shell.files.join("stack"), "services: {web: {image: nginx}}")?;
    for name in ["-", "/dev/stdin"] {
        shell.run(
            &format!("apply -o json -f {name}"),
            shell.open("manifest")?,
            shell.create("applied")?,
            0,
        )?;
        let applied: serde_json::Value = serde_json::from_str(&shell.read("applied")?)?;
        ensure!(applied["objects"][0]["name"] == "blue", "{applied}");
        let said = shell.run(&format!("convert-stack {name}"), shell.open("stack")?, Stdio::null(), 0)?;
        ensure!(said.contains("the stack is named shop;"), "{said}");
    }
    Ok(())
}

/// A pipe that nobody reads. A socket stands in for it: a child of another test may hold a copy of a pipe's end for a
/// moment, but a socket is shut down for all of its copies.
fn closed_pipe() -> Result<Stdio> {
    let (writer, reader) = UnixStream::pair()?;
    reader.shutdown(Shutdown::Read)?;
    Ok(OwnedFd::from(writer).into())
}

/// Runs `overlayctl` with redirections.
struct Shell<'a> {
    node: &'a Node,
    /// The folder with the files of the redirections.
    files: PathBuf,
    /// The working directory, which must stay empty.
    current: PathBuf,
}

impl Shell<'_> {
    /// Checks the exit code, and returns the standard error.
    fn run(
        &self,
        line: &str,
        input: impl Into<Stdio>,
        output: impl Into<Stdio>,
        code: i32,
    ) -> Result<String> {
        let mut command = self.node.overlayctl()?;
        command.args(line.split(' ')).current_dir(&self.current).stdin(input).stdout(output);
        // `support` finds no program with which it could examine the machine of the test.
        command.env("PATH", &self.current);
        let ended = self.node.netns().run(|| Ok(command.output()?))?;
        let said = String::from_utf8(ended.stderr)?;
        ensure!(ended.status.code() == Some(code), "{line}: {}: {said}", ended.status);
        let left = fs::read_dir(&self.current)?.next();
        ensure!(left.is_none(), "{line} has made {left:?}");
        Ok(said)
    }

    fn create(&self, name: &str) -> Result<File> {
        Ok(File::create(self.files.join(name))?)
    }

    fn open(&self, name: &str) -> Result<File> {
        Ok(File::open(self.files.join(name))?)
    }

    fn read(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(self.files.join(name))?)
    }
}
