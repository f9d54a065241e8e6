//! `overlayctl support`: the archive has what a bug report needs, and none of the node's secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::Backup;
use overlay_core::cluster::intent::State;
use overlay_harness::{Lab, Node, command};
use overlayd_cluster::identity::Identity;
use overlayd_cluster::store::{Key, Store};
use serde_json::json;

use crate::steps::expect_error;

/// Each secret that the test puts into labels and settings has this word.
const PASSWORD: &str = "hunter2";

/// The files of an archive by their paths below its folder.
type Files = BTreeMap<String, String>;

pub(super) fn log_everything(node: &Node) -> Result<()> {
    let config = fs::read_to_string(node.config())?.replace("log = \"info\"", "log = \"overlayd=trace\"");
    Ok(fs::write(node.config(), config + &format!("# The password is {PASSWORD}.\n"))?)
}

/// Puts a password into each place that users can write to. Returns it with the cluster's own secrets, old and new.
pub(super) fn plant_secrets(lab: &Lab, manager: &Node) -> Result<Vec<String>> {
    let (label, health) = (format!("password={PASSWORD}"), format!("http://:80/ready?key={PASSWORD}"));
    manager.ctl(&["network", "create", "red", "--label", &label])?;
    manager.ctl(&["node", "update", manager.name(), "--label-add", &label])?;
    manager.ctl(&[
        "service",
        "create",
        "web",
        "--network",
        "blue",
        "-p",
        "8080:80",
        "--label",
        &label,
        "--health",
        &health,
    ])?;
    lab.attach(manager, "blue", "web1", &["--service", "web", "--label", &label])?;
    let container = json!({"container_info": {"id": "abc", "labels": {"traefik.users": PASSWORD}}});
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail-with-body", "--unix-socket"]).arg(manager.socket());
    command::output(curl.args(["--data", &container.to_string(), "http://localhost/v1/endpoints/web1"]))?;
    let token = manager.ctl(&["cluster", "join-token", "-q", "manager"])?;
    manager.ctl_fails(&["network", "rm", token.trim()])?;

    let mut secrets = cluster_secrets(&lab.folder().join("before"), manager)?;
    manager.ctl(&["cluster", "join-token", "--rotate", "worker"])?;
    secrets.extend(cluster_secrets(&lab.folder().join("after"), manager)?);
    secrets.push(PASSWORD.to_owned());
    Ok(secrets)
}

fn cluster_secrets(file: &Path, manager: &Node) -> Result<Vec<String>> {
    manager.ctl(&["cluster", "backup", &file.display().to_string()])?;
    let backup: Backup = serde_json::from_slice(&fs::read(file)?)?;
    let State { secrets, intent, .. } = serde_json::from_str(&backup.state)?;
    let mut found = key_lines(&secrets.ca.context("no CA")?.key.0);
    for hex in intent
        .cluster
        .context("no cluster")?
        .gossip
        .keys
        .into_values()
        .chain([secrets.worker_secret.0, secrets.manager_secret.0])
    {
        // As `Debug` would print the bytes.
        let bytes = (0..8)
            .map(|at| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16))
            .collect::<Result<Vec<_>, _>>()?;
        found.extend([format!("{bytes:?}").replace(']', ""), hex]);
    }
    Ok(found)
}

fn key_lines(pem: &str) -> Vec<String> {
    pem.lines().filter(|line| line.len() > 40).map(str::to_owned).collect()
}

