//! Input that is too large, or of the wrong kind, gets a short refusal in little memory.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Topology, binaries};

use crate::steps::{TIMEOUT, expect_error};

#[test]
fn no_program_reads_a_huge_or_wrong_file_whole() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let at = |name: &str| folder.path().join(name);
    File::create(at("huge"))?.set_len(3 << 30)?;
    fs::write(at("one-line"), format!("\"\u{1b}[2J{}\"", "a".repeat(200_000)))?;
    fs::write(at("one-string"), format!("\"{}\"", "a".repeat(2_000_000)))?;
    fs::create_dir_all(at("config/overlay"))?;
    symlink(at("huge"), at("config/overlay/contexts.json"))?;
    symlink(binaries::overlayd()?, at("overlayd"))?;
    for name in ["overlayctl", "overlay-cni", "overlay"] {
        symlink(binaries::overlayctl()?, at(name))?;
    }
    for (line, cause) in [
        ("overlayd --config huge", "256 KiB, the limit for a file of settings"),
        ("overlayd --config /dev/zero", "256 KiB"),
        ("overlayd --config one-line", "line 1"),
        ("overlayctl cluster restore huge", "64 MiB, the limit for a backup"),
        ("overlayctl cluster restore - <huge", "64 MiB"),
        ("overlayctl cluster restore /dev/zero", "not a valid backup"),
        ("overlayctl cluster restore one-string", "not a valid backup"),
        ("overlayctl cluster join 192.0.2.1 --token-file huge", "4 KiB"),
        ("overlayctl cluster join 192.0.2.1 --token - </dev/zero", "4 KiB"),
        ("overlayctl apply -f huge", "2 MiB"),
        ("overlayctl apply -f one-string", "one-string"),
        ("overlayctl convert-stack /dev/zero", "2 MiB"),
        ("overlayctl context ls", "16 MiB"),
        ("overlay-cni <huge", "1 MiB"),
        ("overlay create <one-string", "1 MiB"),
    ] {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit -d 60000; exec ./{line}")]).current_dir(&folder);
        if line.contains("context") {
            shell.env("XDG_CONFIG_HOME", at("config"));
        }
        let output = shell.env("OVERLAY_SOCKET", "missing").env("OVERLAY_HOST", "").output()?;
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.code() == Some(1) && said.contains(cause),
            "{line}: {}: {said:.3000}",
            output.status
        );
        ensure!(
            said.contains("hint: ") && said.len() < 2500 && !said.contains('\u{1b}'),
            "{line}: {said:.3000}"
        );
    }
    Ok(())
}

#[test]
fn the_agent_refuses_a_huge_request_before_it_comes() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        n1.start()?;
        let ask = |path: &str, length: usize, body: &str| {
            let (mut agent, mut response) = (UnixStream::connect(n1.socket())?, String::new());
            agent.set_read_timeout(Some(TIMEOUT))?;
            agent.write_all(
                format!("POST {path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}").as_bytes(),
            )?;
            agent.read_to_string(&mut response)?;
            ensure!(response.starts_with("HTTP/1.0 400") && response.len() < 2500, "{response:.3000}");
            Ok(response)
        };
        for (path, limit) in [("/v1/networks", "1 MiB"), ("/v1/cluster/restore", "65 MiB")] {
            let response = ask(path, 3 << 30, "")?;
            ensure!(response.contains(&format!("more than {limit}, the limit for a request")), "{response}");
        }
        let wrong = format!("\"{}\"", "a".repeat(2_000_000));
        ask("/v1/cluster/restore", wrong.len(), &wrong)?;

        // The agent closes the connection while overlayctl still writes.
        let labels = Vec::from_iter((0..12).map(|key| format!("--label={key}={}", "a".repeat(100_000))));
        let words =
            Vec::from_iter(["network", "create", "red"].into_iter().chain(labels.iter().map(String::as_str)));
        expect_error(n1, &words, &["more than 1 MiB"])
    });
}
