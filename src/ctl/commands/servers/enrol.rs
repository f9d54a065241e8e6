//! `overlayctl cluster create` and `node add`

use std::io::Write;
use std::time::Duration;

use clap::Args;
use overlay_api::http::Extended;
use overlay_api::model::{ClearText, ClusterOptions, HostAddress, Level, Name, NodeId, Role};
use overlay_api::{ClusterInit, ClusterJoin, Diagnosis, JoinTokenQuery, ManagerState, NodeRole, routes};
use overlay_core::diagnosis::doctor::FindingKind;
use overlay_deploy::servers::{Admission, Enrolment, NodeAddress, Prospect, ServerPlan, upgrade};

use super::fleet::{Fleet, all_or_errors};
use super::packages::Candidates;
use super::plan::{PlanArgs, refused};
use super::watch::{await_health, diagnose, patiently};
use crate::client::Client;
use crate::commands::cluster::options;
use crate::commands::{context, doctor};
use crate::context::{Contexts, KnownNode};
use crate::error::{Error, failure};
use crate::output::{printable, warn};
use crate::ssh::Destination;
use crate::steps::{self, Reporter};

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Encrypt all packets between the nodes, with WireGuard [default: on a public address]
    #[arg(long)]
    encrypt: bool,
    /// Let packets travel in clear, even between public addresses
    #[arg(long, conflicts_with = "encrypt")]
    no_encrypt: bool,
    /// Name under which this machine remembers the cluster [default: the first server's host name]
    #[arg(long)]
    name: Option<Name>,
    #[command(flatten)]
    servers: AddArgs,
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Login on a server, as [USER@]HOST[:PORT]
    #[arg(required = true, value_name = "SERVER", value_parser = crate::parse::login)]
    servers: Vec<Destination>,
    /// Address or interface for the traffic between the nodes; may be repeated, and each server takes the first that it has
    /// [default: the address at which SSH arrives on the first node, and on the others the source of their route to it]
    #[arg(long, value_name = "IP|INTERFACE")]
    advertise_addr: Vec<HostAddress>,
    #[command(flatten)]
    plan: PlanArgs,
}

pub(in crate::commands) const CREATE_EXAMPLES: &str = "\
The exit codes are those of \"doctor\", with which the command ends.

Examples:
  overlayctl cluster create --encrypt root@192.0.2.1 root@192.0.2.2 root@192.0.2.3
  overlayctl cluster create --dry-run --package ~/Downloads ubuntu@n1 ubuntu@n2 ubuntu@n3
  overlayctl cluster create --yes --name production --advertise-addr eth1 n1 n2 n3";

pub(in crate::commands) const ADD_EXAMPLES: &str = "\
Examples:
  overlayctl node add root@192.0.2.4
  overlayctl -H ssh://root@n1 node add --yes --package target/package ubuntu@n4:2222";

/// `rival` is what would win over the remembered cluster.
pub(in crate::commands) fn create(
    args: &CreateArgs,
    rival: Option<&str>,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let candidates = Candidates::find(&args.servers.plan)?;
    let contexts = Contexts::load()?;
    let fleet = Fleet::of_servers(&args.servers.servers, progress)?;
    let cluster = Prospect::of_founder(
        &fleet.servers[0],
        &fleet.servers[1..],
        (args.encrypt || args.no_encrypt).then_some(args.encrypt),
        &args.servers.advertise_addr,
    );
    let cluster = cluster.map_err(|refusal| refused(vec![refusal], progress))?;
    let name = context_name(args, &contexts, &cluster, &fleet)?;
    let clear_text = if args.no_encrypt { ClearText::Any } else { ClearText::Private };
    let clear_text = cluster.nodes.is_empty().then_some(clear_text);
    let Some(run) = Run::plan(&args.servers, cluster, clear_text, fleet, &candidates, out, progress)? else {
        return Ok(());
    };
    let (manager, nodes) = run.carry_out(None, progress)?;

    let mut contexts = Contexts::load()?;
    // The repair of a known cluster must not redirect the commands of other terminals.
    if contexts.current().is_none() || !contexts.clusters.contains_key(&name) || run.members().is_empty() {
        contexts.choose(&name);
    }
    contexts.remember(&name, nodes, &run.members());
    contexts.save()?;
    let further = match contexts.current() {
        Some(current) if current != name => format!("still go to {}", printable(&current)),
        _ => "go there".to_owned(),
    };
    writeln!(
        progress,
        "This machine remembers the cluster as {}, and further commands {further}.",
        printable(&name)
    )?;
    context::note_rival(rival, progress)?;
    examine(&run, &manager, &Diagnosis::default(), out, progress)
}

