//! Checks the files that a worker has kept for a release, before another host gets them.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::PathBuf;

use overlay_deploy::compose::{Fingerprint, sha256};
use tar::{EntryType, Header};

/// The maximum size of an archive: twice that of a mount, to allow for headers.
const MAX_BYTES: u64 = 2 << 30;

/// The permissions of a symbolic link on Linux and on macOS. They are part of a fingerprint, and a host does not keep them.
const LINK_MODES: [u32; 2] = [0o777, 0o755];

struct Entry {
    header: Header,
    link: PathBuf,
    content: Vec<u8>,
}

/// Reads the archive of a kept copy. Returns a new archive of it, if its `name` is its fingerprint, or the SHA-256 of its only file.
pub(super) fn verified(input: &mut dyn Read, name: &str) -> io::Result<Option<Vec<u8>>> {
    let mut entries = BTreeMap::new();
    for entry in tar::Archive::new(input.take(MAX_BYTES)).entries()? {
        let mut entry = entry?;
        let mut content = Vec::new();
        entry.read_to_end(&mut content)?;
        let link = entry.link_name()?.unwrap_or_default().into_owned();
        let path: PathBuf = entry.path()?.components().collect();
        entries.insert(path, Entry { header: entry.header().clone(), link, content });
    }
    io::copy(input, &mut io::sink())?;
    let is_named_right = |only: &Entry| match only.header.entry_type() {
        EntryType::Regular => sha256(&only.content) == name,
        // The user's machine had nothing at that path.
        kind => kind.is_dir() && Fingerprint::default().finish() == name,
    };
    let is_single = entries.len() == 1 && entries.get(&PathBuf::from(name)).is_some_and(is_named_right);
    if !is_single
        && !LINK_MODES.iter().any(|mode| fingerprint(&entries, name, *mode).is_some_and(|sum| sum == name))
    {
        return Ok(None);
    }
    let mut archive = tar::Builder::new(Vec::new());
    for (path, Entry { mut header, link, content }) in entries {
        header.set_size(content.len() as u64);
        match header.entry_type() {
            EntryType::Symlink => archive.append_link(&mut header, path, link)?,
            _ => archive.append_data(&mut header, path, &content[..])?,
        }
    }
    archive.into_inner().map(Some)
}

fn fingerprint(entries: &BTreeMap<PathBuf, Entry>, root: &str, link_mode: u32) -> Option<String> {
    let mut sum = Fingerprint::default();
    for (path, Entry { header, link, content }) in entries {
        let mode = match header.entry_type() {
            EntryType::Regular => 0o100_000 | header.mode().ok()?,
            EntryType::Directory => 0o040_000 | header.mode().ok()?,
            EntryType::Symlink => 0o120_000 | link_mode,
            _ => return None,
        };
        sum.add_entry(path.strip_prefix(root).ok()?, link, mode, content.len() as u64);
        sum.add(content);
    }
    Some(sum.finish())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;
    use crate::commands::compose::up::copies;

    #[test]
    fn only_an_unaltered_copy_passes() {
        for (change, passes) in [
            ("true", true),
            ("echo b >a/b", false),
            ("touch new", false),
            ("chmod +x a.b", false),
            ("ln -sfn / link", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let sh = |line: &str| {
                Command::new("sh").args(["-ec", line]).current_dir(&dir).output().unwrap().stdout
            };
            sh("mkdir -p own/a; cd own; echo a >a/b; echo c >a.b; ln -s a/b link");
            let name = copies::fingerprint(&dir.path().join("own")).unwrap();
            let archive = sh(&format!("(cd own; {change}); mv own {name}; tar -c {name}"));
            let checked = verified(&mut &archive[..], &name).unwrap();
            assert_eq!(checked.is_some(), passes, "{change}");
            if let Some(checked) = checked {
                fs::write(dir.path().join("checked.tar"), checked).unwrap();
                assert_eq!(sh(&format!("rm -r {name}; tar -xf checked.tar; cat {name}/link")), b"a\n");
            }
        }
    }
}
