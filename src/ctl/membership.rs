//! Logs in on a remembered cluster, and keeps its context in step with the cluster's members.

use std::io;
use std::sync::Arc;

use overlay_api::{Majority, NodeDetail, NodeStatus, Status, routes};

use crate::client::Client;
use crate::context::{Contexts, KnownNode};
use crate::error::{Error, failure};
use crate::output::{printable, warn};
use crate::ssh::{Session, is_refusal};
use crate::{node_login, steps};

/// A host without power must not hold a command up for long.
const CONNECT_TIMEOUT: &str = "-oConnectTimeout=7";

/// A cluster has at most so many managers, and they come first in the list.
const MAX_ATTEMPTS: usize = 5;

/// Logs in on a manager that has a majority, or else on any node that answers. The next command tries that manager first.
/// With `ssh_options`, the caller is in a hurry, and the context stays as it is.
pub(crate) fn connect(name: &str, nodes: &[KnownNode], ssh_options: &[String]) -> Result<Client, Error> {
    let options = [ssh_options, &[CONNECT_TIMEOUT.to_owned()]].concat();
    let (mut found, mut cure) = (None, None);
    for node in nodes.iter().take(MAX_ATTEMPTS) {
        match log_in(node, &options) {
            Ok((client, status)) if can_change_cluster(&status) => {
                found = Some((client, true));
                break;
            }
            Ok((client, _)) => found = found.or(Some((client, false))),
            Err(error) => {
                warn(&[printable(&error.to_string())], &mut io::stderr())?;
                cure = cure.or(error.hint().filter(|hint| !hint.is_empty()));
            }
        }
    }
    let Some((client, is_current)) = found else {
        let cure = cure.map(|cure| format!("{cure}. ")).unwrap_or_default();
        return Err(failure(
            format!("cannot use any node of the remembered cluster {name}"),
            format!(
                "{cure}With `-H ssh://USER@HOST`, `doctor` and `node upgrade` need no running agent. \
                 If the cluster has other servers by now, run `overlayctl context rm {name}` and `overlayctl context create {name} USER@HOST`"
            ),
        ));
    };
    if ssh_options.is_empty() {
        // The command works without that, also in a home that is read-only.
        follow(name, nodes, &client, is_current).ok();
    }
    Ok(client)
}

fn follow(name: &str, known: &[KnownNode], client: &Client, is_current: bool) -> Result<(), Error> {
    let nodes = members(known, client, is_current)?;
    // Another command may have written the file meanwhile.
    let mut contexts = Contexts::load()?;
    if nodes == known || contexts.nodes(name)? != known {
        return Ok(());
    }
    contexts.clusters.insert(name.to_owned(), nodes);
    contexts.save()
}

/// A login for each member, with the managers first. A `known` node goes only if the agent's list `is_current`.
pub(crate) fn members(
    known: &[KnownNode],
    client: &Client,
    is_current: bool,
) -> Result<Vec<KnownNode>, Error> {
    let mut rows = client.watchful().call(routes::LIST_NODES.request())?;
    rows.sort_by_key(|row| (row.manager.is_none(), !row.this));
    let rank = |id| rows.iter().position(|row| row.id == id);
    let is_new = |id| known.iter().all(|node| node.id != id);
    let mut nodes = known.to_vec();
    nodes.retain(|node| !is_current || rank(node.id).is_some());
    if rows.iter().any(|row| is_new(row.id)) {
        let mut new = client.watchful().call(routes::LIST_NODE_DETAILS.request())?;
        new.retain(|node| is_new(node.row.id));
        let logins = steps::map(&new, |node| {
            let is_tried = node.row.status == NodeStatus::Ready && rank(node.row.id) < Some(MAX_ATTEMPTS);
            find_login(client, node, is_tried)
        });
        nodes.extend(logins.into_iter().flatten());
    }
    nodes.sort_by_cached_key(|node| rank(node.id).unwrap_or(usize::MAX));
    Ok(nodes)
}

/// The first guess that leads to a host, or else the first of all. Each use of a login checks that it leads to its node.
fn find_login(entry: &Client, node: &NodeDetail, is_tried: bool) -> Option<KnownNode> {
    let session = entry.session()?;
    let guesses = node_login::guesses(Some(session.destination()), node).ok()?;
    let mut logins = guesses.iter().map(|it| KnownNode { id: node.row.id, login: it.to_string() });
    let first = logins.clone().next();
    let leads_there = |login: &KnownNode| match log_in(login, &node_login::GUESS.map(str::to_owned)) {
        Ok(_) | Err(Error::OnHost { .. }) => true,
        Err(error) => is_refusal(&error.to_string()),
    };
    logins.find(|login| is_tried && leads_there(login)).or(first)
}

/// A server may have been installed anew, and be in another cluster by now.
fn log_in(node: &KnownNode, ssh_options: &[String]) -> Result<(Client, Status), Error> {
    let destination = node.login.parse().map_err(|_| failure(format!("{} is no login", node.login), ""))?;
    let client = Client::over(Arc::new(Session::open(&destination, ssh_options)?));
    let status = client.watchful().call(routes::STATUS.request())?;
    if status.node != Some(node.id) {
        return Err(failure(format!("{destination} is no longer the node {}", node.id), ""));
    }
    Ok((client, status))
}

fn can_change_cluster(status: &Status) -> bool {
    let has_majority = status
        .manager
        .as_ref()
        .is_some_and(|it| it.reachable && !matches!(it.majority, Majority::Lost { .. }));
    has_majority && status.manager_role.as_ref().is_some_and(|role| role.running)
}