/// A name may pass from a former cluster to a new one on the same server, but not to other servers.
fn context_name(
    args: &CreateArgs,
    contexts: &Contexts,
    cluster: &Prospect,
    fleet: &Fleet,
) -> Result<String, Error> {
    let known = contexts.name_of(&Vec::from_iter(cluster.nodes.iter().map(|node| node.id)));
    let name = args.name.as_ref().map(Name::to_string).or(known.clone());
    let name = name.unwrap_or_else(|| fleet.servers[0].survey.hostname());
    let is_named = |node: &KnownNode| args.servers.servers.iter().any(|it| it.to_string() == node.login);
    match contexts.clusters.get(&name) {
        Some(nodes) if known.as_ref() != Some(&name) && !nodes.iter().any(is_named) => Err(failure(
            format!("this machine remembers another cluster as {name}"),
            format!("choose another name with --name, or run `overlayctl context rm {name}`"),
        )),
        _ => Ok(name),
    }
}

pub(in crate::commands) fn add(
    entry: &Client,
    args: &AddArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let candidates = Candidates::find(&args.plan)?;
    let mut details = entry.watchful().call(routes::LIST_NODE_DETAILS.request())?;
    details.sort_by(|one, other| one.row.hostname.cmp(&other.row.hostname));
    let rows = Vec::from_iter(details.iter().map(|node| node.row.clone()));
    let status = entry.call(routes::STATUS.request())?;
    let cluster = Prospect::of_nodes(rows, status.encryption).map_err(Error::Step)?;
    let clear_text = Some(options::changed(entry, &status)?.clear_text())
        .filter(|_| Level::of_version(&status.version) >= Level::EIGHTH);
    if !cluster.nodes.iter().any(|node| node.manager == Some(ManagerState::Leader)) {
        return Err(failure(
            "the managers have no leader, so no node can join",
            "`overlayctl doctor` shows why",
        ));
    }
    let before = diagnose(entry)?;
    let mut fleet = Fleet::of_servers(&args.servers, progress)?;
    let is_named = |hostname: &str| fleet.servers.iter().any(|server| server.survey.hostname() == hostname);
    let others = Vec::from_iter(details.into_iter().filter(|node| !is_named(&node.row.hostname)));
    // A node that is lost must not keep its replacement out.
    let unreached = fleet.add_nodes(entry, &others, progress);
    for error in unreached.others.iter().chain(&unreached.dead_workers) {
        let text = format!("{error}; if it has a firewall, run this command again when you can log in there");
        warn(&[printable(&text)], progress)?;
    }
    let Some(run) = Run::plan(args, cluster, clear_text, fleet, &candidates, out, progress)? else {
        return Ok(());
    };
    let is_manager = run.cluster.nodes.iter().any(|node| node.this && node.manager.is_some());
    let (manager, nodes) = run.carry_out(is_manager.then(|| entry.same_agent()), progress)?;

    let mut contexts = Contexts::load()?;
    if let Some(name) = contexts.name_of(&run.members()) {
        contexts.remember(&name, nodes, &run.members());
        contexts.save()?;
    }
    examine(&run, &manager, &before, out, progress)
}

