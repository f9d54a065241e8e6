//! Asks a host what it has at the places where a project's data may be. It changes nothing there.

use std::collections::BTreeMap;
use std::path::PathBuf;

use overlay_deploy::compose::{
    ComposeContainer, FOLDER_LABEL, HostSurvey, PLACEHOLDERS, PROJECT_LABEL, Project,
};

use super::Host;
use crate::error::{Error, failure};

/// Prints the folders in which plain Compose may have run the project `$1`. Docker remembers the labels of removed containers for
/// its last 256 events. Otherwise only the name tells, since Compose names a project after its folder.
const FORMER_FOLDERS: &str = r#"
    labels='index .Actor.Attributes'
    docker events --since 1 --until 0s -f type=container -f "label=$2=$1" -f label=com.docker.compose.oneoff=False \
        --format "{{if not ($labels \"overlay.compose.revision\")}}{{$labels \"$3\"}}{{end}}" </dev/null || true
    for above in "$HOME" /root /root/* /home/* /opt /opt/* /srv /srv/* /var/www; do
        for file in "$above/$1"/compose.y*ml "$above/$1"/docker-compose.y*ml; do
            if [ -f "$file" ]; then echo "$above/$1"; fi
        done
    done"#;

/// Prints the name and the path of each volume that is a plain folder of Docker's.
const VOLUME_PATHS: &str = r#"docker volume inspect \
    -f '{{if and (eq .Driver "local") (not .Options)}}{{.Name}} {{.Mountpoint}}{{end}}' -- "$@" || true"#;

/// Prints the owner of the project's folder `$1` if this user cannot enter it. Otherwise it prints an empty line, and a word for
/// each path. `$2` has the tests by which `find` skips placeholders. An error of `find` counts as content.
///
/// Of a path that this user cannot see, Docker tells whether it could mount it: it checks that before it looks for the image,
/// which does not exist.
const LOOK: &str = r#"
    if [ -e "$1" ] && [ ! -x "$1" ]; then stat -c %U "$1"; exit; fi
    echo; skipped=$2; shift 2
    for path; do
        if [ -d "$path" ]; then
            file=$(find "$path/" -name lost+found -prune -o ! -type d $skipped -print -quit 2>&1) || file=unknown
            if [ -z "$file" ]; then echo empty; else echo content; fi
        elif [ -f "$path" ] && [ ! -s "$path" ]; then echo empty
        elif [ -e "$path" ]; then echo content
        else case $(LC_ALL=C stat -L "$path" 2>&1) in
            *'No such file'* | *'Not a directory'*) echo missing ;;
            *) mount="type=bind,\"src=$(printf %s "$path" | sed 's/"/""/g')\",dst=/path"
               case $(docker create --pull=never --mount "$mount" "sha256:$(printf %064d 0)" 2>&1) in
                   *'source path does not exist'*) echo missing ;;
                   *) echo hidden ;;
               esac ;;
        esac; fi
    done"#;

/// Completes a survey that has the host's containers, volumes and folder. Only root can look into volumes.
pub(super) fn look(
    host: &Host,
    project: &Project,
    is_root: bool,
    survey: &mut HostSurvey,
) -> Result<(), Error> {
    let folders =
        host.ask("ask its Docker", FORMER_FOLDERS, &[&project.name, PROJECT_LABEL, FOLDER_LABEL])?;
    let of_containers =
        survey.containers.iter().filter_map(ComposeContainer::plain_folder).map(PathBuf::from);
    survey.former_folders =
        folders.lines().filter(|it| it.starts_with('/')).map(PathBuf::from).chain(of_containers).collect();

    let names = Vec::from_iter(project.data_volumes().into_iter().filter(|it| survey.volumes.contains(*it)));
    let listing = if is_root && !names.is_empty() {
        host.ask("inspect volumes", VOLUME_PATHS, &names)?
    } else {
        String::new()
    };
    let volumes = BTreeMap::from_iter(listing.lines().filter_map(|line| line.split_once(' ')));

    let paths = project.paths_to_check(survey);
    let folder = survey.folder.to_string_lossy();
    let paths = Vec::from_iter(paths.iter().filter_map(|path| path.to_str()));
    let skipped = PLACEHOLDERS.map(|name| format!("! -name {name}")).join(" ");
    let arguments =
        [&*folder, &skipped].into_iter().chain(paths.iter().copied()).chain(volumes.values().copied());
    let found = host.ask("look for the project's files", LOOK, &Vec::from_iter(arguments))?;
    let mut answers = found.lines();
    // Data that this user cannot see must not pass for none.
    if let Some(owner) = answers.next().filter(|owner| !owner.is_empty()) {
        let hint = format!("log in on {} as {owner}, who has deployed the project", host.name);
        return Err(failure(format!("{folder} belongs to {owner}"), hint));
    }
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
    Ok(())
}
