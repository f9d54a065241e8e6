//! Converts the agent's responses to text. The functions here have no side effects.

mod applied;
mod encryption;
mod findings;
mod flows;
mod lists;
mod services;
mod stats;
mod status;
mod table;
#[cfg(test)]
mod tests;
mod trace;

use std::io;
use std::net::SocketAddr;

use overlay_api::{ClusterInitialized, ClusterJoined, ClusterLeft, JoinToken, RecoveryReport};
use serde::Serialize;

use crate::error::Error;

pub(crate) use applied::applied;
pub(crate) use encryption::{awaited_nodes, encryption, encryption_step};
pub(crate) use findings::diagnosis;
pub(crate) use flows::flows;
pub(crate) use lists::{endpoints, networks, nodes};
pub(crate) use services::{backends, services};
pub(crate) use stats::{rates, stats};
pub(crate) use status::status;
pub(crate) use trace::{event, hint, trace};

/// Indented JSON with a final newline.
pub(crate) fn json(value: &impl Serialize) -> io::Result<String> {
    let mut text = serde_json::to_string_pretty(value)?;
    text.push('\n');
    Ok(text)
}

/// The text of an error for stderr: the cause, then the hint.
pub(crate) fn error(error: &Error) -> String {
    if let Error::Several(errors) = error {
        return errors.iter().map(self::error).collect();
    }
    let hint = error.hint().map(|hint| format!("hint: {hint}\n")).unwrap_or_default();
    format!("error: {error}\n{hint}")
}

pub(crate) fn cluster_initialized(cluster: &ClusterInitialized) -> String {
    let ClusterInitialized { node, join_token, manager, recovery } = cluster;
    let recovery = recovery.as_ref().map(self::recovery).unwrap_or_default();
    format!(
        "Cluster initialized: this node ({node}) is its manager.\n\n{recovery}\
         To add a worker, run this command on the new node:\n\n    {}\n\n\
         To add a manager, run \"overlayctl cluster join-token manager\" and follow the instructions.\n",
        join_command(join_token, *manager)
    )
}

fn recovery(RecoveryReport { recovered, removed, unrecovered }: &RecoveryReport) -> String {
    let lists = [
        ("Recovered from the nodes", recovered),
        ("Left out, because it was removed since", removed),
        ("Not recovered", unrecovered),
    ];
    let lists = lists.into_iter().filter(|(_, lines)| !lines.is_empty());
    lists.map(|(title, lines)| list(title, lines) + "\n").collect()
}

/// A title, and indented lines below it.
fn list(title: &str, lines: &[String]) -> String {
    format!("{title}:\n  {}\n", lines.join("\n  "))
}

pub(crate) fn join_token(token: &JoinToken) -> String {
    let JoinToken { role, token, manager } = token;
    format!("To add a {role}, run this command on the new node:\n\n    {}\n", join_command(token, *manager))
}

fn join_command(token: &str, manager: SocketAddr) -> String {
    // An IPv6 address has brackets, which zsh would expand as a pattern.
    let quote = if manager.is_ipv6() { "'" } else { "" };
    format!("overlayctl cluster join --token {token} {quote}{manager}{quote}")
}

pub(crate) fn cluster_joined(cluster: &ClusterJoined) -> String {
    format!("This node ({}) joined the cluster as a {}.\n", cluster.node, cluster.role)
}

pub(crate) fn cluster_left(left: &ClusterLeft) -> String {
    if left.only_locally {
        return format!(
            "This host has deleted its state of node {}, and can join as a new node.\n\
             The cluster still has that node, because this host may be a clone of it.\n",
            left.node
        );
    }
    let mut text = format!("This node ({}) left its cluster.\n", left.node);
    if let Some(cause) = &left.still_listed {
        text += &format!(
            "The managers still list this node, because it could not notify them: {cause}\n\
             Run \"overlayctl node rm {}\" on a manager.\n",
            left.node
        );
    }
    text
}
