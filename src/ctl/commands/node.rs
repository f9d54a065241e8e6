//! `overlayctl node …`

use std::io::Write;

use overlay_api::model::Role;
use overlay_api::{IntentVersion, NodeDetail, NodeRemove, NodeRole, NodeRow, NodeUpdate, ShutdownPrepared};

use super::{confirm, for_each, service};
use crate::args::{ListArgs, NodeRmArgs, NodeUpdateArgs, NodesArgs};
use crate::client::Client;
use crate::error::Error;
use crate::render;

pub(super) fn ls(client: &Client, list: ListArgs, out: &mut dyn Write) -> Result<(), Error> {
    let nodes: Vec<NodeRow> = client.get(&["nodes"])?;
    Ok(out.write_all(render::nodes(&nodes, list)?.as_bytes())?)
}

pub(super) fn inspect(client: &Client, args: &NodesArgs, out: &mut dyn Write) -> Result<(), Error> {
    let (nodes, result) = for_each(&args.nodes, |node| client.get::<NodeDetail>(&["nodes", node]));
    out.write_all(render::json(&nodes)?.as_bytes())?;
    result
}

pub(super) fn update(
    client: &Client,
    args: &NodeUpdateArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let request = NodeUpdate {
        availability: args.change.availability,
        labels_rm: args.change.label_rm.clone(),
        labels_add: args.change.label_add.iter().cloned().collect(),
    };
    let changed: IntentVersion = client.post(&["nodes", &args.node], &request)?;
    if !request.labels_add.is_empty() || !request.labels_rm.is_empty() {
        service::warn_of_ignored(client, progress)?;
    }
    confirm::wait(client, changed, args.wait, progress)?;
    Ok(writeln!(out, "{}", args.node)?)
}

pub(super) fn prepare_shutdown(
    client: &Client,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let ShutdownPrepared { wait } = client.post(&["local", "prepare-shutdown"], &serde_json::Map::new())?;
    if wait.0 > 0 {
        writeln!(progress, "waiting {} s for open connections and load balancers", wait.0)?;
    }
    std::thread::sleep(wait.duration());
    Ok(writeln!(out, "This host can shut down now.")?)
}

/// Promotes or demotes nodes.
pub(super) fn set_role(
    client: &Client,
    args: &NodesArgs,
    role: Role,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let (_, result) = for_each(&args.nodes, |node| {
        let _: IntentVersion = client.post(&["nodes", node, "role"], &NodeRole { role })?;
        Ok(writeln!(out, "{node} is now a {role}")?)
    });
    result
}

pub(super) fn rm(client: &Client, args: &NodeRmArgs, out: &mut dyn Write) -> Result<(), Error> {
    let request = NodeRemove { force: args.force };
    let (_, result) = for_each(&args.nodes.nodes, |node| {
        let _: NodeRow = client.delete_with(&["nodes", node], &request)?;
        Ok(writeln!(out, "{node}")?)
    });
    result
}
