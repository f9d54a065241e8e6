//! What one host keeps of a project's releases: the history in `releases/history.json`, their copies in `releases/files`, and
//! their images under tags of ours. The history has secrets, so only the owner of the project's folder can read it.

use std::collections::BTreeSet;
use std::io;

use overlay_deploy::compose::{Footprint, History, Image, ImageTags, Placing};

use crate::commands::compose::hosts::Host;
use crate::commands::compose::up::images::ImageStore;
use crate::error::Error;

/// Finds the folder of the project `$1`, which is `$2` unless that is empty.
const FIND_FOLDER: &str = r#"if [ "$(id -u)" = 0 ]; then base=/var/lib; else base=$HOME/.local/state; fi
    folder=${2:-$base/overlay-compose/$1}"#;

/// Enters the project's folder `$1`, which other users of the host cannot. `discard` also removes folders that nobody may write
/// to, and `duplicate` makes a copy that is whole or missing.
const ENTER: &str = r#"umask 022; mkdir -p "$1"; chmod 700 "$1"; cd "$1"; mkdir -p releases/files
    discard() { chmod -Rf u+w "$1" || true; rm -rf "$1"; }
    duplicate() { [ -e "$2" ] || { discard "$2.part"; cp -a "$1" "$2.part"; mv "$2.part" "$2"; }; }"#;

pub(super) struct Shelf {
    folder: String,
    /// An empty one if the host has none.
    pub(super) history: History,
    /// The fingerprints of the copies that the host keeps for releases.
    pub(super) copies: BTreeSet<String>,
}

impl Shelf {
    pub(super) fn read(host: &Host, project: &str, footprint: &Footprint) -> Result<Self, Error> {
        // A history that this user cannot see must not pass for none.
        let script = r#"echo "$folder"; [ -e "$folder" ] || exit 0; cd "$folder"; [ -e releases/history.json ] || exit 0
            echo $(ls releases/files); cat releases/history.json"#;
        let arguments = [project, footprint.folder.as_deref().unwrap_or_default()];
        let output = host.script("read the releases", &format!("{FIND_FOLDER}\n{script}"), &arguments)?;
        let mut lines = output.lines();
        let folder = lines.next().unwrap_or_default().to_owned();
        let copies = lines.next().unwrap_or_default().split_whitespace().map(str::to_owned).collect();
        // The next history replaces one that is damaged.
        let history = lines.next().and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
        Ok(Self { folder, history, copies })
    }

    pub(super) fn write(&self, host: &Host, history: &History) -> Result<(), Error> {
        let doing = "record the release";
        let json = serde_json::to_string(history).map_err(|error| host.error(doing, &error.to_string()))?;
        let script = r#"umask 077; cd releases; cat >history.part; [ "$(wc -c <history.part)" = "$2" ]
            sync history.part || true; mv history.part history.json"#;
        let words = ["sh", "-ec", &format!("{ENTER}\n{script}"), "sh", &self.folder, &json.len().to_string()];
        host.feed(doing, &words, &mut |input| input.write_all(json.as_bytes())).map(drop)
    }

