//! Compares the user's files with their copies that containers can write to, and writes the edits that the plan has.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Command;

use overlay_deploy::compose::{
    Access, ClusterSurvey, Copied, DataFolder, FileSums, FolderEdit, HostSurvey, Project, Seed, path_in,
};

use super::listing::{SUMS, walk};
use crate::commands::compose::hosts::{Host, Logins};
use crate::error::Error;
use crate::shell::process::capture;
use crate::steps;
use crate::system;

/// A larger folder is not compared, since each run would read all of it on both sides.
const MAX_BYTES: u64 = 256 << 20;
const MAX_FILES: usize = 10_000;

/// A file is text if there is no zero among so many of its first bytes.
const TEXT_BYTES: u64 = 8 << 10;

/// Tells of the copy `$1` with the record `$2`. It prints the number of files, whether one is another user's, the record, an empty
/// line, and the sums of the recorded files and of those on its input. So it never reads all of a database. `$3` and `$4` limit the
/// number of files and the size of one.
const COMPARE: &str = r#"
    find -H "$1" ! -type d 2>&1 | head -n "$3" | wc -l
    if [ "$(id -u)" != 0 ] && [ -n "$(find -H "$1" ! -user "$(id -u)" -print -quit 2>&1)" ]; then echo locked; else echo open; fi
    if [ -f "$2" ]; then echo recorded; cat "$2"; else echo unrecorded; fi; echo
    if [ -d "$1" ]; then
        cd "$1" || exit 0
        { cat; sed -n 's/^[^ ]*  \.\//.\//p' "$2" | tr '\n' '\0'; } | sort -zu | xargs -0r sh -c \
            'find "$@" -prune \( -type f -size "-$0" -exec sha256sum {} + -o ! -type d ! -type f -exec printf "other  %s\n" {} + \)' "$4" || true
    elif [ -n "$(find -H "$1" -type f -size "-$4")" ]; then sums "$1" || true; fi"#;

