//! `compose rollback`: deploys a release that the hosts have kept. It reads nothing of the user's project but its name.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use overlay_api::text::list;
use overlay_deploy::compose::{
    ClusterSurvey, ComposeError, EditedFiles, Project, ProjectPlan, ReleasePart, RollbackTarget,
    SurveyedHost, UpOptions, check_data, check_origin, follow_data, plan,
};

use super::history::{Archive, Renames, attempt};
use super::hosts::check_access;
use super::source::Source;
use super::up::{Deployer, Deployment, edits, text};
use super::{Invocation, policies};
use crate::error::{Error, failure};
use crate::output::printable;
use crate::parse;
use crate::steps::Reporter;

#[derive(Debug, Args)]
pub(super) struct RollbackArgs {
    /// Print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Deploy the last release that has succeeded, and never the one before it; use this in a pipeline
    #[arg(long)]
    last_good: bool,
    /// How long a container may take until it serves [default: 60, or until its health check fails]
    #[arg(long, value_name = "TIME", value_parser = parse::seconds)]
    wait_timeout: Option<Duration>,
}

/// One run of `up` to repeat, for the services that the release has from it.
struct Replay<'a> {
    deployer: &'a Deployer<'a>,
    archive: &'a Archive<'a>,
    part: &'a ReleasePart,
    edited: &'a EditedFiles,
    source: Source<'a>,
    project: Project,
    options: UpOptions,
    cluster: ClusterSurvey,
    renames: Renames,
    /// What differs from the file of then.
    notes: Vec<String>,
}

pub(super) fn run(invocation: Invocation<'_>, args: &RollbackArgs) -> Result<(), Error> {
    let name = &invocation.source.project_name().map_err(|error| {
        failure(error.to_string(), "a rollback needs no file if you name the project with --project-name")
    })?;
    let deployer = &Deployer::open(invocation.client, name, !args.dry_run, invocation.progress)?;
    deploy(deployer, invocation, args)
}

/// Takes back the `up` that has just failed, and whose lock the `deployer` has.
pub(super) fn after_failure(
    mut deployer: Deployer<'_>,
    invocation: Invocation<'_>,
    wait_timeout: Option<Duration>,
) -> Result<(), Error> {
    writeln!(invocation.progress, "the deployment has failed, and is taken back").ok();
    deployer.logins.refresh()?;
    deploy(&deployer, invocation, &RollbackArgs { dry_run: false, last_good: true, wait_timeout })?;
    // The `up` has still failed. A pipeline's `|| rollback` must not go back any further.
    attempt::record(deployer.held_lock())
}

fn deploy(deployer: &Deployer<'_>, invocation: Invocation<'_>, args: &RollbackArgs) -> Result<(), Error> {
    let Invocation { source, out, progress, .. } = invocation;
    let name = &deployer.name;
    let mut hosts = Reporter::show(progress, |_| deployer.logins.survey(name, None))?;
    check_access(&hosts, None, &[])?;
    deployer.logins.warn_if_unknown(name, &hosts, progress)?;
    let archive = &Reporter::show(progress, |_| Archive::read(&deployer.logins, name, &hosts))?;
    archive.check_complete(&hosts)?;
    let history = match args.last_good || attempt::has_failed(&deployer.manager, name)? {
        true => &archive.history.after_failed_up(),
        false => &archive.history,
    };
    let target = history.target(&hosts).ok_or_else(|| no_release(name, archive))?;
    let removed = target.release.later_services(&hosts);

    let mut replays = Vec::new();
    for part in &target.release.parts {
        let source = Source::of_release(source, part.variables.clone());
        let mut project =
            part.project().and_then(|project| project.settled(&hosts)).map_err(|error| refusal(&error))?;
        let mut notes = follow_data(&mut project, &hosts);
        let options = UpOptions {
            services: part.deployable(history.releases().next().unwrap_or(target.release)),
            removed: removed.clone(),
            recreated: history.recreated(target),
            is_rollback: true,
            ..UpOptions::default()
        };
        for name in &part.services() - &options.services {
            notes.push(format!("{name} stays as it is: no host that answers has its unaltered settings"));
        }
        let mut replay = Replay {
            deployer,
            archive,
            part,
            edited: &target.release.edited,
            source,
            project,
            options,
            cluster: ClusterSurvey::default(),
            renames: Renames::default(),
            notes,
        };
        Reporter::show(progress, |reporter| replay.survey(reporter))?;
        replays.push(replay);
    }
    let plans = replays.iter().map(Replay::plan).collect::<Result<Vec<_>, Error>>()?;
    let has_changes = !removed.is_empty() || plans.iter().any(ProjectPlan::has_changes);
    let is_partial = plans.iter().any(|plan| plan.withholds_edits);
    out.write_all(heading(name, target).as_bytes())?;
    for (replay, plan) in replays.iter().zip(&plans) {
        out.write_all(text::plan(&replay.project, &replay.cluster, plan, &[], false).as_bytes())?;
    }
    out.write_all(consequences(&removed).as_bytes())?;
    out.flush()?;
    policies::preview(&deployer.manager, plans.iter().map(|plan| &plan.policies), args.dry_run, progress)?;
    let Some(lock) = &deployer.lock else { return Ok(()) };

    let entry = archive.entry(lock, history.around_rollback(target), &hosts, &Vec::from_iter(&plans));
    drop(plans);
    Reporter::show(progress, |reporter| {
        entry.begin(&mut hosts, reporter)?;
        for (number, replay) in replays.iter_mut().enumerate() {
            if number > 0 {
                replay.survey_again(reporter)?;
            }
            hosts = replay.deploy(&hosts, args.wait_timeout, reporter)?;
        }
        entry.finish(&hosts, reporter)
    })?;
    attempt::remove_notes(&deployer.manager, name);
    let state = if has_changes { "is rolled back to" } else { "already runs" };
    let next = if target.is_current { "goes to the release before" } else { "undoes this one" };
    let rest = if is_partial { ", except for the edits that are NOT taken back" } else { "" };
    Ok(writeln!(out, "{name} {state} the release of {}{rest}. Another rollback {next}.", time(target))?)
}

