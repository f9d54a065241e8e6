//! Brings the project's files to the hosts, with their modes and owners. Nothing that a host has is overwritten, but by `edits`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use overlay_deploy::compose::{ComposeError, DataFolder, Fingerprint, Project, RenderInput};

use super::edits;
use super::listing::walk;
use crate::commands::compose::hosts::Host;
use crate::error::Error;
use crate::shell::process::Feed;

const SCRIPT: &str = concat!(include_str!("sums.sh"), include_str!("copies.sh"));

/// Returns the fingerprint of each path that the hosts get a copy of. Owners and times differ between users, and do not count.
pub(super) fn fingerprints(
    project: &Project,
    services: &BTreeSet<String>,
) -> Result<BTreeMap<PathBuf, String>, ComposeError> {
    let mut sums = BTreeMap::new();
    for service in project.services.values().filter(|service| services.contains(&service.name)) {
        for (path, key) in service.copies() {
            // Docker makes a directory for a mount that has none, but not for a secret.
            let is_needed = key != "volumes";
            let sum =
                if is_needed { path.metadata().and_then(|_| fingerprint(path)) } else { fingerprint(path) };
            let refuse = |error: io::Error| {
                let hint = match error.kind() {
                    io::ErrorKind::FileTooLarge => {
                        "put it into the image, or onto the hosts and mount it by an absolute path"
                    }
                    _ => "check the path, and that you can read it",
                };
                service.error(key, format!("cannot copy {}: {error}", path.display()), hint)
            };
            sums.insert(path.to_owned(), sum.map_err(refuse)?);
        }
    }
    Ok(sums)
}

pub(in crate::commands::compose) fn fingerprint(root: &Path) -> io::Result<String> {
    let mut sum = Fingerprint::default();
    let mut buffer = vec![0; 64 << 10];
    for (path, metadata) in walk(root)? {
        let length = if metadata.is_file() { metadata.len() } else { 0 };
        let link = if metadata.is_symlink() { path.read_link()? } else { PathBuf::new() };
        let name = path.strip_prefix(root).unwrap_or(&path);
        sum.add_entry(name, &link, metadata.mode(), length);
        if metadata.is_file() {
            let mut file = File::open(&path)?;
            while let length @ 1.. = file.read(&mut buffer)? {
                sum.add(&buffer[..length]);
            }
        }
    }
    Ok(sum.finish())
}

/// The project's directory on a host.
pub(in crate::commands::compose) struct Folder<'a> {
    pub(crate) host: &'a Host,
    pub(crate) path: &'a Path,
}

impl Folder<'_> {
    /// Gives the host a copy, unless it has this one. In that case, the origin need not exist.
    pub(super) fn copy(&self, origin: &Path, fingerprint: &str) -> Result<(), Error> {
        let target = self.path.join(RenderInput::COPIES).join(fingerprint);
        let is_present = !self.script("look for a file", &["exists", &target.to_string_lossy()])?.is_empty();
        if is_present { Ok(()) } else { self.fill(origin, &target, "") }
    }

    /// Makes a directory for data, or writes the user's edits into it.
    pub(super) fn begin(&self, folder: &DataFolder) -> Result<(), Error> {
        let DataFolder { path, origin, existing, record, edit } = folder;
        match (edit, existing) {
            (Some(edit), _) => edits::write(&self.host.files(self.path), folder, edit),
            (None, Some(existing)) => self.at(path, "adopt", &existing.to_string_lossy(), &mut |_| Ok(())),
            (None, None) => self.fill(origin, path, &record.to_string_lossy()),
        }
    }

    /// Gives copies or data the label for containers. An edit may have added files without it.
    pub(super) fn label(&self, paths: impl Iterator<Item = PathBuf>, is_edited: bool) -> Result<(), Error> {
        let paths = BTreeSet::from_iter(paths.map(|path| path.display().to_string()));
        if paths.is_empty() {
            return Ok(());
        }
        let is_edited = is_edited.to_string();
        let arguments =
            Vec::from_iter(["label", &is_edited].into_iter().chain(paths.iter().map(String::as_str)));
        self.host.script_as_root("label the project's files for SELinux", SCRIPT, &arguments).map(drop)
    }

    /// Keeps the file from which a container was made.
    pub(super) fn keep_revision(&self, revision: &str, file: &str) -> Result<(), Error> {
        let path = self.path.join(RenderInput::REVISIONS).join(revision);
        let length = file.len().to_string();
        self.at(&path, "keep", &length, &mut |input| input.write_all(file.as_bytes()))
    }

    /// The file of a revision, or an empty text if the host does not have it.
    pub(super) fn revision(&self, revision: &str) -> Result<String, Error> {
        let path = self.path.join(RenderInput::REVISIONS).join(revision);
        self.script("read the former settings", &["show", &path.to_string_lossy()])
    }

    /// Removes the copies and revisions that are not among these names.
    pub(super) fn tidy(&self, used: &BTreeSet<&str>) -> Result<(), Error> {
        let used = Vec::from_iter(used.iter().copied()).join(" ");
        let arguments =
            ["tidy", &self.path.to_string_lossy(), RenderInput::COPIES, RenderInput::REVISIONS, &used];
        self.script(&format!("remove old files from {}", self.path.display()), &arguments).map(drop)
    }

    /// Removes all copies and revisions. Returns whether the directory stays, because it has data.
    pub(crate) fn remove_copies(&self) -> Result<bool, Error> {
        let arguments =
            ["remove_copies", &self.path.to_string_lossy(), RenderInput::COPIES, RenderInput::REVISIONS];
        Ok(!self.script("remove the project's files", &arguments)?.is_empty())
    }

    /// Copies `origin` to a new `target` on the host. `record` is the file that lists what the host has got, or empty.
    fn fill(&self, origin: &Path, target: &Path, record: &str) -> Result<(), Error> {
        let entries = walk(origin)
            .map_err(|error| self.host.error(&format!("get {}", origin.display()), &error.to_string()))?;
        if entries.is_empty() {
            return self.at(target, "make_empty", record, &mut |_| Ok(()));
        }
        self.at(target, "unpack", record, &mut |input| pack(origin, &entries, input))
    }

    fn script(&self, doing: &str, arguments: &[&str]) -> Result<String, Error> {
        self.host.files(self.path).script(doing, SCRIPT, arguments)
    }

    /// Runs a function of the script that makes `target`, unless that exists.
    fn at(&self, target: &Path, function: &str, argument: &str, feed: Feed<'_>) -> Result<(), Error> {
        let target = target.to_string_lossy();
        let arguments = [function, &self.path.to_string_lossy(), &target, argument];
        self.host.files(self.path).create(&format!("write {target}"), SCRIPT, &arguments, feed).map(drop)
    }
}

