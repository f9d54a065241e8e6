//! Runs the hooks of `pre_start`. A hook may be a migration, so it runs detached and is never stopped. Its container stays until
//! the service's has started, and so tells a later run what is done.

use std::slice;

use overlay_deploy::compose::{ComposeContainer, PreStart, Progress, ReadinessCriteria, ServicePlan};

use super::deployment::Deployment;
use crate::commands::compose::hosts::Host;
use crate::error::{Error, failure};
use crate::shell::process::capture;
use crate::steps;

/// Starts the hook at the place `number` of the service's list, with the volumes of the container `created`. Returns the id of
/// the hook's container. That may be one of an earlier run that still runs or has succeeded, or one that Docker cannot start.
pub(super) fn start(
    deployment: &Deployment<'_>,
    index: usize,
    plan: &ServicePlan<'_>,
    number: usize,
    created: &str,
) -> Result<String, Error> {
    let project = &deployment.project.name;
    let service = &plan.service.name;
    let host = &*deployment.logins.host(index)?;
    let doing = format!("run pre_start of {service}");
    let hooks = || host.hooks(project, slice::from_ref(service));
    let (created, _) = host.inspect(created)?;
    let hook = PreStart { hook: &plan.service.pre_start[number], number, created: &created };
    if let Some(earlier) = hooks()?.into_iter().find(|it| hook.is_done_by(it)) {
        return Ok(earlier.id);
    }
    await_others(deployment, plan)?;
    remove(host, hooks()?.iter().filter(|it| hook.supersedes(it)))?;

    let file = hook.file(&deployment.file(plan, index)?);
    let file = file.ok_or_else(|| host.error(&doing, "its settings are invalid"))?;
    let name = format!("{project}-{service}-pre_start-{}", number + 1);
    deployment.clients.reporter.say(&host.name, format!("starting {name}"));
    let mut command = deployment.source.for_rendered(project)?;
    host.lend_docker(&mut command)?.args([
        "--progress=quiet",
        "run",
        "--detach",
        "--interactive=false",
        "-T",
    ]);
    command.args(["--no-deps", &format!("--name={name}"), "--", service]);
    deployment.lock.check()?;
    let result = capture(&mut command, &mut |input| input.write_all(file.as_bytes()));
    let made = hooks()?.into_iter().find(|it| it.name() == name);
    made.map(|it| it.id).ok_or_else(|| {
        host.error(
            &doing,
            &result.map_or_else(|error| error.to_string(), |_| "its container is gone".to_owned()),
        )
    })
}

/// Waits until no hook of the service runs on any host that answers.
pub(super) fn await_others(deployment: &Deployment<'_>, plan: &ServicePlan<'_>) -> Result<(), Error> {
    let hosts = &deployment.cluster.hosts;
    let service = &plan.service.name;
    let is_used = |index: &usize| {
        hosts[*index].survey().is_some() && hosts[*index].footprint.services.contains(service)
    };
    let criteria = ReadinessCriteria {
        must_complete: true,
        may_write: true,
        timeout: deployment.timeout,
        ..ReadinessCriteria::default()
    };
    let waits = steps::try_map(&Vec::from_iter((0..hosts.len()).filter(is_used)), |index| {
        let host = deployment.logins.host(*index)?;
        let hooks = host.hooks(&deployment.project.name, slice::from_ref(service))?;
        for hook in hooks.iter().filter(|hook| hook.runs()) {
            if let Progress::TimedOut(_) = deployment.clients.await_start(&host, &hook.id, &criteria)? {
                let name = hook.name();
                let host = &host.name;
                return Err(failure(
                    format!("{name}, a hook of an earlier run, still runs on {host}"),
                    format!(
                        "run this again to go on waiting; if the hook hangs, run `docker stop {name}` on {host}"
                    ),
                ));
            }
        }
        Ok(())
    });
    waits.map(drop)
}

/// Removes the containers of ended hooks, of these services or of all. Returns the names of the hooks that still run.
pub(in crate::commands::compose) fn remove_finished(
    host: &Host,
    project: &str,
    services: &[String],
) -> Result<Vec<String>, Error> {
    let hooks = host.hooks(project, services)?;
    remove(host, hooks.iter().filter(|hook| !hook.runs()))?;
    Ok(hooks.iter().filter(|hook| hook.runs()).map(|hook| hook.name().to_owned()).collect())
}

/// Removes hook containers, without `--volumes`: that could also delete the service's anonymous volumes.
fn remove<'a>(host: &Host, hooks: impl Iterator<Item = &'a ComposeContainer>) -> Result<(), Error> {
    let ids = Vec::from_iter(hooks.map(|hook| hook.id.as_str()));
    if ids.is_empty() {
        return Ok(());
    }
    host.run("remove the containers of hooks", &[&["docker", "rm"][..], &ids].concat()).map(drop)
}
