//! The agent, `overlayd cleanup` and the package's purge leave the files of others alone.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use aya::maps::MapData;
use overlay_abi::ABI_VERSION;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, binaries, command, pinned_maps};

const MIGRATION_FILES: [&str; 4] =
    ["overlay.redb.format-1", "raft.redb.format-12", "overlay.redb.partial", "raft.redb.partial"];
const FOREIGN_FILES: [&str; 7] = [
    ".hidden",
    "backups/overlay.redb",
    "my-raft.redb",
    "overlay.redb.bak",
    "overlay.redb.format-",
    "raft.redb.format-1.gz",
    "raft.redb.format-3/notes",
];

#[test]
fn files_and_pins_of_others_stay_and_are_named() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        let (state, bpf) = (node.state_dir(), node.bpf_dir());
        let pins_before = node.pins();
        // A running agent removes the maps of other versions.
        fs::create_dir_all(bpf.join("v1/theirs"))?;
        lab.form_cluster()?;
        create_files(&state, &FOREIGN_FILES)?;
        node.ctl(&["cluster", "leave", "--force"])?;
        node.init_cluster()?;
        node.wait_ready(READY_TIMEOUT)?;

        let other_socket = lab.folder().join("other.sock").display().to_string();
        let (succeeded, output) = node.run_agent(&["cleanup", "--socket", &other_socket])?;
        ensure!(!succeeded && output.contains("in use") && state.join("raft.redb").exists(), "{output}");

        node.stop()?;
        create_files(&state, &MIGRATION_FILES)?;
        let map = MapData::from_pin(pinned_maps(&bpf).join("FDB"))?;
        let beside_ours = format!("v{ABI_VERSION}/maps/THEIRS");
        let foreign = ["links/theirs:eth0", "pin", "tc/globals/FDB", "v2/maps/THEIRS", &beside_ours];
        let earlier_release = ["v3/maps/FDB", "v3/maps/VTEPS", "v3/maps/SOURCES"];
        for pin in foreign.iter().chain(&earlier_release).map(|name| bpf.join(name)) {
            fs::create_dir_all(pin.parent().context("no parent")?)?;
            map.pin(pin)?;
        }
        let output = cleanup(node, &[])?;
        expect_only_foreign_files(&state, &output)?;
        let mut expected = [pins_before, foreign.map(|name| bpf.join(name)).to_vec()].concat();
        expected.sort();
        ensure!(node.pins() == expected && bpf.join("v1/theirs").exists(), "{:?}", node.pins());
        ["links/theirs:eth0", "pin", "tc", "v1", &beside_ours]
            .iter()
            .try_for_each(|name| expect_left(&bpf.join(name), &output))
    });
}

#[test]
fn paths_that_were_never_the_agents_stay_as_they_are() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        let dir = node.state_dir();
        fs::create_dir(&dir)?;
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755))?;
        fs::write(node.socket(), "notes")?;
        for files in [&[][..], &["links/tc_guard:eth0", "v3/maps/FDB"]] {
            create_files(&dir, files)?;
            let stat = || dir.metadata().map(|it| (it.mode(), it.ctime(), it.ctime_nsec()));
            let before = stat()?;
            let output = cleanup(node, &["--bpf-dir", &dir.display().to_string()])?;
            ensure!(stat()? == before && files.iter().all(|file| dir.join(file).exists()), "{output}");
            expect_left(&node.socket(), &output)?;
        }
        let (succeeded, output) = node.run_agent(&[])?;
        ensure!(!succeeded && output.contains("not a socket") && output.contains("hint: "), "{output}");
        ensure!(fs::read_to_string(node.socket())? == "notes");

        fs::remove_file(node.socket())?;
        let in_use = UnixDatagram::bind(node.socket())?;
        expect_left(&node.socket(), &cleanup(node, &[])?)?;
        drop(in_use);
        Ok(())
    });
}

#[test]
fn cleanup_and_purge_remove_the_same_files_also_behind_a_link() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        let (state, disk) = (lab.folder().join("var/lib/overlay"), lab.folder().join("disk"));
        let postrm = binaries::workspace().join("packaging/debian/postrm");
        for purge in [false, true] {
            let fill_and_remove = || {
                create_files(&state, &[&["overlay.redb", "raft.redb"][..], &MIGRATION_FILES].concat())?;
                if purge {
                    command::output(
                        Command::new("sh").arg(&postrm).arg("purge").env("DPKG_ROOT", lab.folder()),
                    )
                } else {
                    cleanup(node, &["--state-dir", &state.display().to_string()])
                }
            };
            let output = fill_and_remove()?;
            ensure!(!state.exists(), "{output}");

            create_files(&disk, &FOREIGN_FILES)?;
            symlink(&disk, &state)?;
            expect_only_foreign_files(&state, &fill_and_remove()?)?;
            fs::remove_file(&state)?;
        }
        Ok(())
    });
}

/// Runs `overlayd cleanup` on the node, and returns its stdout.
fn cleanup(node: &Node, flags: &[&str]) -> Result<String> {
    let mut command = Command::new(binaries::overlayd()?);
    node.netns().output(command.args(["cleanup", "--config"]).arg(node.config()).args(flags))
}

fn create_files(dir: &Path, files: &[&str]) -> Result<()> {
    for file in files {
        fs::create_dir_all(dir.join(file).parent().context("no parent")?)?;
        fs::write(dir.join(file), file)?;
    }
    Ok(())
}

fn expect_only_foreign_files(dir: &Path, output: &str) -> Result<()> {
    for file in FOREIGN_FILES {
        ensure!(fs::read_to_string(dir.join(file)).context(file)? == file);
    }
    let left = fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()?;
    ensure!(left.len() == FOREIGN_FILES.len(), "{left:?}");
    left.iter().try_for_each(|entry| expect_left(&entry.path(), output))
}

fn expect_left(path: &Path, output: &str) -> Result<()> {
    ensure!(
        path.exists() && output.contains(&format!("left {}:", path.display())),
        "{}: {output}",
        path.display()
    );
    Ok(())
}
