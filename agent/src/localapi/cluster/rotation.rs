//! Rotates the cluster's CA and the gossip key. This module starts a rotation, and the managers complete it. The intent
//! shows the progress.

use overlay_api::{ApiError, Rotation};
use overlay_core::cluster::intent::{Cluster, Command, Intent};
use overlayd_cluster::identity::{Authority, CaDigest, IdentityError};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::error::not_member;
use crate::localapi::Context;

pub(crate) async fn ca(context: Context) -> Result<Rotation, ApiError> {
    let member = context.member()?;
    let intent = member.intent();
    let cluster = intent.cluster.as_ref().ok_or_else(not_member)?;
    let newest = cluster.next_ca_cert.as_ref().unwrap_or(&cluster.ca_cert);
    let others = [&cluster.next_ca_cert, &cluster.old_ca_cert];
    let under_way = others.into_iter().any(Option::is_some);
    // Until the new CA signs, all nodes only have to trust it, for which they need no new certificate.
    let waiting_for = if under_way { nodes_with_old_certificates(&intent, cluster) } else { Vec::new() };
    Ok(Rotation { newest: digest(newest)?, under_way, waiting_for })
}

/// Returns the nodes whose certificate was not signed by the current CA.
fn nodes_with_old_certificates(intent: &Intent, cluster: &Cluster) -> Vec<String> {
    let nodes = intent.nodes.values().filter(|node| node.ca_generation < cluster.ca_generation);
    let mut hostnames: Vec<_> = nodes.map(|node| node.hostname.clone()).collect();
    hostnames.sort();
    hostnames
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
    Ok(Rotation { newest, under_way: true, waiting_for: Vec::new() })
}

pub(crate) async fn key(context: Context) -> Result<Rotation, ApiError> {
    key_rotation(&context.member()?.intent())
}

pub(crate) async fn rotate_key(context: Context) -> Result<Rotation, ApiError> {
    let member = context.member()?;
    member.log.propose(Command::RequestGossipKeyRotation).await?;
    key_rotation(&member.intent())
}

/// Returns the progress of the gossip key's rotation. The managers wait only a limited time for each step, so the
/// rotation waits for no node.
fn key_rotation(intent: &Intent) -> Result<Rotation, ApiError> {
    let keys = &intent.cluster.as_ref().ok_or_else(not_member)?.gossip;
    let next = keys.current.wrapping_add(1);
    let newest = if keys.wanted || keys.keys.contains_key(&next) { next } else { keys.current };
    let under_way = keys.wanted || keys.keys.len() > 1;
    Ok(Rotation { newest: format!("key {newest}"), under_way, waiting_for: Vec::new() })
}
