//! Asks a host what it has at the places where a project's data may be. It changes nothing there.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use overlay_deploy::compose::{
    Access, ComposeContainer, FOLDER_LABEL, Footprint, HostSurvey, PLACEHOLDERS, PROJECT_LABEL, Project,
    SurveyedHost,
};
use serde_json::{Value, json};

use super::Host;
use super::files::HELPER_LABEL;
use crate::error::Error;

const SCRIPT: &str = include_str!("places.sh");

/// All containers of a host, of any project or of none.
pub(in crate::commands::compose) fn all_containers(host: &Host) -> Result<Vec<ComposeContainer>, Error> {
    const DOING: &str = "list the containers";
    let inspected: Option<Vec<ComposeContainer>> =
        host.parse(&host.ask(DOING, SCRIPT, &["containers"])?)?;
    let mut containers = inspected.map_or_else(
        || {
            let listed: Option<Vec<Value>> = host.docker_get(DOING, "/containers/json?all=1")?;
            let listed = listed.ok_or_else(|| host.error(DOING, "Docker has no such list"))?;
            host.parse(&Value::from_iter(listed.iter().map(as_inspected)).to_string())
        },
        Ok,
    )?;
    containers.retain(|container| container.label(HELPER_LABEL).is_empty());
    Ok(containers)
}

/// Converts an entry of Docker's list, which waits for no container, to the form of `docker inspect`. The list lacks the restart
/// policy, so each container counts as one that may start again.
fn as_inspected(listed: &Value) -> Value {
    json!({
        "Id": listed["Id"],
        "Name": listed["Names"][0].as_str().unwrap_or_default(),
        "State": {"Status": listed["State"]},
        "Config": {"Image": listed["Image"], "Labels": listed["Labels"]},
        "HostConfig": {"RestartPolicy": {"Name": "always"}},
        "Mounts": listed["Mounts"].as_array().cloned().unwrap_or_default(),
    })
}

/// Completes a survey that has the host's containers, volumes and directory.
pub(super) fn look(
    host: &Host,
    project: &Project,
    footprint: &Footprint,
    survey: &mut HostSurvey,
) -> Result<(), Error> {
    let folders =
        host.ask("ask its Docker", SCRIPT, &["former_folders", &project.name, PROJECT_LABEL, FOLDER_LABEL])?;
    let of_containers =
        survey.containers.iter().filter_map(ComposeContainer::plain_folder).map(PathBuf::from);
    survey.former_folders =
        folders.lines().filter(|it| it.starts_with('/')).map(PathBuf::from).chain(of_containers).collect();

    let mounted = Vec::from_iter(survey.containers.iter().flat_map(ComposeContainer::anonymous_volumes));
    let mut names = project.data_volumes();
    names.extend(mounted.iter().chain(&footprint.anonymous).map(|it| it.name.as_str()));
    let names = Vec::from_iter(names.into_iter().filter(|it| survey.volumes.contains(*it)));
    let listing = if names.is_empty() {
        String::new()
    } else {
        host.ask("inspect volumes", SCRIPT, &[&["volume_paths"], &names[..]].concat())?
    };
    let volumes = BTreeMap::from_iter(listing.lines().filter_map(|line| line.split_once(' ')));

    let paths = project.paths_to_check(survey);
    let paths = Vec::from_iter(paths.iter().filter_map(|path| path.to_str()));
    let skipped = PLACEHOLDERS.map(|name| format!("! -name {name}")).join(" ");
    let arguments =
        ["look", &skipped].into_iter().chain(paths.iter().copied()).chain(volumes.values().copied());
    let found = if paths.is_empty() && volumes.is_empty() {
        String::new()
    } else {
        host.ask_as_root("look for the project's files", SCRIPT, &Vec::from_iter(arguments))?
    };
    let mut answers = found.lines();
    for path in paths.into_iter().map(PathBuf::from) {
        match answers.next() {
            Some("missing") => {}
            Some("content") => _ = survey.paths.insert(path),
            Some("empty") => {
                survey.empty_paths.insert(path.clone());
                survey.paths.insert(path);
            }
            _ => _ = survey.hidden_paths.insert(path),
        }
    }
    let empty = volumes.keys().zip(answers).filter(|(_, answer)| *answer == "empty");
    survey.empty_volumes = empty.map(|(name, _)| (*name).to_owned()).collect();

    if !(names.is_empty() && survey.paths.is_empty() && survey.hidden_paths.is_empty()) {
        let is_own = |id: &str| survey.containers.iter().chain(&survey.spares).any(|it| it.id == id);
        survey.others = all_containers(host)?.into_iter().filter(|it| !is_own(&it.id)).collect();
    }
    follow_links(host, project, survey)
}

/// Finds out whether the host's images have files where their services have had anonymous volumes.
pub(in crate::commands::compose) fn look_into_images(
    host: &Host,
    project: &Project,
    surveyed: &mut SurveyedHost,
) -> Result<(), Error> {
    let paths = surveyed.idle_volume_paths(project);
    let Access::Answered(survey) = &mut surveyed.access else { return Ok(()) };
    for (image, path) in paths {
        let file = host.script(&format!("look into {image}"), SCRIPT, &["image_files", &image, &path])?;
        survey.has_image_files.insert((image, path), !file.is_empty());
    }
    Ok(())
}

/// Resolves symbolic links, because two paths may be one place. Of the containers' mounts, only those in the directories of
/// projects are followed, because any other may be on a file server that hangs.
fn follow_links(host: &Host, project: &Project, survey: &mut HostSurvey) -> Result<(), Error> {
    let own = project.paths_to_check(survey);
    if own.is_empty() {
        return Ok(());
    }
    let is_ours = |path: &&PathBuf| path.iter().any(|name| name == "overlay-compose");
    let mounted = survey.containers.iter().chain(&survey.others).flat_map(ComposeContainer::mounted_paths);
    let paths = BTreeSet::from_iter(own.iter().chain(mounted.filter(is_ours)).filter_map(|it| it.to_str()));
    let arguments = Vec::from_iter(["follow_links"].into_iter().chain(paths.iter().copied()));
    let answers = host.ask_as_root("follow links", SCRIPT, &arguments)?;
    for (path, (state, real)) in
        paths.into_iter().zip(answers.split('\0').filter_map(|it| it.split_once(' ')))
    {
        survey.real_paths.insert(path.into(), real.into());
        if state == "broken" {
            survey.broken_links.insert(path.into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::shell::run_script_in;

    #[test]
    fn only_files_are_content_and_links_are_followed() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().canonicalize().unwrap();
        for file in ["a b/deep/row", "kept/.gitkeep", "disk/lost+found/1"] {
            fs::create_dir_all(dir.join(file).parent().unwrap()).unwrap();
            fs::write(dir.join(file), "x").unwrap();
        }
        symlink("a b", dir.join("link")).unwrap();
        symlink("moved/data", dir.join("broken")).unwrap();
        let run = |words: &[&str]| run_script_in(&dir, SCRIPT, words, b"").unwrap();
        let found = run(&["look", "! -name .gitkeep", "a b", "link", "kept", "disk", "broken", "none"]);
        assert_eq!(found, "content\ncontent\nempty\nempty\nmissing\nmissing\n");
        let followed =
            run(&["follow_links", "link/deep", "broken", "none"]).replace(dir.to_str().unwrap(), "");
        assert_eq!(followed, "whole /a b/deep\0broken /moved/data\0whole /none\0");
    }
}
