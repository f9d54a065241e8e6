//! Makes, lists and ends bans. [`Asker`] decides what a request changes.

use std::time::Duration;

use overlay_api::model::{Ban, BanTarget, Name, Prefix};
use overlay_api::text::list as names;
use overlay_api::{ApiError, BanAdd, BanChange, BanImport, BanRemove, ErrorCode};
use overlay_core::bans::{Asker, Decision, write_list};
use overlay_core::cluster::intent::{BanCommand, Command};
use overlayd_cluster::peers::table::ENFORCES_BAN_LIST;
use overlayd_cluster::store::ban_lists;
use overlayd_kernel::clock;
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::Context;
use super::services::manage::other_nodes;
use crate::bans::{store_on_majority, wait_until_enforced};
use crate::error::internal;
use crate::node::state::{AgentState, MemberHandle};

/// How long a request waits until this node's kernel has its change.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many nodes a warning names.
const MAX_NAMED: usize = 5;

pub(crate) async fn list(context: Context) -> Result<Vec<Ban>, ApiError> {
    let (intent, sources, now) = (context.member()?.intent(), context.bans.current(), clock::unix_seconds());
    let of_managers = intent.bans.values().filter(|ban| !ban.has_ended(now));
    let mut bans: Vec<_> =
        of_managers.chain(sources.local.in_force(&intent, now).map(|(_, ban)| ban)).cloned().collect();
    bans.sort();
    Ok(bans)
}

pub(crate) async fn add(context: Context, request: BanAdd) -> Result<BanChange, ApiError> {
    let member = context.member()?;
    let locally = |asker: &Asker<'_>| asker.add_locally(&request);
    let mut change = if member.intent().is_manager(member.node) {
        match execute(&context, &member, |asker| asker.add(&request)).await {
            // A manager without a majority can do what a worker can.
            Err(error) if error.code == ErrorCode::Unavailable => {
                let mut change = execute(&context, &member, locally).await.map_err(|_| error.clone())?;
                change.warnings.push(format!("{}; so this node has banned as a worker does", error.error));
                change
            }
            change => change?,
        }
    } else {
        execute(&context, &member, locally).await?
    };
    wait_for_kernel(&context, |state| change.bans.iter().all(|ban| state.local.bans.has(ban))).await;
    change.warnings.extend(absences(&member));
    Ok(change)
}

pub(crate) async fn remove(context: Context, request: BanRemove) -> Result<BanChange, ApiError> {
    let member = context.member()?;
    let other_ban = |target: &str| {
        let (client, state, intent) =
            (target.parse::<Prefix>().ok()?.canonical(), context.state(), member.intent());
        let mut services = [None].into_iter().chain(intent.services.keys().copied().map(Some));
        services.find_map(|service| state.local.bans.find(client.addr(), service)).cloned()
    };
    let mut change =
        execute(&context, &member, |asker| asker.remove(&request)).await.map_err(|error| match other_ban(
            &request.target,
        ) {
            Some(ban) if error.code == ErrorCode::NotFound && request.more_targets.is_empty() => {
                error.hint(format!("{ban} covers it: `overlayctl ban rm {}` ends that", ban.target))
            }
            _ => error,
        })?;
    wait_for_kernel(&context, |state| !change.bans.iter().any(|ban| state.local.bans.has(ban))).await;
    let covered = |target: &String| Some(format!("{} still covers {target}", other_ban(target)?));
    change.warnings.extend(request.targets().filter_map(covered));
    let away = without_agent(&member);
    if !away.is_empty() && !change.bans.is_empty() {
        change
            .warnings
            .push(format!("the ban goes on at {} until the agent there is back", names(&away, MAX_NAMED)));
    }
    Ok(change)
}

