//! What one host keeps of a project's releases: the history in `releases/history.json`, their copies in `releases/files`, and
//! their images under tags of ours. The history has secrets, so only those who may use Docker can read it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use overlay_deploy::compose::{History, Image, ImageTags, RenderInput, StoredHistory};

use super::verify::verified;
use crate::commands::compose::hosts::{Files, Host, ImageStore};
use crate::error::{Error, failure};

const SCRIPT: &str = concat!(include_str!("../up/sums.sh"), include_str!("release_store.sh"));

/// Where the project's directory has the copies of its releases, and the files that edits have replaced.
pub(in crate::commands::compose) const KEPT_FILES: &str = "releases/files";

pub(super) struct ReleaseStore {
    pub(super) host: Arc<Host>,
    folder: String,
    /// The host's history: empty if it has none, and `None` if it is damaged. The next `up` replaces that.
    pub(super) history: Option<StoredHistory>,
    /// The fingerprints of the copies that the host keeps for releases.
    pub(super) copies: BTreeSet<String>,
}

impl ReleaseStore {
    pub(super) fn read(host: Arc<Host>, folder: &Path) -> Result<Self, Error> {
        let folder = folder.to_string_lossy().into_owned();
        let output = host.files(&folder).script("read the releases", SCRIPT, &["show", &folder])?;
        let copies =
            output.lines().next().unwrap_or_default().split_whitespace().map(str::to_owned).collect();
        let history = match output.split_once('\n') {
            Some((_, json)) => serde_json::from_str(json).ok(),
            None => Some(StoredHistory::default()),
        };
        Ok(Self { host, folder, history, copies })
    }

    pub(super) fn write(&self, history: &StoredHistory) -> Result<(), Error> {
        let doing = "record the release";
        let json =
            serde_json::to_string(history).map_err(|error| self.host.error(doing, &error.to_string()))?;
        let words = ["record", &self.folder, &json.len().to_string()];
        self.files().write(doing, SCRIPT, &words, &json).map(drop)
    }

    /// Keeps the copies and images that the host has of a history's releases, and drops those of earlier ones. `named` has the
    /// images that the project's names stand for there.
    pub(super) fn retain_releases(
        &self,
        project: &str,
        history: &History,
        named: &[&Image],
    ) -> Result<(), Error> {
        let parts = || history.releases().flat_map(|release| &release.parts);
        let mut needed =
            BTreeSet::from_iter(parts().flat_map(|part| part.images()).map(|it| it.fingerprint.clone()));
        let host = &self.host;
        let store = ImageStore { host: Arc::clone(host), project };
        // A tag would make an earlier image look newer than the current one.
        let current =
            history.releases().take(1).flat_map(|release| &release.parts).flat_map(|part| part.images());
        let current = BTreeSet::from_iter(current.map(|image| &image.fingerprint));
        named
            .iter()
            .filter(|image| current.contains(&image.fingerprint()))
            .try_for_each(|image| store.keep(image))?;
        needed.extend(named.iter().map(|image| image.fingerprint()));
        remove_images(host, project, ImageTags::of(project).unneeded(&tags(host)?, &needed))?;

        let copies = parts().flat_map(|part| part.copies.values()).map(String::as_str);
        let edited = history.releases().flat_map(|release| release.edited.contents());
        let names: String = copies.chain(edited).chain(["end"]).flat_map(|name| [name, "\n"]).collect();
        let words = ["stock", &self.folder, RenderInput::COPIES];
        self.files().write("keep the release's files", SCRIPT, &words, &names).map(drop)
    }

    /// Puts a copy where containers mount it. Returns whether the host has it.
    pub(super) fn unpack(&self, copy: &str) -> Result<bool, Error> {
        let words = ["unpack", &self.folder, RenderInput::COPIES, copy];
        Ok(!self.files().write("restore the release's files", SCRIPT, &words, "")?.is_empty())
    }

    /// Gets a copy from the release store of another host. Unless that `is_trusted`, the copy must match its name.
    pub(super) fn fetch(&self, copy: &str, from: &Self, is_trusted: bool) -> Result<(), Error> {
        let doing = format!("get the release's files from {}", from.host.name);
        let altered = || {
            failure(
                format!("the release's files on {} have been altered", from.host.name),
                "run `overlayctl compose up` with the sources of that release",
            )
        };
        let mut fed = Ok(String::new());
        let send = ["send", &from.folder, copy];
        let sent = from.files().stream("read the release's files", SCRIPT, &send, &mut |archive| {
            let words = ["receive", &self.folder];
            let receive = |archive: &mut dyn io::Read| {
                self.files().create(&doing, SCRIPT, &words, &mut |input| io::copy(archive, input).map(drop))
            };
            fed = match is_trusted {
                true => receive(archive),
                false => verified(archive, copy)?
                    .ok_or_else(altered)
                    .and_then(|archive| receive(&mut &archive[..])),
            };
            Ok(())
        });
        fed.and(sent)?;
        self.files().script(&doing, SCRIPT, &["accept", &self.folder, copy]).map(drop)
    }

