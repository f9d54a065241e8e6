//! Looks at the places of the data on both hosts, and creates those of the target.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use overlay_api::text::list;
use overlay_deploy::compose::{Copied, CopyContent, CopyKind, DataCopy, FreeSpace, MovePlan};
use serde::Deserialize;

use super::data;
use super::helper::Helper;
use crate::commands::compose::hosts::{Host, all_containers};
use crate::commands::compose::lock::ProjectLock;
use crate::commands::compose::source::Source;
use crate::error::{Error, failure};
use crate::steps;
use crate::steps::Reporter;

const SCRIPT: &str = include_str!("places.sh");

/// The output of `docker volume inspect`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Volume {
    name: String,
    driver: String,
    labels: Option<BTreeMap<String, String>>,
    options: Option<BTreeMap<String, String>>,
}

impl Volume {
    /// The directory of the host that it stands for, if it is a bind mount.
    fn folder(&self) -> Option<&str> {
        let options = self.options.as_ref()?;
        let is_bind = options.get("o")?.split(',').any(|it| it == "bind" || it == "rbind");
        options.get("device").map(String::as_str).filter(|it| is_bind && it.starts_with('/'))
    }
}

/// The data on the source host.
pub(super) struct Origin {
    pub(super) helper: Helper,
    /// What each copy has.
    pub(super) contents: Vec<CopyContent>,
    /// The path of each copy without links.
    pub(super) real_paths: Vec<String>,
    volumes: Vec<Volume>,
}

impl Origin {
    /// Looks at both hosts, and checks that the data can go from the one to the other. It leaves nothing behind.
    pub(super) fn inspect(
        source: &Source<'_>,
        plan: &MovePlan,
        [from, to]: [&Arc<Host>; 2],
    ) -> Result<Self, Error> {
        let project = &plan.project.name;
        let copies = &plan.copies;
        let names = Vec::from_iter(copies.iter().filter(|it| it.is_volume()).map(|it| it.from.as_str()));
        let script = r#"if [ $# = 0 ]; then echo []; else docker volume inspect -- "$@"; fi"#;
        let volumes: Vec<Volume> = from.parse(&from.script("inspect the volumes", script, &names)?)?;
        let mut sides = steps::try_map(&[(plan.source, from), (plan.target, to)], |(index, host)| {
            let is_source = *index == plan.source;
            let places =
                Vec::from_iter(copies.iter().map(|it| if is_source { it.from.as_str() } else { &it.to }));
            let real_paths =
                host.ask_as_root("follow links", SCRIPT, &[&["real_paths"], &places[..]].concat())?;
            let real_paths = Vec::from_iter(real_paths.lines().map(str::to_owned));
            plan.check_users(*index, &all_containers(host)?, &real_paths)
                .map_err(|error| source.blame(&error))?;
            let present = Vec::from_iter((0..copies.len()).filter(|n| is_source || copies[*n].is_on_target));
            let helper = Helper::start(
                host,
                project,
                present.iter().map(|n| Helper::mount(*n, places[*n], false)).collect(),
            )?;
            let contents =
                BTreeMap::from_iter(present.iter().copied().zip(data::measure(&helper, &present)?));
            Ok((helper, contents, real_paths))
        })?;
        let (reader, theirs, _) = sides.remove(1);
        let filled = Vec::from_iter(theirs.iter().filter(|(_, it)| !it.is_empty).map(|(n, _)| *n));
        check_old_copies(source, plan, &reader, &filled)?;
        let (helper, ours, real_paths) = sides.remove(0);
        let origin = Self { helper, contents: ours.into_values().collect(), real_paths, volumes };
        let theirs = Vec::from_iter((0..copies.len()).map(|n| theirs.get(&n).copied()));
        plan.check_contents(&origin.contents, &theirs, &origin.free_space(to, copies)?)
            .map_err(|error| source.blame(&error))?;
        Ok(origin)
    }

    /// How many bytes are copied.
    pub(super) fn bytes(&self) -> u64 {
        self.contents.iter().map(|content| content.bytes).sum()
    }

