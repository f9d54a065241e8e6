//! Asks the other nodes with this node's stored credentials, while its agent is stopped or frozen. `overlayctl doctor` runs this as
//! `overlayd examine`. It changes nothing, neither here nor there.

use anyhow::{Context as _, Result, ensure};
use overlay_api::{Diagnosis, UnconfirmedNode};
use overlay_core::cluster::address::{Addresses, Standing};
use overlay_core::cluster::model::Node;
use overlay_core::config::Config;
use overlay_core::diagnosis::doctor::diagnose_without_agent;
use overlayd_cluster::follower::{Home, stored_intent};
use overlayd_cluster::identity::{Credentials, Identity};
use overlayd_cluster::peers::Peers;
use overlayd_cluster::peers::table::EXAMINE;
use overlayd_cluster::peers::wire::ExamineRequest;
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::clock;

use super::Answers;
use crate::node::member::address::read_host;

/// Has all other nodes examine themselves, and returns what is wrong in the cluster.
///
/// # Errors
/// The state cannot be read, or this host is no node of a cluster.
pub async fn examine(config: &Config, is_frozen: bool) -> Result<Diagnosis> {
    const NO_MEMBER: &str = "this host is in no cluster";
    let store = Store::inspect(&config.state_dir)?;
    let identity: Identity = store.get(Key::Identity)?.context(NO_MEMBER)?;
    let intent = stored_intent(&store)?;
    let me = intent.nodes.get(&identity.node).context(NO_MEMBER)?;
    ensure!(speaks_for(me, config, &store).await?, "this host lacks its node's address, or is a clone");
    let credentials = Credentials::new(identity)?;
    credentials.update_trust(&intent)?;

    let others = intent.nodes.values().filter(|node| node.id != me.id).cloned().collect();
    let Answers { reports, mut diagnosis } =
        Answers::of(Peers::new(credentials).ask_each(others, EXAMINE, &ExamineRequest::default()).await);
    let cause = "only its agent can examine it".to_owned();
    diagnosis.unexamined.insert(0, UnconfirmedNode { hostname: me.hostname.clone(), cause });
    diagnosis.findings = diagnose_without_agent(me.id, is_frozen, &intent, &reports, clock::unix_seconds());
    Ok(diagnosis)
}

/// Whether the agent would make connections in the node's name.
async fn speaks_for(node: &Node, config: &Config, store: &Store) -> Result<bool> {
    let home = Home::load(store, node.id)?.unwrap_or_else(|| Home::new(node.id, node.addr));
    let addresses =
        Addresses { advertised: home.addr, listen: store.get(Key::ListenAddr)?.unwrap_or(home.addr) };
    let standing = read_host(config).await?.standing(addresses, home.fingerprint.as_ref(), None);
    Ok(home.original.is_none() && standing == Standing::Itself)
}