    fn files(&self) -> Files<'_> {
        self.host.files(&self.folder)
    }
}

/// Removes all that a host keeps of a project's releases.
pub(in crate::commands::compose) fn forget(host: &Host, project: &str, folder: &Path) -> Result<(), Error> {
    host.files(folder).script(
        "remove the project's releases",
        SCRIPT,
        &["forget", &folder.to_string_lossy()],
    )?;
    untag(host, &ImageTags::of(project).own(&tags(host)?))
}

/// The tags of all projects, one a line.
fn tags(host: &Host) -> Result<String, Error> {
    let script = "docker image ls --format '{{.Repository}}:{{.Tag}}' -- \"$1\"";
    host.script("list the images", script, &[ImageTags::REPOSITORY])
}

/// Takes tags from images, with the names that deployments have given to these. An image with a container keeps its names for now.
fn remove_images(host: &Host, project: &str, tags: Vec<&str>) -> Result<(), Error> {
    let (marks, others): (Vec<_>, Vec<_>) = tags.into_iter().partition(|tag| ImageTags::says_named(tag));
    untag(host, &others)?;
    for mark in marks {
        let Some(image) = host.image(mark)? else { continue };
        if host
            .run("list the containers", &["docker", "ps", "-aq", "-f", &format!("ancestor={}", image.id)])?
            .is_empty()
        {
            untag(host, &[ImageTags::of(project).given_names(&image), vec![mark]].concat())?;
        }
    }
    Ok(())
}

/// Removes tags. Docker keeps the last tag of an image that a container uses, so that tag goes later.
fn untag(host: &Host, tags: &[&str]) -> Result<(), Error> {
    if tags.is_empty() {
        return Ok(());
    }
    host.script("remove old images", r#"docker rmi -- "$@" >/dev/null 2>&1 || true"#, tags).map(drop)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;

    use tempfile::TempDir;

    use super::*;
    use crate::shell::{RunError, run_script_in};

    const FOLDER: &str = "my shop";

    fn run(dir: &TempDir, words: &[&str], input: &str) -> Result<String, RunError> {
        run_script_in(dir.path(), SCRIPT, words, input.as_bytes())
    }

    /// A project with data, a history, and the kept copies `one` and `two`.
    fn stocked() -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        for name in ["files/one", "files/two", "data"] {
            let path = dir.path().join(FOLDER).join(name);
            fs::create_dir_all(&path).unwrap();
            fs::write(path.join("file"), name).unwrap();
        }
        run(&dir, &["record", FOLDER, "2"], "{}").unwrap();
        run(&dir, &["stock", FOLDER, "files"], "one\ntwo\nelsewhere\nend\n").unwrap();
        dir
    }

    #[test]
    fn input_that_was_cut_short_changes_nothing() {
        let dir = stocked();
        run(&dir, &["record", FOLDER, "9"], "{\"se").unwrap_err();
        run(&dir, &["stock", FOLDER, "files"], "one\n").unwrap_err();
        assert_eq!(run(&dir, &["show", FOLDER], "").unwrap(), "one two\n{}");
        assert_eq!(dir.path().join("my shop/releases/history.json").metadata().unwrap().mode() & 0o077, 0);
    }

    #[test]
    fn a_needed_copy_comes_back_also_on_another_host() {
        let dir = stocked();
        fs::remove_dir_all(dir.path().join("my shop/files")).unwrap();
        run(&dir, &["stock", FOLDER, "files"], "two\nend\n").unwrap();
        assert_eq!(run(&dir, &["unpack", FOLDER, "files", "one"], "").unwrap(), "");
        run(&dir, &["receive", "other"], &run(&dir, &["send", FOLDER, "two"], "").unwrap()).unwrap();
        assert_eq!(run(&dir, &["unpack", "other", "files", "two"], "").unwrap(), "");
        run(&dir, &["accept", "other", "two"], "").unwrap();
        for folder in [FOLDER, "other"] {
            assert!(dir.path().join(folder).join(KEPT_FILES).join("two").exists());
            assert_eq!(run(&dir, &["unpack", folder, "files", "two"], "").unwrap(), "yes\n");
            assert_eq!(fs::read(dir.path().join(folder).join("files/two/file")).unwrap(), b"files/two");
        }
    }

    #[test]
    fn forgetting_leaves_the_data() {
        let dir = stocked();
        run(&dir, &["forget", FOLDER], "").unwrap();
        assert_eq!(run(&dir, &["show", FOLDER], "").unwrap(), "");
        assert!(dir.path().join("my shop/data/file").exists());
    }

    #[test]
    fn a_directory_that_cannot_be_entered_is_not_taken_for_an_empty_one() {
        let dir = stocked();
        assert_eq!(run(&dir, &["show", "not/there"], "").unwrap(), "");
        run(&dir, &["show", "my shop/data/file/below"], "").unwrap_err();
    }
}
