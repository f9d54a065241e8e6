//! `compose move`: brings services and their data to another host. `overlay-deploy` decides the steps and their order.
//!
//! | module | does |
//! |---|---|
//! | `text` | prints the plan and the result |
//! | `helper` | runs a host's `tar` and `find` in a container that mounts the data |
//! | `places` | checks the volumes and directories of both hosts, and creates the target's |
//! | `data` | measures, copies and compares their content |
//! | `old` | holds, stops and restarts the old containers |
//! | `transfer` | carries out the steps |

mod data;
mod helper;
mod old;
mod places;
mod text;
mod transfer;

use std::time::Duration;

use clap::Args;
use overlay_api::text::list;
use overlay_deploy::compose::{
    Access, ClusterSurvey, ComposeError, MovePlan, MoveRequest, UpOptions, plan_move, revive_old_copy,
};

use self::helper::Helper;
use self::places::Origin;
use self::transfer::{Transfer, arrival};
use super::Invocation;
use super::clients::Clients;
use super::history::Archive;
use super::source::Source;
use super::up::{Deployer, Deployment};
use crate::error::{Error, failure};
use crate::parse;
use crate::steps::{self, Reporter};

#[derive(Debug, Args)]
pub(super) struct MoveArgs {
    /// Service of the file
    #[arg(value_name = "SERVICE")]
    service: String,
    /// Node to move it to, by its name or id
    #[arg(value_name = "NODE")]
    node: String,
    /// Print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Delete the old copy that an earlier move has left on the node
    #[arg(long)]
    replace_old_copy: bool,
    /// Copy nothing, and let the node's old copy count again, if the newer data is lost
    #[arg(long, conflicts_with = "replace_old_copy")]
    use_old_copy: bool,
    /// How long a container may take until it serves [default: 60, or until its health check fails]
    #[arg(long, value_name = "TIME", value_parser = parse::seconds)]
    wait_timeout: Option<Duration>,
}

pub(super) fn run(invocation: Invocation<'_>, args: &MoveArgs) -> Result<(), Error> {
    let Invocation { client, source, out, progress } = invocation;
    let source = &Source::find(source)?;
    let blame = |error: ComposeError| source.blame(&error);
    let project = &source.read_for(std::slice::from_ref(&args.service), progress)?;
    let service = args.service.as_str();
    project.service(service).map_err(blame)?;
    let deployer = &Deployer::open(client, &project.name, !args.dry_run, progress)?;
    let project = &deployer.settle(source, project.clone(), progress)?;
    let all = UpOptions { services: project.services.keys().cloned().collect(), ..UpOptions::default() };
    let mut cluster = deployer.survey(source, project, &all, progress)?;
    let target = find_node(&cluster, &args.node)?;
    if matches!(cluster.hosts[target].access, Access::Unasked) {
        deployer.logins.ask(&project.name, Some(project), &mut cluster.hosts, &[target]);
    }
    cluster.keep_running_images(project);
    let node = cluster.hosts[target].name();
    if args.use_old_copy {
        let footprint = revive_old_copy(project, &cluster, service, target).map_err(blame)?;
        if let Some(lock) = &deployer.lock {
            let host = &cluster.hosts[target];
            Reporter::show(progress, |reporter| {
                lock.record_footprint(&deployer.logins, host, &footprint, reporter)
            })?;
        }
        return Ok(out.write_all(text::revival(service, node, args.dry_run).as_bytes())?);
    }
    let request = MoveRequest { service, target, replaces_old_copy: args.replace_old_copy };
    let Some(mut moving) = plan_move(project, &cluster, request).map_err(blame)? else {
        return Ok(writeln!(out, "{service} is on {node} already.")?);
    };

    let origin = Reporter::show(progress, |_| inspect(deployer, source, &moving))?;
    let options = MovePlan::options(&(&moving.started | &moving.stopped));
    let first_plan = arrival(source, &moving, &options)?;
    let contents = origin.as_ref().map_or(&[][..], |it| &it.contents);
    out.write_all(text::plan(service, &moving, &first_plan, contents).as_bytes())?;
    out.flush()?;
    let Some(lock) = &deployer.lock else { return Ok(()) };

    moving.after = Reporter::show(progress, |reporter| {
        deployer.distribute(&moving.project, &moving.after, &options, &first_plan, reporter)
    })?;
    moving.check_images().map_err(blame)?;
    Reporter::show(progress, |reporter| {
        let Some(first) = moving.first else {
            let deployment = Deployment::new(
                deployer,
                source,
                &moving.project,
                &moving.after,
                reporter,
                args.wait_timeout,
            );
            return deployment.run(&arrival(source, &moving, &options)?, &options.removed);
        };
        let clients = Clients::new(&deployer.manager, reporter);
        clear_spares(deployer, clients, &mut moving)?;
        let mut transfer = Transfer::new(deployer, source, clients, &cluster, origin, first);
        transfer.prepare(&mut moving)?;
        let deployment =
            Deployment::new(deployer, source, &moving.project, &moving.after, reporter, args.wait_timeout);
        transfer.switch(&moving, &deployment)
    })?;
    Reporter::show(progress, |reporter| {
        let archive = Archive::read(&deployer.logins, &project.name, &cluster.hosts)?;
        archive.hand_over(&cluster.hosts, &arrival(source, &moving, &options)?, lock, reporter)
    })?;
    Ok(out.write_all(text::summary(&moving).as_bytes())?)
}

/// Removes the moving services' spares from the target. Compose would take them for the containers of the move.
fn clear_spares(deployer: &Deployer<'_>, clients: Clients<'_>, moving: &mut MovePlan) -> Result<(), Error> {
    let Access::Answered(survey) = &mut moving.after.hosts[moving.target].access else { return Ok(()) };
    let spares = Vec::from_iter(
        survey.spares.extract_if(.., |it| moving.services.iter().any(|name| name == it.service())),
    );
    clients.remove(&*deployer.logins.host(moving.target)?, &Vec::from_iter(&spares))
}

fn find_node(cluster: &ClusterSurvey, node: &str) -> Result<usize, Error> {
    let hosts = &cluster.hosts;
    let mut found = Vec::from_iter((0..hosts.len()).filter(|host| hosts[*host].name() == node));
    if found.is_empty() && !node.is_empty() {
        found.extend((0..hosts.len()).filter(|host| hosts[*host].node.id.to_string().starts_with(node)));
    }
    match found[..] {
        [host] => Ok(host),
        [] => {
            let names = list(&Vec::from_iter(hosts.iter().map(|host| host.name())), 20);
            Err(failure(format!("there is no node {node}"), format!("the cluster has {names}")))
        }
        _ => Err(failure(
            format!("{node} stands for several nodes"),
            "use the id that `overlayctl node ls` shows",
        )),
    }
}

/// Checks what a survey does not tell. Returns what the source has, if anything is to be copied.
fn inspect(deployer: &Deployer<'_>, source: &Source<'_>, moving: &MovePlan) -> Result<Option<Origin>, Error> {
    let to = deployer.logins.host(moving.target)?;
    if moving.first.is_some_and(|step| step.is_preparation()) {
        places::check_host_ports(moving, &to)?;
    }
    if moving.copies.is_empty() {
        return Ok(None);
    }
    let hosts = [&deployer.logins.host(moving.source)?, &to];
    if deployer.lock.is_some() {
        steps::try_map(&hosts, |host| Helper::end_others(host, &moving.project.name))?;
    }
    Origin::inspect(source, moving, hosts).map(Some)
}