    /// Keeps the copies and images that the host has of a history's releases, and drops those of earlier ones. `named` has the
    /// images that the project's names stand for there.
    pub(super) fn stock(
        &self,
        host: &Host,
        project: &str,
        history: &History,
        named: &[&Image],
    ) -> Result<(), Error> {
        let parts = || history.releases().flat_map(|release| &release.parts);
        let mut needed =
            BTreeSet::from_iter(parts().flat_map(|part| part.images()).map(|it| it.fingerprint.clone()));
        let store = ImageStore { host, project };
        // A tag would make an earlier image look newer than the current one.
        let current =
            history.releases().take(1).flat_map(|release| &release.parts).flat_map(|part| part.images());
        let current = BTreeSet::from_iter(current.map(|image| &image.fingerprint));
        named
            .iter()
            .filter(|image| current.contains(&image.fingerprint()))
            .try_for_each(|image| store.keep(image))?;
        needed.extend(named.iter().map(|image| image.fingerprint()));
        untag(host, &ImageTags::of(project).unneeded(&tags(host)?, &needed))?;

        let copies = BTreeSet::from_iter(parts().flat_map(|part| part.copies.values()).map(String::as_str));
        let script = r#"copies=$2; shift 2
            for path in releases/files/*; do case " $* " in *" ${path##*/} "*) ;; *) discard "$path" ;; esac; done
            for name; do if [ -e "$copies/$name" ]; then duplicate "$copies/$name" "releases/files/$name"; fi; done"#;
        self.run(
            host,
            "keep the release's files",
            script,
            &[vec![Placing::COPIES], Vec::from_iter(copies)].concat(),
        )
        .map(drop)
    }

    /// Puts a copy where containers mount it. Returns whether the host has it.
    pub(super) fn unpack(&self, host: &Host, copy: &str) -> Result<bool, Error> {
        let script = r#"mkdir -p "$2"; if [ -e "releases/files/$3" ]; then duplicate "releases/files/$3" "$2/$3"; fi
            if [ -e "$2/$3" ]; then echo yes; fi"#;
        Ok(!self.run(host, "restore the release's files", script, &[Placing::COPIES, copy])?.is_empty())
    }

    /// Gets a copy from the shelf of another host.
    pub(super) fn fetch(&self, host: &Host, copy: &str, from: &Self, holder: &Host) -> Result<(), Error> {
        let doing = format!("get the release's files from {}", holder.name);
        let script = format!(
            "{ENTER}\ndiscard releases/part; mkdir releases/part; tar -x -p --numeric-owner -C releases/part -f -"
        );
        let files = format!("{}/releases/files", from.folder);
        let mut fed = Ok(String::new());
        let pack = ["tar", "-c", "--numeric-owner", "-C", &files, "-f", "-", "--", copy];
        let packed = holder.stream("read the release's files", &pack, &mut |archive| {
            let words = ["sh", "-ec", &script, "sh", &self.folder];
            fed = host.feed(&doing, &words, &mut |input| io::copy(archive, input).map(drop));
            Ok(())
        });
        fed.and(packed)?;
        self.run(host, &doing, r#"mv "releases/part/$2" releases/files; rmdir releases/part"#, &[copy])
            .map(drop)
    }

    fn run(&self, host: &Host, doing: &str, script: &str, arguments: &[&str]) -> Result<String, Error> {
        host.script(doing, &format!("{ENTER}\n{script}"), &[&[self.folder.as_str()], arguments].concat())
    }
}

/// Removes all that a host keeps of a project's releases.
pub(in crate::commands::compose) fn forget(
    host: &Host,
    project: &str,
    footprint: &Footprint,
) -> Result<(), Error> {
    let script = r#"[ -d "$folder/releases" ] || exit 0
        chmod -Rf u+w "$folder/releases" || true; rm -rf "$folder/releases"; rmdir "$folder" 2>/dev/null || true"#;
    let arguments = [project, footprint.folder.as_deref().unwrap_or_default()];
    host.script("remove the project's releases", &format!("{FIND_FOLDER}\n{script}"), &arguments)?;
    untag(host, &ImageTags::of(project).own(&tags(host)?))
}

/// The tags of all projects, one a line.
fn tags(host: &Host) -> Result<String, Error> {
    let script = "docker image ls --format '{{.Repository}}:{{.Tag}}' -- \"$1\"";
    host.script("list the images", script, &[ImageTags::REPOSITORY])
}

/// Docker refuses to take the last tag from an image that a container has. That tag goes at a later time.
fn untag(host: &Host, tags: &[&str]) -> Result<(), Error> {
    if tags.is_empty() {
        return Ok(());
    }
    host.script("remove old images", r#"docker rmi -- "$@" >/dev/null 2>&1 || true"#, tags).map(drop)
}