/// Searches the archives of a running agent and of a dead one.
pub(super) fn has_no_secret(lab: &Lab, node: &Node, mut secrets: Vec<String>) -> Result<()> {
    let running = collect(lab, node, "running")?;
    expect(
        &running,
        &[
            ("status.json", "\"hostname\": \"n1\""),
            ("doctor.json", "\"findings\""),
            ("nodes.json", "\"n2\""),
            ("networks.json", "\"password\": \"REDACTED\""),
            ("endpoints.json", "\"traefik.users\": \"REDACTED\""),
            ("services.json", "/ready?REDACTED"),
            ("service-stats.json", "web1"),
            ("changes.txt", "web1"),
        ],
    )?;
    let existing = lab.folder().join("running.tar.gz").display().to_string();
    expect_error(node, &["support", &existing], &["never overwrites"])?;

    node.kill()?;
    let dead = collect(lab, node, "dead")?;
    expect(
        &dead,
        &[
            ("README.txt", "overlayd is not running"),
            ("doctor.json", "agent_away"),
            ("doctor.json", "\"examined\": 1"),
        ],
    )?;

    let identity: Identity = Store::open(&node.state_dir())?.get(Key::Identity)?.context("no identity")?;
    secrets.extend(key_lines(&identity.key));
    ensure!(node.log().contains(PASSWORD), "the log has no password that could get into the archive");
    for (name, content) in running.iter().chain(&dead) {
        for secret in &secrets {
            let line = content.lines().find(|line| line.contains(secret));
            ensure!(line.is_none(), "{name} has the secret {secret}: {line:?}");
        }
    }
    Ok(())
}

#[cfg(feature = "long")]
pub(super) fn works_before_joining(lab: &Lab, node: &Node) -> Result<()> {
    expect(
        &collect(lab, node, "alone")?,
        &[("README.txt", "in no cluster"), ("status.json", "\"ready\": false")],
    )
}

#[cfg(feature = "long")]
pub(super) fn works_with_a_frozen_agent(lab: &Lab, node: &Node) -> Result<()> {
    node.freeze(true)?;
    let files = collect(lab, node, "frozen");
    node.freeze(false)?;
    expect(&files?, &[("doctor.json", "agent_frozen")])
}

/// Writes an archive, and checks the files that need no agent.
fn collect(lab: &Lab, node: &Node, name: &str) -> Result<Files> {
    let (folder, archive) = (lab.folder().join(name), lab.folder().join(format!("{name}.tar.gz")));
    fs::create_dir(&folder)?;
    let mut support = node.overlayctl()?;
    support.arg("support").arg(&archive).arg("--config").arg(node.config()).arg("--log").arg(node.log_path());
    node.netns().output(support.env("PATH", programs_of_a_namespace(lab)?))?;
    ensure!(archive.metadata()?.mode() & 0o077 == 0, "others can read the archive");

    let listed = command::output(Command::new("tar").arg("-xvzf").arg(archive).arg("-C").arg(&folder))?;
    let mut files = Files::new();
    for path in listed.lines() {
        files.insert(
            path.split_once('/').context("no folder")?.1.to_owned(),
            fs::read_to_string(folder.join(path))?,
        );
    }
    let readme = files.get("README.txt").context("no README.txt")?;
    let listed =
        readme.split("\n\n").nth(1).context("no list")?.lines().filter(|line| !line.starts_with(' '));
    let listed: BTreeSet<_> =
        listed.filter_map(|line| line.split(' ').next()).chain(["README.txt"]).collect();
    ensure!(listed.into_iter().eq(files.keys()), "README.txt does not list {:?}:\n{readme}", files.keys());
    expect(
        &files,
        &[
            ("overlayd.log", "started"),
            ("overlayd.toml", "state_dir"),
            ("host/addresses.txt", &node.addr().to_string()),
            ("README.txt", "cannot run"),
        ],
    )?;
    Ok(files)
}

/// A folder with the programs that show only a lab's namespace. systemd and the journal are those of the test's machine.
fn programs_of_a_namespace(lab: &Lab) -> Result<PathBuf> {
    let folder = lab.folder().join("programs");
    if !folder.exists() {
        fs::create_dir(&folder)?;
        let path = std::env::var_os("PATH").context("no PATH")?;
        for name in ["ip", "nft", "ss"] {
            let program = std::env::split_paths(&path).map(|it| it.join(name)).find(|it| it.exists());
            symlink(program.context(name)?, folder.join(name))?;
        }
    }
    Ok(folder)
}

fn expect(files: &Files, texts: &[(&str, &str)]) -> Result<()> {
    for (name, text) in texts {
        let content =
            files.get(*name).with_context(|| format!("no {name}: {:?}", files.get("README.txt")))?;
        ensure!(content.contains(text), "{name} lacks {text:?}:\n{content}");
    }
    Ok(())
}
