//! Rotates the cluster's CA and the gossip key. This module starts a rotation, and the managers complete it. The intent
//! shows the progress.

use std::time::Duration;

use overlay_api::{ApiError, Rotation};
use overlay_core::cluster::intent::{Cluster, Command, Intent};
use overlayd_cluster::identity::{Authority, CaDigest, IdentityError};
use overlayd_cluster::peers::table::APPLIED;
use overlayd_cluster::peers::wire::AppliedRequest;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::error::not_member;
use crate::localapi::Context;
use crate::localapi::services::manage::other_nodes;
use crate::node::state::MemberHandle;

/// A node that applies a step within this time delays nothing.
const USUAL_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn ca(context: Context) -> Result<Rotation, ApiError> {
    let member = context.member()?;
    let intent = member.intent();
    let cluster = intent.cluster.as_ref().ok_or_else(not_member)?;
    let newest = cluster.next_ca_cert.as_ref().unwrap_or(&cluster.ca_cert);
    let others = [&cluster.next_ca_cert, &cluster.old_ca_cert];
    let under_way = others.into_iter().any(Option::is_some);
    // Until the new CA signs, all nodes only have to trust it, for which they need no new certificate.
    let mut waiting_for = match others {
        [Some(_), _] => [other_nodes(&member).down, unconfirmed(&member).await].concat(),
        [None, Some(_)] => nodes_with_old_certificates(&intent, cluster),
        [None, None] => Vec::new(),
    };
    waiting_for.sort();
    Ok(Rotation { newest: digest(newest)?, under_way, waiting_for })
}

/// Returns the nodes whose certificate was not signed by the current CA.
fn nodes_with_old_certificates(intent: &Intent, cluster: &Cluster) -> Vec<String> {
    let nodes = intent.nodes.values().filter(|node| node.ca_generation < cluster.ca_generation);
    nodes.map(|node| node.hostname.clone()).collect()
}

/// Returns the live nodes that do not confirm the current intent.
async fn unconfirmed(member: &MemberHandle) -> Vec<String> {
    let intent = member.intent();
    let mut nodes = other_nodes(member).alive;
    nodes.extend(intent.nodes.get(&member.node).cloned());
    let mut request = AppliedRequest::new(intent.version, USUAL_DELAY);
    request.mark = intent.mark;
    let mut answers = member.peers.ask_each(nodes, APPLIED, &request).await;
    answers.retain(|(_, answer)| !answer.as_ref().is_ok_and(|applied| *applied >= intent.version));
    answers.into_iter().map(|(node, _)| node.hostname).collect()
}

fn digest(cert: &str) -> Result<String, IdentityError> {
    Ok(CaDigest::of(&CertificateDer::from_pem_slice(cert.as_bytes())?).to_string())
}

pub(crate) async fn rotate_ca(context: Context) -> Result<Rotation, ApiError> {
    let member = context.member()?;
    let intent = member.intent();
    let cluster = intent.cluster.as_ref().ok_or_else(not_member)?;
    let authority = Authority::new(&cluster.id)?;
    let newest = authority.digest()?.to_string();
    member.log.propose(Command::AddCa(authority.keys().clone())).await?;
    Ok(Rotation { newest, under_way: true, waiting_for: other_nodes(&member).down })
}

pub(crate) async fn key(context: Context) -> Result<Rotation, ApiError> {
    let member = context.member()?;
    let mut rotation = key_rotation(&member.intent())?;
    if rotation.under_way {
        rotation.waiting_for = unconfirmed(&member).await;
    }
    Ok(rotation)
}

pub(crate) async fn rotate_key(context: Context) -> Result<Rotation, ApiError> {
    let member = context.member()?;
    member.log.propose(Command::RequestGossipKeyRotation).await?;
    key_rotation(&member.intent())
}

/// Returns the progress of the gossip key's rotation, without the nodes that it waits for.
fn key_rotation(intent: &Intent) -> Result<Rotation, ApiError> {
    let keys = &intent.cluster.as_ref().ok_or_else(not_member)?.gossip;
    let next = keys.current.wrapping_add(1);
    let newest = if keys.wanted || keys.keys.contains_key(&next) { next } else { keys.current };
    let under_way = keys.wanted || keys.keys.len() > 1;
    Ok(Rotation { newest: format!("key {newest}"), under_way, waiting_for: Vec::new() })
}