pub(crate) async fn import(
    context: Context,
    name: String,
    request: BanImport,
) -> Result<BanChange, ApiError> {
    let member = context.member()?;
    let intent = member.intent();
    let Some(name) = name.parse::<Name>().ok().filter(|_| name.parse::<Prefix>().is_err()) else {
        let error = ApiError::new(ErrorCode::Invalid, format!("{name:?} is no name for a list"));
        return Err(error.hint(
            "use letters, digits, \"_\", \".\" and \"-\", as in `overlayctl ban import drop drop.txt`",
        ));
    };
    if !intent.is_manager(member.node) {
        let error = ApiError::new(ErrorCode::Forbidden, "a worker cannot import a list");
        return Err(error.hint(format!("run it on a manager: {}", intent.describe_managers())));
    }
    let (mut change, text) = decide(&context, &member, |asker| {
        let (prefixes, warning) = asker.import(&name, &request)?;
        let text = write_list(&prefixes);
        let digest = ban_lists::write(context.store.dir(), &name, &text).map_err(internal)?;
        let target = BanTarget::List { name: name.clone(), prefixes: prefixes.len(), digest };
        let mut ban = Ban::new(target, asker.author(asker.user), asker.now);
        ban.services = asker.services(&request.services)?;
        let mut change = BanChange::default();
        change.bans.push(ban);
        change.warnings.extend(warning);
        Ok((change, text))
    })?;
    store_on_majority(&member, &name, text).await?;
    let command =
        BanCommand { add: change.bans.clone(), now: clock::unix_seconds(), ..BanCommand::default() };
    member.log.propose(Command::Ban(command)).await?;
    let digest =
        change.bans.iter().find_map(Ban::list).map(|(_, digest)| digest.to_owned()).unwrap_or_default();
    let (is_enforced, answers) = tokio::join!(
        wait_until_enforced(context.state.clone(), &digest),
        member.peers.ask_each(other_nodes(&member).alive, ENFORCES_BAN_LIST, &digest)
    );
    let mut late: Vec<_> = answers
        .into_iter()
        .filter(|(_, it)| !matches!(it, Ok(true)))
        .map(|(node, _)| node.hostname)
        .collect();
    late.extend((!is_enforced).then(|| intent.hostname(member.node)));
    if !late.is_empty() {
        change.warnings.push(format!(
            "the list is not confirmed by {}; `overlayctl status` there says why",
            names(&late, MAX_NAMED)
        ));
    }
    change.warnings.extend(absences(&member));
    Ok(change)
}

/// Decides on a request, and carries the decision out.
async fn execute(
    context: &Context,
    member: &MemberHandle,
    rule: impl FnOnce(&Asker<'_>) -> Result<Decision, ApiError>,
) -> Result<BanChange, ApiError> {
    let writing = context.bans.lock().await;
    let Decision { command, own, change } = decide(context, member, rule)?;
    if let Some(own) = own {
        context.bans.set_own(member.node, own)?;
    }
    drop(writing);
    if let Some(command) = command {
        member.log.propose(Command::Ban(command)).await?;
    }
    Ok(change)
}

/// Applies a rule to what this node knows.
fn decide<T>(
    context: &Context,
    member: &MemberHandle,
    rule: impl FnOnce(&Asker<'_>) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let (intent, sources, state) = (member.intent(), context.bans.current(), context.state());
    let endpoints = state.attachments.values().map(|attachment| &attachment.endpoint);
    let served = endpoints
        .filter(|it| intent.why_ignored(member.node, it).is_none())
        .filter_map(|it| it.service.as_ref());
    let interfaces = &state.local.interfaces;
    let snapshot = member.snapshot();
    let backends = snapshot.view.backends_with(member.node, &state.attachments).map(|(_, it)| it);
    let with_docker_ports = backends
        .filter(|it| it.labels.contains_key(overlay_core::services::declared::DOCKER_PORTS_LABEL))
        .filter_map(|it| Some(it.service.as_ref()?.service.clone()))
        .collect();
    let asker = Asker {
        with_docker_ports,
        me: member.node,
        intent: &intent,
        local: &sources.local,
        served: served.map(|membership| membership.service.clone()).collect(),
        of_hosts: interfaces
            .addresses()
            .into_iter()
            .map(Into::into)
            .chain(interfaces.bridge_subnets())
            .chain(sources.hosts.of_members(&intent))
            .collect(),
        user: context.caller.as_ref().map_or("overlayd", |caller| &caller.user),
        now: clock::unix_seconds(),
    };
    block_in_place(|| rule(&asker))
}

/// The change is stored in either case, and `status` names a write that fails.
async fn wait_for_kernel(context: &Context, has_change: impl Fn(&AgentState) -> bool) {
    drop(timeout(WRITE_TIMEOUT, context.state.clone().wait_for(|state| has_change(state))).await);
}

/// The warning about the nodes that go on serving a banned client.
fn absences(member: &MemberHandle) -> Option<String> {
    let nodes = names(&without_agent(member), MAX_NAMED);
    (!nodes.is_empty()).then(|| format!("the ban does not hold on {nodes} until the agent there is back"))
}

/// The other nodes whose agents are down, or have stopped for a restart.
fn without_agent(member: &MemberHandle) -> Vec<String> {
    let (others, snapshot) = (other_nodes(member), member.snapshot());
    let stopped = others.alive.into_iter().filter(|node| snapshot.view.is_restarting(node.id));
    others.down.into_iter().chain(stopped.map(|node| node.hostname)).collect()
}
