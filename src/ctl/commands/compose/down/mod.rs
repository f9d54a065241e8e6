//! `compose down`: makes a plan, prints it, and carries it out.
//!
//! | module | does |
//! |---|---|
//! | `cluster` | finds and removes the project's policies, services and networks |
//! | `text` | prints the plan |

mod cluster;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use clap::Args;
use overlay_api::text::list;
use overlay_core::cluster::awaited;
use overlay_deploy::compose::{
    Access, ComposeContainer, Disposition, HostTeardown, Inventory, KnownFile, PolicyPlan, SurveyedHost,
    Teardown, marks_of_removal,
};

use self::cluster::ClusterTeardown;
use super::clients::Clients;
use super::hosts::{Host, Logins, check_access, containers, inventory};
use super::up::{Deployer, Folder, hooks};
use super::{Invocation, history, policies};
use crate::error::{Error, failure};
use crate::parse;
use crate::steps::{self, Reporter};

#[derive(Debug, Args)]
pub(super) struct DownArgs {
    /// Remove only the containers of these services
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// Also delete the project's volumes with their data; external volumes and the directories of bind mounts stay
    #[arg(short, long, conflicts_with = "services")]
    volumes: bool,
    /// Print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Also remove the containers of "run"; remove the project also if the file has none of its services
    #[arg(long)]
    remove_orphans: bool,
    /// How long a container may take to exit before it is killed [default: its stop_grace_period]
    #[arg(short, long, value_name = "TIME", value_parser = parse::seconds)]
    timeout: Option<Duration>,
}

/// A host that answers, and its part of the plan.
struct TeardownHost<'a> {
    /// Its place among the nodes.
    index: usize,
    surveyed: &'a SurveyedHost,
    plan: HostTeardown<'a>,
    /// Whether a container of `run` stays, which may mount the copies of the project's files.
    keeps_copies: bool,
}

pub(super) fn run(invocation: Invocation<'_>, args: &DownArgs) -> Result<(), Error> {
    let Invocation { client, source, out, progress } = invocation;
    let (project, mut file) = source.project_and_file(progress)?;
    let Deployer { lock, manager, logins, .. } = &Deployer::open(client, &project, !args.dry_run, progress)?;
    let mut hosts = logins.survey(&project, None)?;
    check_access(&hosts, None, &args.services)?;
    let mut runs = ask_each(logins, &hosts, |host| host.one_offs(&project))?;
    runs.iter_mut().for_each(|containers| containers.retain(ComposeContainer::is_of_run));
    for (host, runs) in hosts.iter_mut().zip(&mut runs).filter(|_| args.remove_orphans) {
        if let Access::Answered(survey) = &mut host.access {
            survey.containers.append(runs);
        }
    }
    logins.warn_if_unknown(&project, &hosts, progress)?;
    // This refuses a service that no host has.
    containers(logins, &hosts, &args.services, &mut io::sink())?;
    if args.services.is_empty() && file.is_unrelated(&hosts) {
        if source.is_file_a_guess() {
            file = KnownFile::Missing;
        } else if !args.remove_orphans {
            check_nothing_runs(&project, &hosts)?;
        }
    }
    let teardown =
        Teardown { project: &project, file: &file, services: &args.services, volumes: args.volumes };

    let inventories = match teardown.is_whole() {
        true => ask_each(logins, &hosts, |host| inventory(host, &project))?,
        false => vec![Inventory::default(); hosts.len()],
    };
    let mut sites = Vec::new();
    for (index, (surveyed, inventory)) in hosts.iter().zip(&inventories).enumerate() {
        let plan = surveyed.survey().map(|survey| teardown.on_host(&surveyed.footprint, survey, inventory));
        sites.extend(plan.map(|plan| TeardownHost {
            index,
            surveyed,
            plan,
            keeps_copies: !runs[index].is_empty(),
        }));
    }
    let in_cluster = ClusterTeardown::find(manager, &teardown)?;
    let absences = absences(&hosts, &teardown);
    let plans = Vec::from_iter(sites.iter().map(|site| (site.surveyed.name(), &site.plan)));
    out.write_all(text::plan(&project, &plans, &in_cluster, &absences).as_bytes())?;
    out.flush()?;
    // The policies go after the containers, so that concerns only those that stay.
    if absences.is_empty() && sites.iter().any(|site| site.keeps_copies || !site.plan.foreign.is_empty()) {
        let plan = PolicyPlan { removed: in_cluster.policies.clone(), ..PolicyPlan::default() };
        policies::preview(manager, [&plan], args.dry_run, progress)?;
    }
    let Some(lock) = lock else { return Ok(()) };

    let footprints =
        teardown.footprints_after(&hosts, &BTreeMap::from_iter(sites.iter().map(|it| (it.index, &it.plan))));
    Reporter::show(progress, |reporter| {
        let clients = Clients { manager, reporter, stop_timeout: args.timeout };
        lock.reassign_spares(&hosts, |service, kept| (!teardown.includes(service)).then_some(kept))?;
        // Only the containers lead to the anonymous volumes that no earlier command has recorded.
        steps::try_map(&sites, |site| {
            let mut footprint = site.surveyed.footprint.clone();
            footprint
                .note_anonymous(ComposeContainer::anonymous_volumes_of(site.plan.containers.iter().copied()));
            if footprint == site.surveyed.footprint {
                return Ok(());
            }
            lock.check()?;
            lock.record_footprint(logins, site.surveyed, &footprint, reporter)
        })?;
        // Databases stop after their clients.
        for has_data in [false, true] {
            lock.check()?;
            steps::try_map(&sites, |site| {
                let due = site.plan.containers.iter().copied().filter(|it| it.writes_to_mount() == has_data);
                clients.remove(&*logins.host(site.index)?, &Vec::from_iter(due))
            })?;
        }
        lock.check()?;
        steps::try_map(&sites, |site| {
            let host = logins.host(site.index)?;
            for hook in hooks::remove_finished(&host, &project, &args.services)? {
                reporter.warn(format!("the hook {hook} still runs on {}, and stays", host.name));
            }
            if let Some(survey) = site.surveyed.survey().filter(|_| teardown.is_whole()) {
                history::forget(&host, &project, &survey.folder)?;
                clean(&host, site, reporter)?;
            }
            let footprint = &footprints[site.index];
            if *footprint == site.surveyed.footprint
                && !site.surveyed.record.is_behind
                && site.plan.containers.is_empty()
            {
                return Ok(());
            }
            lock.record_footprint(logins, site.surveyed, footprint, reporter)
        })?;
        lock.record(|record| {
            record.take_down(|service| teardown.includes(service));
            // The members' footprints name the data that stays.
            record.data.retain(|_| !args.volumes);
        })?;
        let marks = marks_of_removal(&project, &hosts, |service| teardown.includes(service));
        lock.announce(&hosts, marks)?;
        // The containers of a host that does not answer still need their policies and networks.
        if let Some(absence) = absences.into_iter().next() {
            return Err(absence);
        }
        in_cluster.carry_out(manager, reporter)
    })?;
    sites.iter().try_for_each(check_deleted)?;
    Ok(out.write_all(text::summary(&teardown, &plans).as_bytes())?)
}

