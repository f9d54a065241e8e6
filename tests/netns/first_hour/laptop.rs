//! The user's machine. It has `overlayctl`, `ssh`, Docker's command line with Compose, and the packages. It has no agent.

use std::ops::Deref;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use overlay_api::NodeRow;
use overlay_harness::{Lab, Machine, System, binaries};
use serde_json::json;

use super::provider::{PASSWORD, Provider, REGISTRY};
use crate::runtimes::packages::package;
use crate::runtimes::quick_start::AGREE;

/// The question of `ssh` at the first login on a server.
pub(super) const TRUST: (&str, &str) = ("continue connecting (yes/no/[fingerprint])? ", "yes");
/// The start of the question for the password of `sudo`.
pub(super) const SUDO: &str = "[sudo] password for ";

/// Where `make package` puts the packages.
pub(super) const PACKAGES: &str = "/root/target/package";

pub(super) struct Laptop {
    machine: Machine,
    start: Instant,
}

impl Deref for Laptop {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

impl Laptop {
    /// Starts it on the lab's last node.
    pub(super) fn boot(lab: &Lab, provider: &Provider<'_>) -> Result<Self> {
        let start = Instant::now();
        let node = lab.all_nodes().last().context("the lab has no node")?;
        let machine = Machine::boot_with(node, System::Sid, |disk| {
            disk.copy(&binaries::overlayctl()?, "/usr/local/bin/overlayctl")?;
            disk.copy(&provider.key, "/root/.ssh/id_ed25519")?;
            disk.write("/etc/docker/daemon.json", &json!({"insecure-registries": [REGISTRY]}).to_string())?;
            ["deb", "rpm", "gz"].into_iter().try_for_each(|ending| {
                let file = package(ending)?;
                disk.copy(&file, &format!("{PACKAGES}/{}", file.file_name().context("no name")?.display()))
            })
        })?;
        Ok(Self { machine, start })
    }

    /// Puts the images that this machine has made into the provider's registry, and stops its Docker daemon for good.
    pub(super) fn hand_over(&self, images: &[&str]) -> Result<()> {
        for image in images {
            self.run(&format!(
                "docker tag {image} {REGISTRY}/library/{image}; docker push {REGISTRY}/library/{image}"
            ))?;
        }
        self.run("systemctl mask --now docker.socket docker containerd").map(drop)
    }

    /// Makes a later build of the Debian package in a folder, and returns its version. `change` runs among its files.
    pub(super) fn repack(&self, folder: &str, change: &str) -> Result<String> {
        self.run(&format!(
            r#"package=$(echo {PACKAGES}/*.deb); mkdir -p {folder}; cd "$(mktemp -d)"; chmod 755 .
            dpkg-deb --raw-extract $package .
            sed -i '/^Version:/s/$/.1/' DEBIAN/control
            {change}
            dpkg-deb -Zzstd -z1 --build . {folder}/${{package##*/}} >&2
            sed -n 's/^Version: //p' DEBIAN/control | tr -d '\n'; rm -r "$PWD""#
        ))
    }

    /// Types a command in /root, and gives these answers.
    pub(super) fn answer(&self, line: &str, answers: &[(&str, &str)]) -> Result<String> {
        let shown = self.converse(&format!("cd; {line}"), answers)?;
        println!("laptop$ {line}\n{shown}");
        self.note("the command has ended");
        Ok(shown)
    }

    /// Types a command in /root, and agrees to all.
    pub(super) fn enter(&self, line: &str) -> Result<String> {
        self.answer(line, &[AGREE, TRUST, (SUDO, PASSWORD)])
    }

    /// The same for a command that must show all these words.
    pub(super) fn expect(&self, line: &str, parts: &[&str]) -> Result<String> {
        let shown = self.enter(line)?;
        for part in parts {
            ensure!(shown.contains(part), "`{line}` has not said {part:?}:\n{shown}");
        }
        Ok(shown)
    }

    /// The host names of all nodes. A star marks the managers.
    pub(super) fn nodes(&self) -> Result<String> {
        let rows: Vec<NodeRow> = serde_json::from_str(&self.run("overlayctl node ls --format json")?)?;
        let name =
            |row: &NodeRow| format!("{}{}", row.hostname, if row.manager.is_some() { "*" } else { "" });
        let mut names = Vec::from_iter(rows.iter().map(name));
        names.sort();
        Ok(names.join(" "))
    }

    /// Prints how far the lab has come.
    pub(super) fn note(&self, step: &str) {
        println!("{:>4} s  {step}", self.start.elapsed().as_secs());
    }
}
