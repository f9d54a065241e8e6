//! Runs the hooks `post_start` and `pre_stop` where this command, and not Compose, starts or stops a container. They are those
//! that the container was deployed with, so no file of the user is needed.

use std::path::Path;

use overlay_api::routes;
use overlay_api::text::list;
use overlay_deploy::compose::{ComposeContainer, Hook, PROJECT_LABEL, RenderInput, SurveyedHost};

use super::clients::Clients;
use super::hosts::Host;
use crate::error::{Error, failure};
use crate::shell::process::capture;
use crate::steps;

impl Clients<'_> {
    /// Runs `pre_stop` in those of the containers that run. A failure is only reported: the hook is part of the container, so no
    /// change of the file could ever get rid of it.
    pub(super) fn pre_stop(self, host: &Host, containers: &[&ComposeContainer]) {
        let running = Vec::from_iter(containers.iter().filter(|container| container.status() == "running"));
        for result in steps::map(&running, |container| self.run_hooks(host, container, "pre_stop")) {
            if let Err(error) = result {
                self.reporter.warn(format!("{error}; the container stops all the same"));
            }
        }
    }

    /// Runs `post_start` in a container that has just started.
    pub(super) fn post_start(self, host: &Host, container: &ComposeContainer) -> Result<(), Error> {
        self.run_hooks(host, container, "post_start")
    }

    fn run_hooks(self, host: &Host, container: &ComposeContainer, key: &str) -> Result<(), Error> {
        if Hook::is_in(container) == Some(false) {
            return Ok(());
        }
        for hook in &self.read_hooks(host, container, key)? {
            self.reporter.say(&host.name, format!("running {key} in {}", container.name()));
            exec(host, container, hook, key)?;
        }
        Ok(())
    }

    fn read_hooks(self, host: &Host, container: &ComposeContainer, key: &str) -> Result<Vec<Hook>, Error> {
        let doing = format!("read the {key} of {}", container.name());
        let node = self.manager.call(routes::INSPECT_NODE.request(host.name.as_str()))?;
        let table = self.manager.members()?.table;
        let folder = SurveyedHost::new(container.label(PROJECT_LABEL), node, &table).footprint.folder;
        // Version 0.2.0 has kept the file only for a service that stops before its successor starts.
        let missing =
            |cause: &str| Hook::is_in(container).map_or(Ok(Vec::new()), |_| Err(host.error(&doing, cause)));
        let Some(folder) = folder else { return missing("the project's directory is not recorded") };
        let path = Path::new(&folder).join(RenderInput::REVISIONS).join(container.revision());
        let file = host.files(&folder).script(
            &doing,
            r#"[ ! -f "$1" ] || cat -- "$1""#,
            &[&path.to_string_lossy()],
        )?;
        if file.is_empty() {
            return missing(&format!("{} is missing", path.display()));
        }
        Hook::of_rendered(&file, container.service(), key)
            .ok_or_else(|| host.error(&doing, &format!("{} is damaged", path.display())))
    }

    /// Stops containers and removes them. Their volumes stay.
    pub(super) fn remove(self, host: &Host, containers: &[&ComposeContainer]) -> Result<(), Error> {
        if containers.is_empty() {
            return Ok(());
        }
        let names = list(&Vec::from_iter(containers.iter().map(|it| it.name())), 5);
        let ids = Vec::from_iter(containers.iter().map(|container| container.id.as_str()));
        self.reporter.say(&host.name, format!("removing {names}"));
        let mut waiting = self.reporter.waiting(&host.name);
        waiting.remind(&format!("{names} to exit"));
        self.pre_stop(host, containers);
        // Whether the containers are gone is for the second command to say.
        let timeout = Self::stop_option(self.stop_timeout);
        let words = Vec::from_iter(timeout.as_deref().into_iter().chain(ids.iter().copied()));
        let said = host.script("stop containers", r#"docker stop "$@" 2>&1 >/dev/null || true"#, &words)?;
        for line in said.lines().filter(|line| !line.contains("No such container")) {
            self.reporter.warn(format!("{}: {line}", host.name));
        }
        host.run(&format!("remove {names}"), &[&["docker", "rm", "--force"][..], &ids].concat()).map(drop)
    }
}

/// Runs a hook in a container. The values of variables stay off the command line, which all users can see.
fn exec(host: &Host, container: &ComposeContainer, hook: &Hook, key: &str) -> Result<(), Error> {
    let mut command = host.docker(&["exec", "--env-file=/dev/stdin"])?;
    let mut lines = String::new();
    for (name, value) in &hook.environment {
        // Docker's file of variables has no way to write a line break.
        if value.contains(['\n', '\r']) {
            command.env(name, value).arg(format!("--env={name}"));
        } else {
            lines.push_str(&format!("{name}={value}\n"));
        }
    }
    command.args(hook.user.iter().map(|user| format!("--user={user}")));
    command.args(hook.working_dir.iter().map(|folder| format!("--workdir={folder}")));
    command.args(hook.is_privileged.then_some("--privileged")).arg(&container.id).args(&hook.command);
    capture(&mut command, &mut |input| input.write_all(lines.as_bytes())).map(drop).map_err(|cause| {
        host.silence().unwrap_or_else(|| {
            let cause = format!("{key} of {} on {} has failed: {cause}", container.name(), host.name);
            failure(cause, "correct the hook, and run `overlayctl compose up`")
        })
    })
}
