//! For tests: what earlier releases have stored, and small file systems.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use nix::mount::{MntFlags, umount2};
use tempfile::TempDir;

/// The fixtures. One with the name of a commit was written by that release, and one with the name of a format by a build
/// before the format's release.
pub(crate) const RELEASES: [&str; 16] = [
    "3b8f79e",
    "98b5dfd",
    "format3",
    "format4",
    "format5",
    "173ed4e",
    "9dd4d0e",
    "7b6202d",
    "format6",
    "ce2c40d",
    "format7",
    "eb28f16-level2",
    "eb28f16-level5",
    "eb28f16-level6",
    "eb28f16",
    "format8",
];

/// Unpacks the fixture of a release: see `tests/fixtures/make`.
pub(crate) fn fixture(release: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = format!("{}/../../tests/fixtures/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    run(Command::new("tar").args(["-xzf", &archive, "-C"]).arg(dir.path()));
    dir
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// A file system that is mounted while this value exists.
pub(crate) struct Mount(TempDir);

impl Mount {
    pub(crate) fn tmpfs() -> Self {
        Self::new(&["-t", "tmpfs", "-o", "size=16m"], Path::new("tmpfs"))
    }

    /// An ext4 in a sparse file. While this file system is full, writes to the new one succeed, and fsync(2) fails.
    pub(crate) fn thin_disk(&self) -> Self {
        let image = self.path().join("disk");
        File::create(&image).unwrap().set_len(32 << 20).unwrap();
        run(Command::new("mkfs.ext4").args(["-q", "-b", "4096", "-O", "^has_journal"]).arg(&image));
        Self::new(&["-o", "loop,errors=continue"], &image)
    }

    fn new(options: &[&str], source: &Path) -> Self {
        let dir = tempfile::tempdir().unwrap();
        run(Command::new("mount").args(options).arg(source).arg(dir.path()));
        Self(dir)
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Takes all free space, until the file is shortened.
    pub(crate) fn fill(&self) -> File {
        let mut filler = tempfile::tempfile_in(self.path()).unwrap();
        while filler.write_all(&[1; 1 << 16]).is_ok() {}
        filler
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = umount2(self.path(), MntFlags::MNT_DETACH);
    }
}