    /// Gives each copy an empty place on the target, and returns a helper that can write there.
    pub(super) fn make_room(
        &self,
        source: &Source<'_>,
        plan: &MovePlan,
        to: &Arc<Host>,
        reporter: &Reporter,
        lock: &ProjectLock,
    ) -> Result<Helper, Error> {
        let helper = self.create(plan, to)?;
        let copies = &plan.copies;
        // Only now can a volume show that its driver has content for it, and a path that the login could not see.
        let contents = data::measure(&helper, &Vec::from_iter(0..copies.len()))?;
        let filled = Vec::from_iter((0..copies.len()).filter(|n| !contents[*n].is_empty));
        if let Some(foreign) = filled.iter().map(|n| &copies[*n]).find(|copy| copy.leftover.is_none()) {
            return Err(source.blame(&plan.occupied(foreign)));
        }
        // The images may have taken long since the first check.
        check_old_copies(source, plan, &helper, &filled)?;
        data::check_apart(&self.helper, &helper, copies)?;
        if !filled.is_empty() {
            let titles = list(&Vec::from_iter(filled.iter().map(|n| &copies[*n].title)), 5);
            reporter.say(&to.name, format!("deleting the earlier copy of {titles}"));
            lock.check()?;
            data::empty(&helper, &filled)?;
        }
        self.copy_records(plan, to).map(|()| helper)
    }

    fn create(&self, plan: &MovePlan, to: &Arc<Host>) -> Result<Helper, Error> {
        let project = &plan.project.name;
        let folder = folder(plan, plan.target);
        for (copy, content) in plan.copies.iter().zip(&self.contents).filter(|(copy, _)| !copy.is_on_target) {
            if let Some(path) = self.path_of(copy) {
                make_path(to, folder, Path::new(path), content.kind)?;
            }
            if let Some(volume) = self.volume(copy) {
                let mut words = vec![format!("--driver={}", volume.driver)];
                for (option, pairs) in [("label", &volume.labels), ("opt", &volume.options)] {
                    words.extend(
                        pairs.iter().flatten().map(|(key, value)| format!("--{option}={key}={value}")),
                    );
                }
                let words = Vec::from_iter(words.iter().map(String::as_str).chain(["--", &volume.name]));
                to.script(&format!("create {}", copy.title), r#"docker volume create "$@""#, &words)?;
            }
        }
        Helper::start(
            to,
            project,
            plan.copies.iter().enumerate().map(|(n, it)| Helper::mount(n, &it.to, true)).collect(),
        )
    }

    /// Passes on which of the user's files the project's directories have got, so that `up` can go on bringing edits.
    fn copy_records(&self, plan: &MovePlan, to: &Host) -> Result<(), Error> {
        let source = self.helper.host.files(folder(plan, plan.source));
        let target = to.files(folder(plan, plan.target));
        for copy in plan.copies.iter().filter(|copy| copy.name.starts_with('.')) {
            let [old, new] =
                [plan.source, plan.target].map(|host| Copied::record_path(folder(plan, host), &copy.name));
            let doing = format!("copy the record of {}", copy.name);
            let record = source.script(&doing, SCRIPT, &["read_record", &old.to_string_lossy()])?;
            target.write(&doing, SCRIPT, &["write_record", &new.to_string_lossy()], &record)?;
        }
        Ok(())
    }

    fn volume(&self, copy: &DataCopy) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name == copy.from)
    }

    /// The path of a copy on the target, unless Docker chooses it.
    fn path_of<'a>(&'a self, copy: &'a DataCopy) -> Option<&'a str> {
        self.volume(copy).map_or(Some(&copy.to), Volume::folder)
    }

    fn free_space(&self, to: &Host, copies: &[DataCopy]) -> Result<Vec<FreeSpace>, Error> {
        let paths = Vec::from_iter(copies.iter().map(|copy| self.path_of(copy).unwrap_or_default()));
        to.script("find out how much room it has", SCRIPT, &[&["free_space"], &paths[..]].concat())?
            .lines()
            .map(|line| to.parse(line))
            .collect()
    }
}

