//! The Docker that has the user's images, and builds them.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Once, OnceLock};

use overlay_api::text::list;
use overlay_deploy::compose::{Build, Image, ImageTags, Project};

use crate::commands::compose::hosts::{DOCKER, Host};
use crate::commands::compose::source::Source;
use crate::error::{Error, failure};
use crate::output::printable;
use crate::shell::{RunError, process};
use crate::steps::Reporter;

const DEFAULT_SOCKET: &str = "/var/run/docker.sock";
const DEFAULT_DATA_ROOT: &str = "/var/lib/docker";
const PLATFORM_VARIABLE: &str = "DOCKER_DEFAULT_PLATFORM";

/// The Docker that builds the user's images, normally this machine's. If no daemon answers here, the first host builds, and the
/// user is told.
pub(in crate::commands::compose) struct ImageBuilder {
    first_host: Arc<Host>,
    daemon: OnceLock<Daemon>,
    warning: Once,
}

/// What is known of the Docker daemon of this machine.
#[derive(PartialEq)]
enum Daemon {
    Answers,
    Absent,
    /// It is stopped, slow or forbidden, and may have newer images than the hosts.
    Unknown(String),
}

impl Daemon {
    fn find() -> Self {
        let ask = |words: &[&str]| process::ask(Command::new(DOCKER).args(words));
        let has_left_no_trace = || {
            let is_missing =
                |path| Path::new(path).symlink_metadata().is_err_and(|it| it.kind() == ErrorKind::NotFound);
            let address = ask(&["context", "inspect", "--format={{.Endpoints.docker.Host}}"]);
            address.is_ok_and(|it| it.trim().strip_prefix("unix://") == Some(DEFAULT_SOCKET))
                && is_missing(DEFAULT_SOCKET)
                && is_missing(DEFAULT_DATA_ROOT)
        };
        match ask(&["version"]) {
            Ok(_) => Self::Answers,
            Err(RunError::NotStarted(error)) if error.kind() == ErrorKind::NotFound => Self::Absent,
            Err(RunError::Failed { .. }) if has_left_no_trace() => Self::Absent,
            Err(error) => Self::Unknown(error.to_string()),
        }
    }
}

impl ImageBuilder {
    pub(super) fn new(first_host: Arc<Host>) -> Self {
        Self { first_host, daemon: OnceLock::new(), warning: Once::new() }
    }

