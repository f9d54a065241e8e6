//! The Docker that has the user's images, and builds them.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;

use overlay_deploy::compose::{ComposeService, Engine, Image, ImageTags, Project};

use crate::commands::compose::hosts::{DOCKER, Host};
use crate::commands::compose::source::Source;
use crate::error::{Error, failure};
use crate::shell::RunError;
use crate::shell::process::{ask, capture};

/// This machine's Docker. If it has only Docker's command line, the first host builds.
pub(in crate::commands::compose) struct Workshop {
    first_host: Arc<Host>,
    is_local: bool,
}

impl Workshop {
    pub(super) fn find(first_host: Arc<Host>) -> Self {
        Self { first_host, is_local: ask(Command::new(DOCKER).arg("version")).is_ok() }
    }

    /// Builds for the first host's architecture, unless the file or the user names a platform. `options` are Compose's.
    pub(crate) fn build(
        &self,
        source: &Source<'_>,
        services: &[&ComposeService],
        options: &[String],
    ) -> Result<(), Error> {
        let host = &self.first_host;
        let script = r#"docker info -f '{"Architecture": {{json .Architecture}}}'"#;
        let engine: Engine = host.parse(&host.ask("ask its Docker", script, &[])?)?;
        source.build(
            &Vec::from_iter(services.iter().map(|service| service.name.as_str())),
            options,
            |command| {
                if std::env::var_os("DOCKER_DEFAULT_PLATFORM").is_none()
                    && services.iter().all(|service| service.platform.is_none())
                {
                    command.env("DOCKER_DEFAULT_PLATFORM", format!("linux/{}", engine.image_architecture()));
                }
                self.lend(command)
            },
        )
    }

    /// Notes that the user has just asked for this build. One that comes from the cache would look as old as it is.
    pub(crate) fn mark_built(&self, project: &str, name: &str, has_arguments: bool) -> Result<(), Error> {
        let tags = ImageTags::of(project);
        // At most one of them exists.
        self.docker(&["rmi", "--", &tags.built(name, false), &tags.built(name, true)])?.ok();
        let tagged = self.docker(&["tag", "--", name, &tags.built(name, has_arguments)])?;
        tagged.map(drop).map_err(|cause| {
            failure(
                format!("cannot find {name} after its build: {cause}"),
                "choose a builder that loads its images into Docker",
            )
        })
    }

    /// Those of the project's images that are the user's.
    pub(super) fn images(&self, project: &Project) -> Result<BTreeMap<String, Image>, Error> {
        let is_built = |name: &str| project.services.values().any(|it| it.is_built && it.image == name);
        let mut images = BTreeMap::new();
        for name in project.images().into_iter().filter(|name| self.is_local || is_built(name)) {
            images.extend(self.image(name)?.map(|image| (name.to_owned(), image)));
        }
        Ok(images)
    }

    pub(super) fn image(&self, name: &str) -> Result<Option<Image>, Error> {
        if !self.is_local {
            return self.first_host.image(name);
        }
        let json = self.docker(&["image", "inspect", "--format={{json .}}", "--", name])?;
        Ok(json.ok().and_then(|json| serde_json::from_str(&json).ok()))
    }

    pub(super) fn lend(&self, command: &mut Command) -> Result<(), Error> {
        if self.is_local { Ok(()) } else { self.first_host.lend_docker(command).map(drop) }
    }

    /// Returns what a command of Docker prints, or why it has failed.
    fn docker(&self, words: &[&str]) -> Result<Result<String, RunError>, Error> {
        let mut command = Command::new(DOCKER);
        self.lend(command.args(words))?;
        Ok(capture(&mut command, &mut |_| Ok(())))
    }
}
