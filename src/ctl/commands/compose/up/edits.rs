//! Compares the user's files with their copies that containers can write to, and writes the edits that the plan has.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use overlay_deploy::compose::{
    Access, ClusterSurvey, Copied, DataFolder, FileSums, FolderEdit, HostSurvey, Project, Seed, path_in,
};

use super::listing::walk;
use crate::commands::compose::history::KEPT_FILES;
use crate::commands::compose::hosts::{Files, Logins};
use crate::error::Error;
use crate::shell::process::capture;
use crate::steps;
use crate::system;

/// The maximum size of a directory that is compared, since each run reads all of it on both sides.
const MAX_BYTES: u64 = 256 << 20;
const MAX_FILES: usize = 10_000;

/// The number of leading bytes without a zero that make a file count as text.
const TEXT_BYTES: u64 = 8 << 10;

const SCRIPT: &str = concat!(include_str!("sums.sh"), include_str!("edits.sh"));

/// Returns what the user has at the paths that containers write to.
pub(super) fn seeds(project: &Project) -> BTreeMap<PathBuf, Seed> {
    project.data_folders().into_keys().map(|origin| (origin.to_owned(), seed(origin))).collect()
}

/// Finds out what the hosts have in their copies of the cluster's seeds.
pub(in crate::commands::compose) fn ask_hosts(
    logins: &Logins<'_>,
    project: &Project,
    cluster: &mut ClusterSurvey,
) -> Result<(), Error> {
    let folders = project.data_folders();
    let has_copy =
        |survey: &HostSurvey, origin: &Path| survey.paths.contains(&project.data_folder_on(survey, origin));
    let asked = cluster.hosts.iter().enumerate().filter_map(|(index, host)| Some((index, host.survey()?)));
    let asked =
        Vec::from_iter(asked.filter(|(_, survey)| folders.keys().any(|origin| has_copy(survey, origin))));
    let answers = steps::try_map(&asked, |(index, survey)| {
        let host = logins.host(*index)?;
        let files = host.files(&survey.folder);
        let mut copied = Vec::new();
        for (origin, name) in folders.iter().filter(|(origin, _)| has_copy(survey, origin)) {
            let sums = cluster.seeds.get(*origin).and_then(|seed| seed.sums.as_ref());
            if let Some(sums) = sums.filter(|sums| sums.paths().next().is_some()) {
                let path = project.data_folder_on(survey, origin);
                let record = Copied::record_path(&survey.folder, name);
                copied.push(((*origin).to_owned(), ask(&files, &path, &record, sums)?));
            }
        }
        let list = survey.folder.join(Copied::RECORDS).join(Copied::STALE);
        let stale = files.script("read a file", SCRIPT, &["stale", &list.to_string_lossy()])?;
        Ok((*index, copied, BTreeSet::from_iter(stale.lines().map(str::to_owned))))
    })?;
    for (index, copied, stale) in answers {
        if let Access::Answered(survey) = &mut cluster.hosts[index].access {
            survey.copied.extend(copied);
            survey.stale = stale;
        }
    }
    Ok(())
}

/// Returns the checksums of the user's files at a path. A huge or unreadable database has none, and stops no deployment.
fn seed(origin: &Path) -> Seed {
    let Ok(entries) = walk(origin) else { return Seed::default() };
    if entries.is_empty() {
        return Seed { sums: Some(FileSums::default()), ..Seed::default() };
    }
    if entries.len() > MAX_FILES || entries.iter().map(|(_, it)| it.len()).sum::<u64>() > MAX_BYTES {
        return Seed::default();
    }
    let mut command = Command::new("sh");
    command.args(["-ec", SCRIPT, "sh", "sums"]).arg(origin).env("SHA256SUM", system::SHA256SUM);
    let sums = capture(&mut command, &mut |_| Ok(())).ok().map(|text| FileSums::read(&text));
    let paths = sums.iter().flat_map(FileSums::paths);
    let binary = paths.filter(|path| !is_text(&path_in(origin, path))).map(Path::to_owned).collect();
    Seed { sums, binary, is_of_release: false }
}