/// Writes the archive that the script's `unpack` reads. `entries` are those at `origin`, and not none.
fn pack(origin: &Path, entries: &[(PathBuf, Metadata)], output: &mut dyn Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(io::BufWriter::new(output));
    archive.sparse(false);
    for (path, metadata) in entries {
        archive.follow_symlinks(!metadata.is_symlink());
        let name = Path::new("content").iter().chain(path.strip_prefix(origin).unwrap_or(path));
        archive.append_path_with_name(path, PathBuf::from_iter(name))?;
    }
    let mut end = tar::Header::new_gnu();
    end.set_metadata_in_mode(&entries[0].1, tar::HeaderMode::Deterministic);
    end.set_entry_type(tar::EntryType::Regular);
    end.set_size(0);
    archive.append_data(&mut end, "end", io::empty())?;
    archive.into_inner()?.flush()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::shell::run_script_in;

    fn with_files(files: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for file in files {
            fs::create_dir_all(dir.path().join(file).parent().unwrap()).unwrap();
            fs::write(dir.path().join(file), file).unwrap();
        }
        dir
    }

    fn files_in(dir: &Path) -> Vec<String> {
        let files = walk(dir).unwrap().into_iter().filter(|(_, it)| !it.is_dir());
        files.map(|(path, _)| path.strip_prefix(dir).unwrap().display().to_string()).collect()
    }

    #[test]
    fn a_copy_is_whole_or_missing_and_replaces_no_data() {
        let dir = with_files(&["mine/row", "shop/data/a b.part/row"]);
        let [origin, shop] = ["mine", "shop"].map(|it| dir.path().join(it));
        let mut archive = Vec::new();
        pack(&origin, &walk(&origin).unwrap(), &mut archive).unwrap();
        let run = |function, input: &[u8]| {
            run_script_in(dir.path(), SCRIPT, &[function, "shop", "shop/data/a b", "shop/record"], input)
        };
        run("unpack", &archive[..3 * 512]).unwrap_err();
        assert_eq!(files_in(&shop), ["data/a b.part/row"]);
        run("unpack", &archive).unwrap();
        fs::write(shop.join("data/a b/row"), "written").unwrap();
        for function in ["unpack", "make_empty", "adopt", "keep"] {
            run(function, b"").unwrap();
        }
        assert_eq!(files_in(&shop), ["data/a b/row", "data/a b.part/row", "record"]);
        assert_eq!(fs::read_to_string(shop.join("data/a b/row")).unwrap(), "written");
        assert!(fs::read_to_string(shop.join("record")).unwrap().ends_with("  ./row\n"));
        assert_eq!(shop.metadata().unwrap().mode() & 0o777, 0o700);
    }

    #[test]
    fn only_a_link_to_nothing_is_replaced() {
        let dir = with_files(&["first/row", "second/row"]);
        for existing in ["../gone", "../first", "../second"] {
            run_script_in(dir.path(), SCRIPT, &["adopt", "shop", "shop/data", existing], b"").unwrap();
        }
        assert_eq!(fs::read_to_string(dir.path().join("shop/data/row")).unwrap(), "first/row");
    }

    #[test]
    fn tidying_leaves_the_data_and_what_containers_use() {
        let dir = with_files(&[
            "shop/data/row",
            "shop/files/a/x",
            "shop/files/ab",
            "shop/revisions/c",
            "shop/revisions/d",
        ]);
        let shop = dir.path().join("shop");
        let run = |function| {
            run_script_in(dir.path(), SCRIPT, &[function, "shop", "files", "revisions", "ab c"], b"").unwrap()
        };
        run("tidy");
        assert_eq!(files_in(&shop), ["data/row", "files/ab", "revisions/c"]);
        assert_eq!(run("remove_copies"), "kept\n");
        assert_eq!(files_in(&shop), ["data/row"]);
        fs::remove_dir_all(shop.join("data")).unwrap();
        assert_eq!(run("remove_copies") + &run("tidy"), "");
        assert!(!shop.exists());
    }
}