/// Edits the copy `$1` with the record `$2`, and adds to the list of stale containers `$3`. An archive that was cut short lacks its
/// last entry. A container may have written since the plan, so the copy is checked again. A file keeps its inode, which is what a
/// container has mounted. Once the first file is written, the end of the login does not end the script.
const EDIT: &str = r#"
    new=$2.part; chmod -Rf u+w "$new" || true; rm -rf "$new"; mkdir "$new"; tar -x -p --numeric-owner -C "$new" -f -
    [ -f "$new/record" ]; trap 'rm -rf "$new"' EXIT
    if [ "$(cat "$new/record")" = "$(cat "$2")" ]; then exit 0; fi
    if [ "$(sums "$1" | LC_ALL=C sort)" != "$(LC_ALL=C sort "$2")" ]; then
        echo 'it has been written to since the plan was made, and stays as it is' >&2; exit 1
    fi
    trap '' HUP PIPE; cat "$new/stale" >>"$3"; umask 022
    find "$new/content" -type f -exec sh -ec 'copy=$1; start=$2; shift 2; for file; do
        path=$copy${file#"$start"}
        if [ -w "$path" ] && [ -f "$path" ]; then cat "$file" >"$path"
        elif [ -f "$path" ]; then chmod u+w "$path"; cat "$file" >"$path"; chmod u-w "$path"
        else mkdir -p "${path%/*}"; if [ -d "$path" ]; then rmdir "$path"; fi; mv "$file" "$path"; fi
    done' sh "$1" "$new/content" {} +
    mv "$new/record" "$2""#;

/// Finds out what the user has at the paths that containers write to, and what the hosts have there.
pub(super) fn compare(
    logins: &Logins<'_>,
    project: &Project,
    cluster: &mut ClusterSurvey,
) -> Result<(), Error> {
    let folders = project.data_folders();
    cluster.seeds = folders.keys().map(|origin| ((*origin).to_owned(), seed(origin))).collect();
    let has_copy =
        |survey: &HostSurvey, origin: &Path| survey.paths.contains(&project.data_folder_on(survey, origin));
    let asked = cluster.hosts.iter().enumerate().filter_map(|(index, host)| Some((index, host.survey()?)));
    let asked =
        Vec::from_iter(asked.filter(|(_, survey)| folders.keys().any(|origin| has_copy(survey, origin))));
    let answers = steps::try_map(&asked, |(index, survey)| {
        let host = logins.host(*index)?;
        let mut copied = Vec::new();
        for (origin, name) in folders.iter().filter(|(origin, _)| has_copy(survey, origin)) {
            let sums = cluster.seeds[*origin].sums.as_ref().filter(|sums| sums.paths().next().is_some());
            if let Some(sums) = sums {
                let path = project.data_folder_on(survey, origin);
                let record = Copied::record_path(&survey.folder, name);
                copied.push(((*origin).to_owned(), ask(&host, &path, &record, sums)?));
            }
        }
        let list = survey.folder.join(Copied::RECORDS).join(Copied::STALE);
        let stale = host.script("read a file", r#"[ ! -e "$1" ] || cat "$1""#, &[&list.to_string_lossy()])?;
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

/// The user's own database may be huge or unreadable, which must not stop a deployment that does not need it.
fn seed(origin: &Path) -> Seed {
    let Ok(entries) = walk(origin) else { return Seed::default() };
    if entries.is_empty() {
        return Seed { sums: Some(FileSums::default()), ..Seed::default() };
    }
    if entries.len() > MAX_FILES || entries.iter().map(|(_, it)| it.len()).sum::<u64>() > MAX_BYTES {
        return Seed::default();
    }
    let function = SUMS.replace("sha256sum", system::SHA256SUM);
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("{function}\nsums \"$1\""), "sh"]).arg(origin);
    let sums = capture(&mut command, &mut |_| Ok(())).ok().map(|text| FileSums::read(&text));
    let paths = sums.iter().flat_map(FileSums::paths);
    let binary = paths.filter(|path| !is_text(&path_in(origin, path))).map(Path::to_owned).collect();
    Seed { sums, binary }
}

fn is_text(path: &Path) -> bool {
    let mut start = Vec::new();
    // Opening a named pipe would wait for a writer.
    fs::metadata(path).is_ok_and(|it| it.is_file())
        && File::open(path).and_then(|file| file.take(TEXT_BYTES).read_to_end(&mut start)).is_ok()
        && !start.contains(&0)
}

fn ask(host: &Host, path: &Path, record: &Path, own: &FileSums) -> Result<Copied, Error> {
    let script = format!("{SUMS}\n{COMPARE}");
    let path = path.to_string_lossy();
    let limits = [(MAX_FILES + 1).to_string(), format!("{}c", MAX_BYTES + 1)];
    let words = ["sh", "-c", &script, "sh", &path, &record.to_string_lossy(), &limits[0], &limits[1]];
    let output = host.feed(&format!("compare {path}"), &words, &mut |input| {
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

/// Writes the user's files into a host's copy. Several services may ask for the same edit.
pub(super) fn write(host: &Host, folder: &DataFolder, edit: &FolderEdit) -> Result<(), Error> {
    let script = format!("{SUMS}\n{EDIT}");
    let stale = folder.record.with_file_name(Copied::STALE);
    let [path, record, stale] = [&folder.path, &folder.record, &stale].map(|path| path.to_string_lossy());
    let words = ["sh", "-ec", &script, "sh", &path, &record, &stale];
    let feed = &mut |input: &mut dyn Write| {
        let mut archive = tar::Builder::new(io::BufWriter::new(input));
        archive.sparse(false);
        for file in &edit.files {
            archive
                .append_path_with_name(path_in(&folder.origin, file), path_in(Path::new("content"), file))?;
        }
        let containers: String = edit.containers.iter().flat_map(|id| [id, "\n"]).collect();
        for (name, text) in [("stale", containers), ("record", edit.record.to_string())] {
            let mut header = tar::Header::new_gnu();
            header.set_metadata_in_mode(&fs::metadata(&folder.origin)?, tar::HeaderMode::Deterministic);
            header.set_entry_type(tar::EntryType::Regular);
            header.set_size(text.len() as u64);
            archive.append_data(&mut header, name, text.as_bytes())?;
        }
        archive.into_inner()?.flush()
    };
    host.feed(&format!("edit {path}"), &words, feed).map(drop)
}