/// Ends with `doctor`, once the new nodes have settled.
fn examine(
    run: &Run,
    manager: &Client,
    before: &Diagnosis,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let is_healthy = Reporter::show(progress, |reporter| {
        reporter.say("cluster", "waiting until all nodes work together");
        // `doctor` prints the faults that stay.
        await_health(manager, Duration::ZERO, |after| {
            upgrade::new_faults(before, &without_projects(after.clone()))
        })
        .is_ok()
    });
    if !is_healthy {
        warn(run.outer_firewall.as_slice(), progress)?;
    }
    doctor::outcome(&without_projects(doctor::print(manager, &doctor::DoctorArgs::default(), out)?))
}

/// A server that replaces a lost one has joined well, although the projects lack containers until they are deployed again.
fn without_projects(mut diagnosis: Diagnosis) -> Diagnosis {
    use FindingKind::{ReleasesMixed, ReplicasMissing, ReplicasSurplus, ServiceDown};
    let kinds = [ServiceDown, ReplicasMissing, ReplicasSurplus, ReleasesMixed];
    diagnosis.findings.retain(|finding| !kinds.iter().any(|kind| kind.is(&finding.kind)));
    diagnosis
}

/// A plan to which the user has agreed.
struct Run {
    cluster: Prospect,
    /// Where the cluster allows clear text. If that is not known, only its managers check it.
    clear_text: Option<ClearText>,
    fleet: Fleet,
    /// How many of the fleet's servers the user has named. They come first.
    named: usize,
    plans: Vec<ServerPlan>,
    /// All that must be open between the nodes, if a server joins.
    outer_firewall: Option<String>,
}

impl Run {
    fn plan(
        args: &AddArgs,
        cluster: Prospect,
        clear_text: Option<ClearText>,
        mut fleet: Fleet,
        candidates: &Candidates,
        out: &mut dyn Write,
        progress: &mut dyn Write,
    ) -> Result<Option<Self>, Error> {
        let named = args.servers.len();
        let sources = steps::try_map(&fleet.logins[..named], |login| login.source_towards(cluster.contact))?;
        for (server, source) in fleet.servers.iter_mut().zip(sources) {
            server.source = source;
        }
        let without_agent =
            fleet.logins.iter().zip(&fleet.servers[..named]).filter(|(_, it)| !it.survey.has_agent());
        let packages = candidates.for_servers(without_agent, progress)?;
        let (servers, others) = fleet.servers.split_at(named);
        let enrolment = Enrolment {
            cluster: &cluster,
            named: servers,
            others,
            wishes: &args.advertise_addr,
            packages: &packages,
        };
        let plans = enrolment.plan().map_err(|refusals| refused(refusals, progress))?;
        if clear_text == Some(ClearText::Private) {
            enrolment.check_clear_text(&plans).map_err(|refusal| refused(vec![refusal], progress))?;
        }
        let hosts = Vec::from_iter(plans.iter().map(|plan| (plan.hostname.as_str(), plan.lines())));
        let outer_firewall = enrolment.outer_firewall(&plans);
        if let Some(rule) = &outer_firewall {
            writeln!(progress, "note: {rule}")?;
        }
        let is_agreed = args.plan.propose(&hosts, out, progress)?;
        Ok(is_agreed.then_some(Self { cluster, clear_text, fleet, named, plans, outer_firewall }))
    }

    /// The nodes that the cluster had before.
    fn members(&self) -> Vec<NodeId> {
        self.cluster.nodes.iter().map(|node| node.id).collect()
    }