    /// Builds for one architecture after the other. `options` are Compose's.
    pub(crate) fn build(
        &self,
        source: &Source<'_>,
        project: &Project,
        builds: &[Build<'_>],
        options: &[String],
        progress: &mut dyn Write,
    ) -> Result<(), Error> {
        let elsewhere = |why| format!(" on {}, because {why}", self.first_host.name);
        let place = match self.daemon() {
            Daemon::Answers => String::new(),
            Daemon::Absent => elsewhere("this machine has no Docker daemon"),
            Daemon::Unknown(_) => elsewhere("this machine's Docker does not answer"),
        };
        let files = builds.iter().map(|build| build.file(project).map_err(|error| source.blame(&error)));
        let files = files.collect::<Result<Vec<_>, Error>>()?;
        // A registry gets all the platforms of the file.
        let is_pushed = options.iter().any(|option| option == "--push");
        // If a build fails, no image of older sources may pass for a sibling of the new ones.
        for service in builds.iter().flat_map(|build| &build.services) {
            self.untag(&ImageTags::of(&project.name).sibling(&service.image, "*"))?;
        }
        for (build, file) in builds.iter().zip(files) {
            let names = Vec::from_iter(build.services.iter().map(|service| service.name.as_str()));
            let platform = build.platform(std::env::var(PLATFORM_VARIABLE).ok().as_deref());
            writeln!(
                progress,
                "{}",
                printable(&format!("building {} for {platform}{place}", list(&names, 10)))
            )?;
            source.build(
                &project.name,
                file.as_deref().filter(|_| !is_pushed),
                &names,
                options,
                |command| self.lend(command.env(PLATFORM_VARIABLE, &platform)),
            )?;
            for name in build.services.iter().map(|service| &service.image) {
                if builds.iter().filter(|it| it.services.iter().any(|it| it.image == *name)).count() > 1 {
                    self.tag(name, &ImageTags::of(&project.name).sibling(name, &build.architecture))?;
                }
            }
        }
        Ok(())
    }

    /// Notes that the user has just asked for this build. One that comes from the cache would look as old as it is.
    pub(crate) fn mark_built(&self, project: &str, name: &str, has_arguments: bool) -> Result<(), Error> {
        let tags = ImageTags::of(project);
        self.untag(&tags.built(name, false))?;
        self.untag(&tags.built(name, true))?;
        self.tag(name, &tags.built(name, has_arguments))
    }

    /// Those of the project's images that are the user's.
    pub(super) fn images(
        &self,
        project: &Project,
        reporter: &Reporter,
    ) -> Result<BTreeMap<String, Image>, Error> {
        let mut images = BTreeMap::new();
        if let Daemon::Unknown(cause) = self.daemon() {
            let text = format!(
                "this machine's images are left out, even newer ones, because its Docker does not answer: {cause}"
            );
            self.warning.call_once(|| reporter.warn(text));
        }
        let is_built = |name: &str| project.services.values().any(|it| it.is_built && it.image == name);
        for name in project.images().into_iter().filter(|name| self.is_local() || is_built(name)) {
            images.extend(self.image(&project.name, name)?.map(|image| (name.to_owned(), image)));
        }
        Ok(images)
    }

    /// The image with a name, and its siblings.
    pub(super) fn image(&self, project: &str, name: &str) -> Result<Option<Image>, Error> {
        let Some(mut image) = self.inspect(name)? else { return Ok(None) };
        if image.sibling_tag(project, name).is_some() {
            for tag in self.tags(&ImageTags::of(project).sibling(name, "*"))?.lines() {
                image.siblings.extend(self.inspect(tag)?.filter(|it| it.id != image.id));
            }
        }
        Ok(Some(image))
    }

    fn lend(&self, command: &mut Command) -> Result<(), Error> {
        if self.is_local() { Ok(()) } else { self.first_host.lend_docker(command).map(drop) }
    }

    fn daemon(&self) -> &Daemon {
        self.daemon.get_or_init(Daemon::find)
    }

    fn is_local(&self) -> bool {
        *self.daemon() == Daemon::Answers
    }

    fn inspect(&self, name: &str) -> Result<Option<Image>, Error> {
        if !self.is_local() {
            return self.first_host.image(name);
        }
        // The exit code is the same for all errors. The second text is Podman's.
        let is_missing = |cause: &str| {
            ["no such image", "image not known"].iter().any(|it| cause.to_lowercase().contains(it))
        };
        let image =
            match process::ask(&mut self.docker(&["image", "inspect", "--format={{json .}}", "--", name])?) {
                Ok(json) => serde_json::from_str(&json).map_err(|error| error.to_string()),
                Err(RunError::Failed { cause, .. }) if is_missing(&cause) => Ok(None),
                Err(error) => Err(error.to_string()),
            };
        image.map_err(|cause| self.error(&format!("inspect {name}"), &cause))
    }

    /// The tags that match a pattern, one a line.
    fn tags(&self, pattern: &str) -> Result<String, Error> {
        self.run("list the images", &["image", "ls", "--format={{.Repository}}:{{.Tag}}", "--", pattern])
    }

    fn untag(&self, pattern: &str) -> Result<(), Error> {
        // With a tag, `--force` only lets it go although a container has the image. The layers may be the cache of the next build.
        let remove =
            |tag: &str| self.run("remove a tag", &["rmi", "--force", "--no-prune", "--", tag]).map(drop);
        let tags = self.tags(pattern)?;
        tags.lines().filter(|tag| tag.starts_with(pattern.trim_end_matches('*'))).try_for_each(remove)
    }

    fn tag(&self, name: &str, tag: &str) -> Result<(), Error> {
        let tagged = self.run(&format!("find {name} after its build"), &["tag", "--", name, tag]);
        tagged
            .map(drop)
            .map_err(|error| failure(error.to_string(), "choose a builder that loads its images into Docker"))
    }

    fn run(&self, doing: &str, words: &[&str]) -> Result<String, Error> {
        process::capture(&mut self.docker(words)?, &mut |_| Ok(()))
            .map_err(|error| self.error(doing, &error.to_string()))
    }

    pub(super) fn docker(&self, words: &[&str]) -> Result<Command, Error> {
        let mut command = Command::new(DOCKER);
        self.lend(command.args(words)).map(|()| command)
    }

    fn error(&self, doing: &str, cause: &str) -> Error {
        if !self.is_local() {
            return self.first_host.error(doing, cause);
        }
        let hint = "check that `docker images` works, and run the command again";
        failure(format!("this machine's Docker cannot {doing}: {cause}"), hint)
    }
}