/// Fails if the project has services on any host. The caller has a file that may be another application's.
fn check_nothing_runs(project: &str, hosts: &[SurveyedHost]) -> Result<(), Error> {
    let services = BTreeSet::from_iter(hosts.iter().flat_map(|host| &host.footprint.services));
    if services.is_empty() {
        return Ok(());
    }
    let services = list(&Vec::from_iter(services), 5);
    Err(failure(
        format!("the file has none of the services of {project}, which runs {services}"),
        "it may be another application's file; to remove that project all the same, add --remove-orphans",
    ))
}

/// Asks each host that has answered. The others get an empty answer.
fn ask_each<T: Default + Send>(
    logins: &Logins<'_>,
    hosts: &[SurveyedHost],
    ask: impl Fn(&Host) -> Result<T, Error> + Sync,
) -> Result<Vec<T>, Error> {
    steps::try_map(&Vec::from_iter(0..hosts.len()), |index| match hosts[*index].survey() {
        Some(_) => ask(&*logins.host(*index)?),
        None => Ok(T::default()),
    })
}

/// The errors for the hosts that do not answer, if something is to go there. Dead workers share one.
fn absences(hosts: &[SurveyedHost], teardown: &Teardown<'_>) -> Vec<Error> {
    let concerned = hosts.iter().filter(|host| teardown.concerns(&host.footprint));
    let (dead, others): (Vec<_>, Vec<_>) = concerned.partition(|host| host.is_prunable());
    let mut errors: Vec<_> = others.into_iter().filter_map(|host| absence(host, teardown)).collect();
    if !dead.is_empty() {
        let names = awaited::each_of(&dead.iter().map(|host| host.name()).collect::<Vec<_>>());
        let cause = format!("{names} still has a part of {}, and does not answer", teardown.project);
        errors.push(failure(cause, format!("bring {names} back; {}; then run this again", awaited::PRUNE)));
    }
    errors
}

fn absence(host: &SurveyedHost, teardown: &Teardown<'_>) -> Option<Error> {
    let Access::Absent { cause, hint, .. } = &host.access else { return None };
    let cause =
        format!("{} still has a part of {}, and does not answer: {cause}", host.name(), teardown.project);
    Some(failure(cause, format!("{hint}; then run this again")))
}

/// Removes what only the containers have needed, and the volumes that go.
fn clean(host: &Host, site: &TeardownHost<'_>, reporter: &Reporter) -> Result<(), Error> {
    for network in site.plan.going_networks() {
        match host.run(&format!("remove the network {network}"), &["docker", "network", "rm", "--", network])
        {
            Ok(_) => reporter.say(&host.name, format!("removed the network {network}")),
            // Other containers may be in it.
            Err(error) => reporter.warn(error.to_string()),
        }
    }
    if let Some(folder) = site.surveyed.footprint.folder.as_ref().filter(|_| !site.keeps_copies)
        && (Folder { host, path: folder.as_ref() }).remove_copies()?
    {
        reporter.say(&host.name, format!("the data in {folder} stays"));
    }
    for volume in site.plan.going_volumes() {
        host.run(&format!("delete the volume {volume}"), &["docker", "volume", "rm", "--", volume])?;
        reporter.say(&host.name, format!("deleted the volume {volume}"));
    }
    Ok(())
}

/// Fails if a volume of the project has stayed for another container. The next `up` would start on its data.
fn check_deleted(site: &TeardownHost<'_>) -> Result<(), Error> {
    for (volume, disposition) in &site.plan.volumes {
        if let Disposition::InUse(containers) = disposition {
            let host = site.surveyed.name();
            let containers = list(containers, 20);
            return Err(failure(
                format!("{host}: cannot delete the volume {volume}: it is in use by {containers}"),
                format!(
                    "if nobody needs them or the data, remove those containers on {host}, and run this again"
                ),
            ));
        }
    }
    Ok(())
}