fn is_text(path: &Path) -> bool {
    let mut start = Vec::new();
    // Opening a named pipe would wait for a writer.
    fs::metadata(path).is_ok_and(|it| it.is_file())
        && File::open(path).and_then(|file| file.take(TEXT_BYTES).read_to_end(&mut start)).is_ok()
        && !start.contains(&0)
}

fn ask(files: &Files<'_>, path: &Path, record: &Path, own: &FileSums) -> Result<Copied, Error> {
    let path = path.to_string_lossy();
    let limits = [(MAX_FILES + 1).to_string(), format!("{}c", MAX_BYTES + 1)];
    let words = ["compare", &path, &record.to_string_lossy(), &limits[0], &limits[1]];
    let output = files.feed_script(&format!("compare {path}"), SCRIPT, &words, &mut |input| {
        let names = own.paths().flat_map(|name| [&b"./"[..], name.as_os_str().as_bytes(), b"\0"]);
        input.write_all(&Vec::from_iter(names).concat())
    })?;
    let (head, found) = output.split_once("\n\n").unwrap_or_default();
    let mut lines = head.splitn(4, '\n');
    let count = lines.next().and_then(|count| count.trim().parse().ok()).unwrap_or(usize::MAX);
    let is_locked = lines.next() != Some("open");
    let record = (lines.next() == Some("recorded")).then(|| FileSums::read(lines.next().unwrap_or_default()));
    Ok(Copied { record, found: FileSums::read(found), count, is_locked })
}

/// Writes an edit into a host's copy. Several services may ask for the same edit.
pub(super) fn write(files: &Files<'_>, folder: &DataFolder, edit: &FolderEdit) -> Result<(), Error> {
    let stale = folder.record.with_file_name(Copied::STALE);
    let kept = folder.record.with_file_name("..").join(KEPT_FILES);
    let [path, record, stale, kept] =
        [&folder.path, &folder.record, &stale, &kept].map(|path| path.to_string_lossy());
    let words = ["edit", &path, &record, &stale, &kept];
    files
        .feed_script(&format!("edit {path}"), SCRIPT, &words, &mut |input| pack(&folder.origin, edit, input))
        .map(drop)
}