/// Checks that nothing was written to the old copies among these mounts of a helper on the target.
fn check_old_copies(
    source: &Source<'_>,
    plan: &MovePlan,
    helper: &Helper,
    mounts: &[usize],
) -> Result<(), Error> {
    for number in mounts {
        let copy = &plan.copies[*number];
        let newer = match &copy.old_since {
            Some(time) => {
                let arguments = ["newer_files", &number.to_string(), time];
                helper.script("look for newer files in the old copy", SCRIPT, &arguments)?
            }
            None => String::new(),
        };
        plan.check_old_copy(copy, &Vec::from_iter(newer.lines())).map_err(|error| source.blame(&error))?;
    }
    Ok(())
}

/// The project's directory on a host.
fn folder(plan: &MovePlan, host: usize) -> &Path {
    plan.after.hosts[host].survey().map_or(Path::new(""), |survey| &survey.folder)
}

/// Makes an empty directory or file, unless the path exists. Where the login may not write, Docker does.
fn make_path(host: &Host, folder: &Path, path: &Path, kind: CopyKind) -> Result<(), Error> {
    let doing = format!("create {}", path.display());
    let kind = if kind == CopyKind::File { "file" } else { "folder" };
    let arguments = ["make_on_host", &path.to_string_lossy(), kind, &folder.to_string_lossy()];
    let made = host.files(folder).write(&doing, SCRIPT, &arguments, "");
    made.or_else(|_| host.ask_as_root(&doing, SCRIPT, &arguments)).map(drop)
}

/// Checks that the target has the ports free that the containers take of their own host. After the switch, that would be too late.
pub(super) fn check_host_ports(plan: &MovePlan, to: &Host) -> Result<(), Error> {
    for (protocol, port) in plan.host_ports() {
        let script = r#"if command -v ss >/dev/null; then ss -Hln "--$1" "sport = :$2"; fi"#;
        if !to
            .script("list its ports", script, &[&protocol.to_string(), &port.to_string()])?
            .trim()
            .is_empty()
        {
            let cause = format!("{port}/{protocol} is in use on {}", to.name);
            return Err(failure(cause, "stop the program that has the port, or choose another node"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::run_script_in;

    /// Makes an old copy, prints a time after that, and returns when new files get a later one.
    const OLD_COPY: &str = r#"mkdir -p 0/sub outside; echo a >0/sub/row; echo b >outside/dump; touch stop
        until touch now; [ -n "$(find now -newer stop)" ]; do :; done; date -r stop +%s.%N"#;

    #[test]
    fn all_that_an_old_copy_has_gained_is_found() {
        for (change, expected) in [
            ("cat 0/sub/row; touch 0/.overlay-move", ""),
            ("rm 0/sub/row", ""),
            ("echo b >>0/sub/row", "./sub/row"),
            ("cp -p outside/dump '0/a b'", "./a b"),
            ("mv outside/dump 0/sub", "./sub/dump"),
            ("mv outside 0", "./outside"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let run = |script, words: &[&str]| run_script_in(dir.path(), script, words, b"");
            let time = run(OLD_COPY, &[]).unwrap();
            run(change, &[]).unwrap();
            assert_eq!(run(SCRIPT, &["newer_files", "0", time.trim()]).unwrap().trim(), expected, "{change}");
            run(SCRIPT, &["newer_files", "unreadable", time.trim()]).unwrap_err();
        }
    }

    #[test]
    fn making_a_place_keeps_what_is_there() {
        let dir = tempfile::tempdir().unwrap();
        let run = |words: &[&str], input: &[u8]| run_script_in(dir.path(), SCRIPT, words, input).unwrap();
        run(&["write_record", "shop/a b"], b"kept");
        run(&["make_on_host", "shop/a b", "file", "shop"], b"");
        assert_eq!(run(&["read_record", "shop/a b"], b""), "kept");
        std::os::unix::fs::symlink("gone", dir.path().join("shop/data")).unwrap();
        run(&["make_on_host", "shop/data", "folder", "shop"], b"");
        assert!(dir.path().join("shop/data").is_dir());
    }
}