    /// Prepares all servers at once, and then admits one after the other. Returns a manager, and the named nodes.
    fn carry_out(
        &self,
        manager: Option<Client>,
        progress: &mut dyn Write,
    ) -> Result<(Client, Vec<KnownNode>), Error> {
        let servers = Vec::from_iter(self.fleet.logins.iter().zip(&self.plans));
        Reporter::show(progress, |reporter| {
            all_or_errors(steps::map(
                &Vec::from_iter(servers.iter().enumerate()),
                |(index, (login, plan))| {
                    plan.steps.iter().try_for_each(|step| login.apply(&plan.hostname, step, reporter))?;
                    if *index >= self.named && !plan.steps.is_empty() {
                        login.rest();
                    }
                    Ok(())
                },
            ))?;
            let manager = manager.map_or_else(|| self.log_in_on_manager(), Ok)?;
            let mut ids = Vec::new();
            for (login, plan) in &servers {
                let id = match plan.admission {
                    Admission::Member(id) => Ok(id),
                    Admission::Init(address) => {
                        reporter.say(&plan.hostname, "create the cluster");
                        init(&manager, address, self.cluster.is_encrypted, self.clear_text)
                    }
                    Admission::Join(address) => {
                        reporter.say(&plan.hostname, "join the cluster");
                        join(&login.agent()?, address, &manager)
                    }
                };
                ids.push(id.map_err(|error| self.on_node(plan, &error))?);
            }
            for (id, plan) in ids.iter().zip(&self.plans).filter(|(_, plan)| plan.is_promoted) {
                reporter.say(&plan.hostname, "become a manager");
                let role = NodeRole { role: Role::Manager };
                patiently(|| manager.call(routes::SET_NODE_ROLE.request(&id.to_string(), &role)))
                    .map_err(|error| self.on_node(plan, &error))?;
            }
            let logins = self.fleet.logins[..self.named].iter().zip(ids);
            let nodes = logins
                .filter_map(|(login, id)| Some(KnownNode { id, login: login.destination()?.to_string() }));
            Ok((manager, nodes.collect()))
        })
    }

    fn on_node(&self, plan: &ServerPlan, error: &Error) -> Error {
        let cures =
            self.outer_firewall.clone().filter(|_| error.is_transient()).into_iter().chain(error.hint());
        let hint = match Vec::from_iter(cures).join("; ").as_str() {
            "" => "run this command again".to_owned(),
            cures => format!("{cures}; then run this command again"),
        };
        failure(format!("{}: {error}", plan.hostname), hint)
    }

    /// The agent of a manager, or of the server that is about to create the cluster.
    fn log_in_on_manager(&self) -> Result<Client, Error> {
        let is_manager = |plan: &ServerPlan| match plan.admission {
            Admission::Member(id) => {
                self.cluster.nodes.iter().any(|node| node.id == id && node.manager.is_some())
            }
            Admission::Init(_) => true,
            Admission::Join(_) => false,
        };
        let index = self.plans.iter().position(is_manager);
        let index = index.ok_or_else(|| failure("there is no login on a manager", "name a manager, too"))?;
        self.fleet.logins[index].agent()
    }
}

fn init(
    agent: &Client,
    address: NodeAddress,
    encrypt: bool,
    clear_text: Option<ClearText>,
) -> Result<NodeId, Error> {
    let base = ClusterInit {
        advertise_addr: Some(address.advertise),
        listen_addr: address.listen,
        cert_lifetime: None,
        force_new_cluster: false,
        encrypt,
    };
    let more = clear_text.filter(|it| *it == ClearText::Any).map(ClusterOptions::from).unwrap_or_default();
    Ok(agent.call(routes::INIT_CLUSTER.request(&Extended { base, more }))?.node)
}

/// The token travels only in requests to the agents.
fn join(agent: &Client, address: NodeAddress, manager: &Client) -> Result<NodeId, Error> {
    let query = JoinTokenQuery { role: Role::Worker, rotate: false };
    let token = patiently(|| manager.call(routes::JOIN_TOKEN.request(&query)))?;
    let request = ClusterJoin {
        token: token.token,
        manager: token.manager,
        advertise_addr: Some(address.advertise),
        listen_addr: address.listen,
    };
    match agent.call(routes::JOIN_CLUSTER.request(&request)) {
        // The request of an interrupted run may have ended after the survey.
        Err(error) if error.is_conflict() => agent.call(routes::CHECK_JOIN.request(&request)).or(Err(error)),
        joined => joined,
    }
    .map(|joined| joined.node)
}