fn pack(origin: &Path, edit: &FolderEdit, output: &mut dyn Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(io::BufWriter::new(output));
    archive.sparse(false);
    for file in edit.files.paths().filter(|_| !edit.is_of_release) {
        archive.append_path_with_name(path_in(origin, file), path_in(Path::new("content"), file))?;
    }
    let lists = [
        ("stale", edit.containers.iter().flat_map(|id| [id, "\n"]).collect()),
        ("files", edit.files.to_string()),
        ("replaced", edit.replaced.to_string()),
        ("record", edit.record.to_string()),
    ];
    for (name, text) in lists {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(text.len() as u64);
        archive.append_data(&mut header, name, text.as_bytes())?;
    }
    archive.into_inner()?.flush()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use tempfile::TempDir;

    use super::*;
    use crate::shell::{RunError, run_script_in};

    const ADDED: &str = "sub/-it's  .new $x ";

    /// The user has changed `a` and added a file. Returns the edit for the host's copy, and the one that takes it back.
    fn edited() -> (TempDir, FolderEdit, FolderEdit) {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [("copy/a", "one"), ("own/a", "two"), (&format!("own/{ADDED}"), "new")] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let [before, after] = ["copy", "own"].map(|name| sums(&dir, name));
        fs::write(dir.path().join("record"), before.to_string()).unwrap();
        let replaced = FileSums::read(&format!("{before}absent  ./{ADDED}\n"));
        let containers = vec!["id".to_owned()];
        let forth =
            FolderEdit { files: after.clone(), replaced, record: after, is_of_release: false, containers };
        let back = FolderEdit { containers: forth.containers.clone(), ..forth.reversed() };
        assert_eq!(back.record, before);
        (dir, forth, back)
    }

    fn sums(dir: &TempDir, name: &str) -> FileSums {
        seed(&dir.path().join(name)).sums.unwrap()
    }

    fn apply(dir: &TempDir, edit: &FolderEdit, length: usize) -> Result<String, RunError> {
        let mut archive = Vec::new();
        pack(&dir.path().join("own"), edit, &mut archive).unwrap();
        archive.truncate(length);
        run_script_in(dir.path(), SCRIPT, &["edit", "copy", "record", "stale", "kept"], &archive)
    }

    #[test]
    fn an_edit_goes_back_and_forth_without_the_users_files() {
        let (dir, forth, back) = edited();
        let inode = || dir.path().join("copy/a").metadata().unwrap().ino();
        let mounted = inode();
        apply(&dir, &forth, usize::MAX).unwrap();
        assert_eq!(sums(&dir, "copy"), forth.record);
        fs::remove_dir_all(dir.path().join("own")).unwrap();
        for edit in [&back, &back, &FolderEdit { is_of_release: true, ..forth }] {
            apply(&dir, edit, usize::MAX).unwrap();
            assert_eq!((&sums(&dir, "copy"), inode()), (&edit.record, mounted));
        }
        assert_eq!(run_script_in(dir.path(), SCRIPT, &["stale", "stale"], b"").unwrap(), "id\n".repeat(3));
    }

    #[test]
    fn what_a_container_has_written_is_neither_replaced_nor_removed() {
        for written in ["a", ADDED] {
            let (dir, forth, back) = edited();
            apply(&dir, &forth, usize::MAX).unwrap();
            fs::write(dir.path().join("copy").join(written), "row").unwrap();
            let before = [sums(&dir, "copy"), sums(&dir, "kept")];
            assert!(apply(&dir, &back, usize::MAX).unwrap_err().to_string().contains("has been written to"));
            assert_eq!([sums(&dir, "copy"), sums(&dir, "kept")], before);
        }
    }

    #[test]
    fn an_edit_arrives_beside_what_a_container_has_written_and_follows_no_link_of_it() {
        let (dir, forth, back) = edited();
        fs::write(dir.path().join("copy/other"), "row").unwrap();
        apply(&dir, &forth, usize::MAX).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("copy/a")).unwrap(), "two");
        fs::rename(dir.path().join("copy/sub"), dir.path().join("outside")).unwrap();
        std::os::unix::fs::symlink("../outside", dir.path().join("copy/sub")).unwrap();
        assert!(apply(&dir, &back, usize::MAX).unwrap_err().to_string().contains("has been written to"));
    }

    #[test]
    fn nothing_changes_without_all_of_the_content() {
        let (dir, forth, back) = edited();
        for length in (0..12).map(|blocks| blocks * 512) {
            apply(&dir, &forth, length).unwrap_err();
        }
        apply(&dir, &FolderEdit { is_of_release: true, ..forth }, usize::MAX).unwrap_err();
        assert_eq!(sums(&dir, "copy"), back.record);
    }

    #[test]
    fn a_comparison_counts_all_files_and_reads_only_the_known_ones() {
        let (dir, _, FolderEdit { record, .. }) = edited();
        fs::write(dir.path().join("copy/database"), "rows").unwrap();
        let compare = |record, names| {
            run_script_in(dir.path(), SCRIPT, &["compare", "copy", record, "9", "9c"], names).unwrap()
        };
        assert_eq!(compare("record", b"./b\0"), format!("2\nopen\nrecorded\n{record}\n{record}"));
        assert_eq!(compare("missing", b"./a\0"), format!("2\nopen\nunrecorded\n\n{record}"));
    }
}
