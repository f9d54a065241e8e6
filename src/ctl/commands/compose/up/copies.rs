//! Brings the project's files to the hosts, with their modes and owners. Nothing that a host has is overwritten, but by `edits`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use overlay_deploy::compose::{ComposeError, DataFolder, Fingerprint, Placing, Project};

use super::edits;
use super::listing::{SUMS, walk};
use crate::commands::compose::hosts::Host;
use crate::error::Error;

/// Makes the project's folder `$1`, which other users of the host cannot enter, and the folder of `$2` in it.
const MAKE_FOLDERS: &str = r#"umask 022; mkdir -p "$1"; chmod 700 "$1"; mkdir -p "${2%/*}"
    if [ -e "$2" ] || [ -L "$2" ]; then exit 0; fi"#;

/// Unpacks an archive to `$2`, and records its files in `$3`, if that is given. An archive that was cut short lacks its last entry.
const UNPACK: &str = r#"rm -rf "$2.part"; mkdir "$2.part"; tar -x -p --numeric-owner -C "$2.part" -f -
    rm "$2.part/end"
    if [ -n "$3" ]; then mkdir -p "${3%/*}"; sums "$2.part/content" >"$3" || rm "$3"; fi
    mv "$2.part/content" "$2"; rmdir "$2.part""#;

/// Makes the empty folder `$2`, and records that in `$3`, if that is given.
const MAKE_EMPTY: &str = r#"if [ -n "$3" ]; then mkdir -p "${3%/*}"; : >"$3"; fi; mkdir "$2""#;

/// Sums up each path that the hosts get a copy of. Owners and times differ between users, and do not count.
pub(super) fn fingerprints(
    project: &Project,
    services: &BTreeSet<String>,
) -> Result<BTreeMap<PathBuf, String>, ComposeError> {
    let mut sums = BTreeMap::new();
    for service in project.services.values().filter(|service| services.contains(&service.name)) {
        for (path, key) in service.copies() {
            // Docker makes a folder for a mount that has none, but not for a secret.
            let is_needed = key != "volumes";
            let sum =
                if is_needed { path.metadata().and_then(|_| fingerprint(path)) } else { fingerprint(path) };
            sums.insert(
                path.to_owned(),
                sum.map_err(|error| {
                    let hint = match error.kind() {
                        io::ErrorKind::FileTooLarge => {
                            "put it into the image, or onto the hosts and mount it by an absolute path"
                        }
                        _ => "check the path, and that you can read it",
                    };
                    ComposeError::of_service(
                        &service.name,
                        key,
                        format!("cannot copy {}: {error}", path.display()),
                        hint,
                    )
                })?,
            );
        }
    }
    Ok(sums)
}

fn fingerprint(root: &Path) -> io::Result<String> {
    let mut sum = Fingerprint::default();
    let mut buffer = vec![0; 64 << 10];
    for (path, metadata) in walk(root)? {
        let length = if metadata.is_file() { metadata.len() } else { 0 };
        let link = if metadata.is_symlink() { path.read_link()? } else { PathBuf::new() };
        let name = path.strip_prefix(root).unwrap_or(&path);
        sum.add(&[name.as_os_str().as_bytes(), b"\0", link.as_os_str().as_bytes(), b"\0"].concat());
        sum.add(&[u64::from(metadata.mode()), length].map(u64::to_le_bytes).concat());
        if metadata.is_file() {
            let mut file = File::open(&path)?;
            while let length @ 1.. = file.read(&mut buffer)? {
                sum.add(&buffer[..length]);
            }
        }
    }
    Ok(sum.finish())
}

/// The project's folder on a host.
pub(super) struct Folder<'a> {
    pub(super) host: &'a Host,
    pub(super) path: &'a Path,
}

impl Folder<'_> {
    /// Gives the host a copy, unless it has this one. In that case, the origin need not exist.
    pub(super) fn copy(&self, origin: &Path, fingerprint: &str) -> Result<(), Error> {
        let target = self.path.join(Placing::COPIES).join(fingerprint);
        let script = r#"if [ -e "$1" ]; then echo present; fi"#;
        let is_present =
            !self.host.script("look for a file", script, &[&target.to_string_lossy()])?.is_empty();
        if is_present { Ok(()) } else { self.fill(origin, &target, "") }
    }

    /// Makes a folder for data, or writes the user's edits into it.
    pub(super) fn begin(&self, folder: &DataFolder) -> Result<(), Error> {
        let DataFolder { path, origin, existing, record, edit } = folder;
        match (edit, existing) {
            (Some(edit), _) => edits::write(self.host, folder, edit),
            (None, Some(existing)) => {
                self.at(path, r#"ln -s "$3" "$2""#, &existing.to_string_lossy(), &mut |_| Ok(()))
            }
            (None, None) => self.fill(origin, path, &record.to_string_lossy()),
        }
    }

    /// Keeps the file from which a container was made.
    pub(super) fn keep_revision(&self, revision: &str, file: &str) -> Result<(), Error> {
        let script = r#"umask 077; cat >"$2.part"; [ "$(wc -c <"$2.part")" = "$3" ]; mv "$2.part" "$2""#;
        let path = self.path.join(Placing::REVISIONS).join(revision);
        let length = file.len().to_string();
        self.at(&path, script, &length, &mut |input| input.write_all(file.as_bytes()))
    }

    pub(super) fn revision(&self, revision: &str) -> Option<String> {
        self.host
            .run("read a file", &["cat", "--", self.path.join(Placing::REVISIONS).join(revision).to_str()?])
            .ok()
    }

    /// Removes the copies and revisions that are not among these names.
    pub(super) fn tidy(&self, used: &BTreeSet<&str>) -> Result<(), Error> {
        let script = r#"cd "$1" 2>/dev/null || exit 0; for path in "$2"/* "$3"/*; do
            case " $4 " in *" ${path##*/} "*) ;; *) chmod -Rf u+w "$path" || true; rm -rf "$path" ;; esac; done"#;
        let used = Vec::from_iter(used.iter().copied()).join(" ");
        self.host
            .script(
                &format!("remove old files from {}", self.path.display()),
                script,
                &[&self.path.to_string_lossy(), Placing::COPIES, Placing::REVISIONS, &used],
            )
            .map(drop)
    }

    /// `record` is the file in which the host records what it has got, or empty.
    fn fill(&self, origin: &Path, target: &Path, record: &str) -> Result<(), Error> {
        let entries = walk(origin)
            .map_err(|error| self.host.error(&format!("get {}", origin.display()), &error.to_string()))?;
        if entries.is_empty() {
            return self.at(target, MAKE_EMPTY, record, &mut |_| Ok(()));
        }
        self.at(target, &format!("{SUMS}\n{UNPACK}"), record, &mut |input| {
            let mut archive = tar::Builder::new(io::BufWriter::new(input));
            archive.sparse(false);
            for (path, metadata) in &entries {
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
        })
    }

    /// Runs a script that makes `target`, unless that exists.
    fn at(
        &self,
        target: &Path,
        script: &str,
        argument: &str,
        feed: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Error> {
        let script = format!("{MAKE_FOLDERS}\n{script}");
        let target = target.to_string_lossy();
        let words = ["sh", "-ec", &script, "sh", &self.path.to_string_lossy(), &target, argument];
        self.host.feed(&format!("write {target}"), &words, feed).map(drop)
    }
}
