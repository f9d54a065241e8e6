//! A manager whose disk is full or read-only stops its manager role. Its data path and the other managers continue.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, ProbeMesh, Topology, eventually};

use super::{create_network_eventually, faults, wait_for_network};
use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping};

/// A separate file system for a node's state directory. The lab unmounts it with its folder.
trait FailingDisk: Sized {
    /// The kernel's error message after [`Self::fail`].
    const ERROR: &str;

    fn mount(node: &Node) -> Result<Self>;
    fn fail(&self) -> Result<()>;
    fn restore(&self) -> Result<()>;
}

/// A small tmpfs that can be filled completely.
struct FullDisk {
    filler: PathBuf,
}

impl FailingDisk for FullDisk {
    const ERROR: &str = "No space left on device";

    fn mount(node: &Node) -> Result<Self> {
        let dir = node.state_dir();
        std::fs::create_dir_all(&dir)?;
        mount(Some("tmpfs"), &dir, Some("tmpfs"), MsFlags::empty(), Some("size=32m"))
            .context("mounting a tmpfs")?;
        Ok(Self { filler: dir.join("filler") })
    }

    /// Fills the file system.
    fn fail(&self) -> Result<()> {
        let mut file = File::create(&self.filler)?;
        let piece = [0; 4096];
        while file.write_all(&piece).is_ok() {}
        Ok(())
    }

    fn restore(&self) -> Result<()> {
        Ok(std::fs::remove_file(&self.filler)?)
    }
}

/// An ext4 file system that the kernel remounts read-only, with its open files, when it finds an error.
struct ReadOnlyDisk {
    dir: PathBuf,
    image: PathBuf,
}

impl ReadOnlyDisk {
    const SIZE: u64 = 64 << 20;

    fn run(program: &str, arguments: &[&str], files: &[&PathBuf]) -> Result<()> {
        let output =
            Command::new(program).args(arguments).args(files).output().context(program.to_owned())?;
        ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    fn mounted(dir: PathBuf, image: PathBuf) -> Result<Self> {
        Self::run("mount", &["-o", "loop,errors=remount-ro"], &[&image, &dir])?;
        Ok(Self { dir, image })
    }

    /// The kernel's name of the block device.
    fn device(&self) -> Result<String> {
        let mounts = std::fs::read_to_string("/proc/self/mounts")?;
        let dir = self.dir.display().to_string();
        let line =
            mounts.lines().rfind(|line| line.split(' ').nth(1) == Some(&dir)).context("not mounted")?;
        let device = line.split(' ').next().and_then(|device| device.strip_prefix("/dev/"));
        device.map(str::to_owned).with_context(|| line.to_owned())
    }
}

impl FailingDisk for ReadOnlyDisk {
    const ERROR: &str = "Read-only file system";

    fn mount(node: &Node) -> Result<Self> {
        let dir = node.state_dir();
        std::fs::create_dir_all(&dir)?;
        let image = dir.with_extension("img");
        File::create(&image)?.set_len(Self::SIZE)?;
        Self::run("mkfs.ext4", &["-q"], &[&image])?;
        Self::mounted(dir, image)
    }

    /// Makes the kernel report an error in the file system.
    fn fail(&self) -> Result<()> {
        let trigger = format!("/sys/fs/ext4/{}/trigger_fs_error", self.device()?);
        std::fs::write(&trigger, "the lab").context(trigger)
    }

    /// Mounts a copy of the file system in its place. The original stays read-only while any of its files is open.
    fn restore(&self) -> Result<()> {
        umount2(&self.dir, MntFlags::MNT_DETACH)?;
        let image = self.dir.with_extension("copy");
        std::fs::copy(&self.image, &image)?;
        Self::mounted(self.dir.clone(), image).map(drop)
    }
}

#[cfg(feature = "long")]
#[test]
fn a_follower_with_a_full_disk_stops_its_manager_role_until_there_is_space() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        manager_role_stops_and_restarts::<FullDisk>(lab, n3, [n1, n2])
    });
}

#[test]
fn a_leader_with_a_full_disk_stops_its_manager_role_until_there_is_space() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        manager_role_stops_and_restarts::<FullDisk>(lab, n1, [n2, n3])
    });
}

#[test]
fn a_follower_with_a_read_only_disk_stops_its_manager_role_until_the_disk_is_replaced() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        manager_role_stops_and_restarts::<ReadOnlyDisk>(lab, n3, [n1, n2])
    });
}

#[cfg(feature = "long")]
#[test]
fn a_leader_with_a_read_only_disk_stops_its_manager_role_until_the_disk_is_replaced() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        manager_role_stops_and_restarts::<ReadOnlyDisk>(lab, n1, [n2, n3])
    });
}

