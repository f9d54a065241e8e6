//! Finds out what the nodes' firewalls do to published ports, so that commands and `doctor` can tell.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use overlay_api::model::{Firewall, Level, Name, Publish, PublishMode, ServiceOptionsChange};
use overlay_api::text::list;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::facts::Presence;
use overlay_core::cluster::intent::{self, Command, Intent, ServiceChange, apply};
use overlay_core::cluster::model::Service;
use overlay_core::datapath::firewall::{Closure, ShutPort};
use overlayd_cluster::peers::table::FIREWALL;
use overlayd_kernel::firewall;
use overlayd_kernel::netlink::Netlink;

use crate::node::state::{AgentState, MemberHandle};

/// How many nodes a message names.
const MAX_NAMES: usize = 10;

/// What this node's firewall does to these ports. One on loopback has no clients outside.
pub(crate) async fn of_this_node(mut ports: Vec<Publish>) -> Result<Vec<ShutPort>> {
    ports.retain(|port| !port.address().is_some_and(|address| address.is_loopback()));
    let outside = Netlink::open()?.default_devices().await;
    tokio::task::spawn_blocking(move || firewall::shut_ports(&ports, &outside)).await?
}

/// The ports that services publish on this node, each with its service.
pub(crate) fn open_ports<'a>(intent: &'a Intent, state: &AgentState) -> Vec<(&'a Service, Publish)> {
    let is_open = |(service, port): &(&Service, Publish)| {
        port.mode() == PublishMode::Ingress
            || state.attachments.values().any(|it| service.is_backend(&it.endpoint))
    };
    let services = intent.services.values();
    services
        .flat_map(|service| service.publish.iter().map(move |port| (service, *port)))
        .filter(is_open)
        .collect()
}

/// The ports of this node that are subject to its firewall. Those of single containers have no service.
pub(crate) fn judged_ports(state: &AgentState) -> Vec<(Option<Name>, Publish)> {
    let Some(intent) = state.member.as_ref().map(MemberHandle::intent) else { return Vec::new() };
    let of_services =
        open_ports(&intent, state).into_iter().filter(|(it, _)| it.options.firewall == Firewall::Obey);
    let of_containers = state.attachments.values().flat_map(|it| &it.ports).map(|port| (None, *port));
    of_services.map(|(service, port)| (Some(service.name.clone()), port)).chain(of_containers).collect()
}

/// As [`review`], for those ports that the `commands` open and leave to the firewalls. Commands that raise the level must pass
/// [`check_rise`].
pub(crate) async fn review_commands(
    member: &MemberHandle,
    commands: &[Command],
    opens: &[Publish],
) -> Result<Vec<String>, ApiError> {
    if commands.iter().any(|command| command.level() > member.intent().level().max(Level::SEVENTH)) {
        check_rise(member, None).await?;
    }
    if opens.is_empty() {
        return Ok(Vec::new());
    }
    let mut after = intent::State::without_secrets(Intent::clone(&member.intent()));
    for command in commands {
        // The managers refuse what does not apply.
        drop(apply(&mut after, command));
    }
    let obeys = |port: &&Publish| {
        after.intent.services_publishing(&[**port]).all(|service| service.options.firewall == Firewall::Obey)
    };
    review(member, opens.iter().filter(obeys).copied().collect()).await
}

/// Returns a warning for the nodes whose firewalls would drop all clients of a new port.
///
/// # Errors
/// `DOCKER-USER` restricts one of the ports.
pub(crate) async fn review(member: &MemberHandle, ports: Vec<Publish>) -> Result<Vec<String>, ApiError> {
    if ports.is_empty() || member.intent().level() < Level::EIGHTH {
        return Ok(Vec::new());
    }
    let mut warnings = Vec::new();
    for (nodes, shut) in ask(member, Some(ports), Closure::ToIpv4).await.shut {
        let cause = format!("on {nodes}, {}", shut.cause());
        if shut.closure == Closure::Unasked {
            return Err(ApiError::new(ErrorCode::Conflict, cause).hint(shut.hint()));
        }
        warnings.push(format!("{cause}; {}", shut.hint()));
    }
    Ok(warnings)
}

/// Refuses the rise to level 8, from which the firewalls count, while that would close a port against the operator's `decision`. Returns
/// the commands that must follow the rise.
pub(crate) async fn check_rise(
    member: &MemberHandle,
    decision: Option<Firewall>,
) -> Result<Vec<Command>, ApiError> {
    let intent = member.intent();
    intent.check_level(Level::EIGHTH)?;
    if decision == Some(Firewall::Obey) {
        return Ok(Vec::new());
    }
    let Answers { mut shut, silent } = ask(member, None, Closure::ToStrangers).await;
    let mut exempt = BTreeSet::new();
    if decision == Some(Firewall::Ignore) {
        // The port of a single container has no service, and stays an obstacle.
        shut.retain(|(_, it)| {
            let services = Vec::from_iter(intent.services_publishing(&[it.port]).map(|service| service.id));
            exempt.extend(services.iter().copied());
            services.is_empty()
        });
    }
    let closing =
        shut.iter().map(|(nodes, it)| format!("on {nodes}, {} (`{}` changes that)", it.cause(), it.command));
    let unknown =
        (!silent.is_empty()).then(|| format!("the firewall of {} is unknown", list(&silent, MAX_NAMES)));
    let obstacles = Vec::from_iter(closing.chain(unknown));
    if obstacles.is_empty() {
        let options = ServiceOptionsChange { firewall: Some(Firewall::Ignore), ..Default::default() };
        let change = ServiceChange { options, ..ServiceChange::default() };
        return Ok(exempt
            .into_iter()
            .map(|id| Command::UpdateService { id, change: change.clone() })
            .collect());
    }
    let cause = format!("from level 8 on, published ports obey the firewalls: {}", obstacles.join("; "));
    let code = if shut.is_empty() { ErrorCode::Unavailable } else { ErrorCode::Conflict };
    Err(ApiError::new(code, cause).hint(
        "open these ports; or run `overlayctl cluster update --level 8` with `--firewall obey` to close them, \
         or with `--firewall ignore` to let their services bypass the firewalls",
    ))
}

struct Answers {
    /// Each with the names of the nodes on which it is so.
    shut: Vec<(String, ShutPort)>,
    /// The living nodes that have not answered.
    silent: Vec<String>,
}

/// Asks the living nodes which ports they shut at least so far.
async fn ask(member: &MemberHandle, ports: Option<Vec<Publish>>, least: Closure) -> Answers {
    let snapshot = member.snapshot();
    let is_there = |id| {
        id == member.node || snapshot.alive.contains(&id) && snapshot.view.presence(id) != Presence::Lost
    };
    let nodes = member.intent().nodes.values().filter(|node| is_there(node.id)).cloned().collect();
    let (mut alike, mut silent) = (BTreeMap::<_, (Vec<String>, ShutPort)>::new(), Vec::new());
    for (node, answer) in member.peers.ask_each(nodes, FIREWALL, &ports).await {
        silent.extend(answer.is_err().then(|| node.hostname.clone()));
        for shut in answer.into_iter().flatten().filter(|it| it.closure >= least) {
            let key = (shut.cause(), shut.command.clone());
            alike.entry(key).or_insert((Vec::new(), shut)).0.push(node.hostname.clone());
        }
    }
    Answers { shut: alike.into_values().map(|(nodes, it)| (list(&nodes, MAX_NAMES), it)).collect(), silent }
}
