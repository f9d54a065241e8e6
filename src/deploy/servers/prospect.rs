//! The cluster that servers are to be in, and how one of its lost nodes makes room for a server.

use std::net::IpAddr;

use overlay_api::model::HostAddress;
use overlay_api::text::{Hinted, list};
use overlay_api::{EncryptionState, NodeRow, NodeStatus};
use overlay_core::cluster::underlay::is_public;

use super::address::NodeAddress;
use super::survey::Server;
use crate::words::quoted;

/// The cluster that the servers are to be in.
#[derive(Debug, Clone)]
pub struct Prospect {
    /// It has none if the first server creates it.
    pub nodes: Vec<NodeRow>,
    /// Whether it encrypts.
    pub is_encrypted: bool,
    /// The address of a manager.
    pub contact: IpAddr,
}

impl Prospect {
    /// A cluster that exists.
    ///
    /// # Errors
    /// The list has no manager.
    pub fn of_nodes(nodes: Vec<NodeRow>, encryption: EncryptionState) -> Result<Self, Hinted> {
        let manager = nodes.iter().filter(|node| node.manager.is_some()).min_by_key(|node| is_down(node));
        let manager =
            manager.ok_or_else(|| Hinted::new("no manager is known", "`overlayctl status` shows why"))?;
        let is_encrypted = matches!(encryption, EncryptionState::On | EncryptionState::TurningOn);
        Ok(Self { contact: manager.addr, nodes, is_encrypted })
    }

    /// The cluster of the first server. If that is in none, as after a reinstallation, it is the cluster that has several of the
    /// servers, or else the one that the first creates. `further` are the other servers. Unless the user has chosen whether to
    /// `encrypt`, a new cluster on a public address does.
    ///
    /// # Errors
    /// The first server has no address, or these arguments do not describe the cluster.
    pub fn of_founder(
        first: &Server,
        further: &[Server],
        encrypt: Option<bool>,
        wishes: &[HostAddress],
    ) -> Result<Self, Hinted> {
        let servers = Vec::from_iter([first].into_iter().chain(further));
        let is_named = |node: &&NodeRow| servers.iter().any(|server| resembles(server, node));
        let rows = |server: &Server| serde_json::from_str::<Vec<NodeRow>>(&server.survey.text("nodes")).ok();
        let member = match first.survey.node() {
            Some(_) => Some(first),
            None => further
                .iter()
                .find(|it| rows(it).is_some_and(|rows| rows.iter().filter(is_named).count() > 1)),
        };
        let Some((member, agent)) = member.and_then(|it| Some((it, it.survey.agent.as_ref()?))) else {
            let address = NodeAddress::of_founder(first, wishes).map_err(|error| first.refusal(error))?;
            let is_encrypted = encrypt.unwrap_or_else(|| is_public(address.advertise));
            return Ok(Self { nodes: Vec::new(), is_encrypted, contact: address.advertise });
        };
        let refuse = |cause: &str, hint: &str| member.refusal(Hinted::new(cause, hint));
        let nodes = rows(member).ok_or_else(|| {
            refuse("its agent does not list the nodes", "`overlayctl status` there shows why")
        })?;
        let cluster = Self::of_nodes(nodes, agent.encryption).map_err(|error| member.refusal(error))?;
        let others = Vec::from_iter(cluster.nodes.iter().filter(|it| !is_named(it)).map(|it| &it.hostname));
        let new = Vec::from_iter(servers.iter().filter(|server| server.survey.node().is_none()));
        if !others.is_empty() && !new.is_empty() {
            let logins =
                Vec::from_iter(new.iter().filter_map(|it| Some(quoted(&it.login.as_ref()?.to_string()))));
            let add = format!(
                "to add to that cluster, run `{} node add {}`",
                member.overlayctl(),
                logins.join(" ")
            );
            let replaced = cluster.nodes.iter().filter(|node| new.iter().any(|it| resembles(it, node)));
            let cures =
                Vec::from_iter(replaced.filter_map(|node| cluster.removal(node, &servers)).chain([add]));
            return Err(refuse(&format!("it is in a cluster with {}", list(&others, 5)), &cures.join("; ")));
        }
        if encrypt == Some(false) && cluster.is_encrypted {
            let hint = "leave out --no-encrypt, and run `overlayctl cluster encryption off` afterwards";
            return Err(refuse("it is in a cluster that encrypts", hint));
        }
        if encrypt == Some(true) && !cluster.is_encrypted {
            let hint = "leave out --encrypt, and run `overlayctl cluster encryption on` afterwards";
            return Err(refuse("it is in a cluster that does not encrypt", hint));
        }
        Ok(cluster)
    }

    /// How to remove a node, with all that must come first. There is no such advice for a node that shows life.
    pub(super) fn removal(&self, node: &NodeRow, servers: &[&Server]) -> Option<String> {
        if !is_down(node) || node.answers == Some(true) {
            return None;
        }
        let managers = self.nodes.iter().filter(|it| it.manager.is_some());
        let (down, alive): (Vec<_>, Vec<_>) = managers.partition(|it| is_down(it));
        let able = if alive.is_empty() { Vec::from_iter(&self.nodes) } else { alive.clone() };
        let server = servers.iter().find(|server| able.iter().any(|it| server.survey.node() == Some(it.id)));
        let overlayctl = server.map_or_else(|| "overlayctl".to_owned(), |server| server.overlayctl());
        // A manager needs the flag, and so does a worker with data.
        let remove = format!("run `{overlayctl} node rm --force {}`", node.id);
        if alive.len() > down.len() {
            return Some(format!("if the former {} is lost for good, {remove}", node.hostname));
        }
        let recover = match alive.is_empty() {
            true => "restore FILE` with a backup",
            false => "init --force-new-cluster`",
        };
        Some(format!(
            "the managers have no majority without {}; if none of these can come back, run `{overlayctl} cluster {recover}, which \
             keeps the other nodes and their containers, and {remove}",
            list(&Vec::from_iter(down.iter().map(|it| &it.hostname)), 5)
        ))
    }
}

fn is_down(node: &NodeRow) -> bool {
    node.status == NodeStatus::Down
}

/// Whether the server has the node's name or its address. A reinstallation may change either.
fn resembles(server: &Server, node: &NodeRow) -> bool {
    server.survey.hostname() == node.hostname
        || server.reached_at.contains(&node.addr)
        || server.survey.addresses().any(|(_, address)| address == node.addr)
}