impl Replay<'_> {
    fn survey(&mut self, reporter: &Reporter) -> Result<(), Error> {
        self.cluster = ClusterSurvey { copies: self.part.copies.clone(), ..ClusterSurvey::default() };
        self.deployer.ask(&self.project, &self.options, &mut self.cluster)?;
        self.cluster.seeds = self.edited.seeds(&self.project);
        edits::ask_hosts(&self.deployer.logins, &self.project, &mut self.cluster)?;
        let is_dry_run = self.deployer.lock.is_none();
        self.renames = self.archive.find_images(
            self.part,
            &mut self.cluster,
            &mut self.options,
            is_dry_run,
            reporter,
        )?;
        Ok(())
    }

    /// Repeats the survey, and rereads the footprints, after another part was deployed.
    fn survey_again(&mut self, reporter: &Reporter) -> Result<(), Error> {
        self.survey(reporter)?;
        for now in self.deployer.manager.members()?.hosts(&self.project.name) {
            if let Some(host) = self.cluster.hosts.iter_mut().find(|host| host.node.id == now.node.id) {
                host.footprint = now.footprint;
            }
        }
        Ok(())
    }

    fn plan(&self) -> Result<ProjectPlan<'_>, Error> {
        let Self { project, cluster, options, .. } = self;
        // Its refusals must not send the user to a file.
        plan(project, cluster, options)
            .and_then(|it| check_data(project, cluster, &it))
            .map_err(|it| refusal(&it))?;
        let mut plan = self.deployer.plan(&self.source, project, cluster, options)?;
        check_origin(self.part, &cluster.hosts, &plan, &options.removed).map_err(Error::Step)?;
        plan.notes.extend(self.notes.iter().cloned());
        self.archive.check_files(cluster, &plan).map(|()| plan)
    }

    /// Deploys this part, and returns the hosts with their new images. `announced` has the history's number in its footprints.
    fn deploy(
        &self,
        announced: &[SurveyedHost],
        timeout: Option<Duration>,
        reporter: &Reporter,
    ) -> Result<Vec<SurveyedHost>, Error> {
        let Self { deployer, project, options, .. } = self;
        let first_plan = self.plan()?;
        self.archive.restore_names(&self.renames)?;
        let mut cluster = deployer.distribute(project, &self.cluster, options, &first_plan, reporter)?;
        for (host, announced) in cluster.hosts.iter_mut().zip(announced) {
            host.footprint.history = announced.footprint.history;
        }
        let plan = plan(project, &cluster, options).map_err(|error| refusal(&error))?;
        check_data(project, &cluster, &plan).map_err(|error| refusal(&error))?;
        self.archive.restore_files(&cluster, &plan, reporter)?;
        text::news(&first_plan, &plan).iter().for_each(|line| reporter.warn(line));
        Deployment::new(deployer, &self.source, project, &cluster, reporter, timeout)
            .run(&plan, &options.removed)?;
        Ok(cluster.hosts.clone())
    }
}

fn refusal(error: &ComposeError) -> Error {
    failure(format!("cannot go back to that release: {error}"), error.hint())
}

fn no_release(project: &str, archive: &Archive<'_>) -> Error {
    let cause = match archive.history.has_release() {
        true => format!("the hosts know of no release of {project} before the current one"),
        false => format!("no host that answers has a record of a release of {project}"),
    };
    let hint = "run `overlayctl compose up` with the file of the release that you want; \
                each `up` that succeeds is recorded, unless it is of version 0.2.0";
    failure(cause, hint)
}

fn time(target: RollbackTarget<'_>) -> String {
    printable(target.release.parts.last().map_or("", |part| &part.time))
}

fn heading(project: &str, target: RollbackTarget<'_>) -> String {
    let which = match target.is_current {
        true => "the last one that is known to have succeeded",
        false => "the one before the current one",
    };
    format!("{project} goes back to the release of {}, {which}.\n\n", time(target))
}

fn consequences(removed: &BTreeSet<String>) -> String {
    let mut text = String::new();
    if !removed.is_empty() {
        let names = printable(&list(&Vec::from_iter(removed), 10));
        text += &format!("The containers of {names} are removed, because that release had none.\n");
    }
    text + "Data does not go back: what containers have written stays as it is, also after a migration.\n\n"
}