/// The victim's disk fails. Its manager role must stop and report the error while the cluster continues, and must run
/// again when the disk works again.
fn manager_role_stops_and_restarts<D: FailingDisk>(
    lab: &Lab,
    victim: &Node,
    others: [&Node; 2],
) -> Result<()> {
    let nodes: [&Node; 3] = lab.nodes();
    let disk = D::mount(victim)?;
    lab.form_managers()?;
    faults::wait_until_healthy(&nodes)?;
    create_network(nodes[0], "blue", &[], &nodes)?;
    let endpoints = attach_each(lab, "blue", nodes)?;
    let probes = ProbeMesh::start(&endpoints.iter().collect::<Vec<_>>())?;

    disk.fail()?;
    // Dozens of small commands fit into the free pages of the log's file, so the full disk would not show.
    let (mut number, bulk) = (0, "x".repeat(16 << 10));
    // The role is started again every few seconds, and its error changes with the step that fails. The first one may be
    // that of a reader, which only hears that an earlier write has failed.
    eventually("the victim's manager role stops", TIMEOUT * 3, || {
        number += 1;
        let label = format!("written={number}{bulk}");
        others[0].ctl_output(&["node", "update", others[0].name(), "--label-add", &label])?;
        let status = victim.status()?;
        let cause = status.manager_role.as_ref().and_then(|role| role.error.as_ref());
        ensure!(cause.is_some_and(|cause| cause.contains(D::ERROR)), "{status:?}");
        ensure!(status.waiting_for.iter().any(|line| line.contains(D::ERROR)), "{status:?}");
        let text = victim.ctl(&["status"])?;
        ensure!(text.contains("manager, does not run"), "{text}");
        Ok(())
    })?;
    create_network_eventually(others[1], "meanwhile")?;
    wait_for_network(&nodes, "meanwhile")?;
    probes.wait_for_traffic()?;

    disk.restore()?;
    eventually("the victim's manager role runs again", TIMEOUT * 2, || {
        let role = victim.status()?.manager_role.context("the victim has no manager role")?;
        ensure!(role.running && role.error.is_none(), "{role:?}");
        Ok(())
    })?;
    faults::wait_until_healthy(&nodes)?;
    create_network_eventually(victim, "after")?;
    wait_for_network(&nodes, "after")?;
    let late = lab.attach(victim, "blue", "late", &[])?;
    wait_for_ping(&late, &endpoints[0])?;
    victim.stop()?;
    victim.start()?;
    victim.wait_ready(READY_TIMEOUT)?;
    wait_for_network(&[victim], "after")?;
    wait_for_ping(&late, &endpoints[1])?;
    probes.stop_without_loss()
}

#[cfg(feature = "long")]
mod long {
    use super::super::form_voters;
    use super::*;

    /// A file system on which each write waits, until this is dropped.
    struct Frozen<'a>(&'a ReadOnlyDisk);

    impl Drop for Frozen<'_> {
        fn drop(&mut self) {
            drop(ReadOnlyDisk::run("fsfreeze", &["--unfreeze"], &[&self.0.dir]));
        }
    }

    #[test]
    fn a_leader_whose_disk_hangs_is_no_lost_majority() {
        Lab::run(Topology::of(3), |lab| {
            let nodes @ [n1, n2, _] = lab.nodes();
            let disk = ReadOnlyDisk::mount(n1)?;
            form_voters(lab)?;
            let frozen = Frozen(&disk);
            ReadOnlyDisk::run("fsfreeze", &["--freeze"], &[&disk.dir])?;
            let mut said = n2.ctl_fails(&["network", "create", "late"])?;
            create_network_eventually(n2, "blue")?;
            let named = eventually("doctor names the disk", TIMEOUT * 3, || {
                said += &n1.status()?.waiting_for.concat();
                let findings = String::from_utf8(n2.ctl_output(&["doctor"])?.stdout)?;
                said += &findings;
                ensure!(findings.contains("waits for its disk"), "{findings}");
                Ok(())
            });
            ensure!(!said.contains("--force-new-cluster"), "{said}");
            named?;
            drop(frozen);
            faults::wait_until_healthy(&nodes)?;
            wait_for_network(&nodes, "blue")
        });
    }

    #[test]
    fn the_lost_log_of_one_of_two_managers_is_a_lost_majority() {
        Lab::run(Topology::of(2), |lab| {
            let [n1, n2] = lab.nodes();
            form_voters(lab)?;
            n2.kill()?;
            std::fs::remove_file(n2.state_dir().join("raft.redb"))?;
            n2.start()?;
            eventually("a command offers the recovery", TIMEOUT * 9, || {
                let said = n1.ctl_fails(&["network", "create", "blue"])?;
                ensure!(said.contains("--force-new-cluster"), "{said}");
                Ok(())
            })
        });
    }
}
