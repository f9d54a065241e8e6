//! Recovers a cluster with one manager: from a backup, or from a manager that is left after the majority was lost.

use overlay::api::Backup;
use overlay::hex;
use overlay::intent::{Cluster, Command, State, apply};
use overlay::model::{Level, Node};
use ring::digest::{SHA256, digest};

use super::error::{BackupError, ClusterError};
use super::init::{NewCluster, store_cluster};
use super::raft::{ManagerRole, RaftRequestError, create_log, read_state};
use crate::clock::unix_seconds;
use crate::identity::{Authority, CertificateRequest, Identity, Token};
use crate::intent_follower::replica;
use crate::store::migration::format1;
use crate::store::{Key, NewerFormat, Store};
use crate::version;

/// Makes a backup of the managers' whole state, as this manager knows it.
///
/// # Errors
/// This node is not a manager, or its manager role does not run.
pub async fn backup(role: &ManagerRole) -> Result<Backup, RaftRequestError> {
    let state = role.state().await?;
    let text =
        serde_json::to_string(&state).map_err(|error| RaftRequestError::NotExecuted(error.to_string()))?;
    let level = state.intent.level();
    let cluster = state.intent.cluster.map(|cluster| cluster.id).unwrap_or_default();
    Ok(Backup {
        // Release 98b5dfd restores no backup with another number than its own.
        format: if level <= Level::BASE { Backup::FORMAT } else { level.format().into() },
        version: version::current().to_owned(),
        taken_at: unix_seconds(),
        cluster,
        sha256: checksum(&text),
        state: text,
    })
}

fn checksum(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()).as_ref())
}

/// Reads the managers' state from a backup.
pub(super) fn state_of(backup: &Backup) -> Result<State, BackupError> {
    NewerFormat::check(backup.format, Some(backup.version.clone())).map_err(BackupError::Newer)?;
    if checksum(&backup.state) != backup.sha256 {
        return Err(BackupError::Damaged("its checksum is wrong".to_owned()));
    }
    let damaged = |error: serde_json::Error| BackupError::Damaged(error.to_string());
    let mut state = serde_json::from_str(&backup.state).map_err(damaged)?;
    format1::json::convert_backup(&mut state);
    serde_json::from_value(state).map_err(damaged)
}

/// Makes this node, which belongs to no cluster, the only manager of a backup's cluster. `node` describes this node.
/// Blocks.
///
/// # Errors
/// The backup cannot be used, this node belongs to a cluster already, or it is in conflict with the backup's intent.
pub fn restore(store: &Store, backup: &Backup, node: Node) -> Result<NewCluster, ClusterError> {
    let backup = state_of(backup)?;
    let no_ca = || BackupError::Damaged("it contains no certificate authority".to_owned());
    let authority = Authority::from(backup.secrets.ca.clone().ok_or_else(no_ca)?);
    let secret = backup.secrets.worker_secret.0.parse();
    let secret = secret.map_err(|_| BackupError::Damaged("it contains no join token".to_owned()))?;
    let token = Token { ca: authority.digest()?, secret };
    let request = CertificateRequest::new(node.id)?;
    let lifetime =
        backup.intent.cluster.as_ref().map_or(Cluster::CERT_LIFETIME, |cluster| cluster.cert_lifetime);
    let signed = authority.sign(request.csr(), node.id, true, lifetime)?;
    let identity = request.complete(signed.chain, authority.cert().to_owned())?;
    let mut state = State::default();
    let node = Node { key: signed.key, ..node };
    let command = Command::Restore { state: Box::new(backup), node, epoch: unix_seconds() };
    apply(&mut state, &command)?;
    store_cluster(store, &identity, state)?;
    Ok(NewCluster { authority, identity, token })
}

/// Makes this manager the only one of its cluster. The Raft library must not run on this node meanwhile. Blocks.
///
/// # Errors
/// This node has no Raft log, or the store cannot be read or written.
pub fn force_new_cluster(store: &Store) -> Result<(), ClusterError> {
    let identity: Identity = store.get(Key::Identity)?.ok_or(ClusterError::NotMember)?;
    let mut state = read_state(store.dir())?;
    apply(&mut state, &Command::ForceNewCluster { node: identity.node, epoch: unix_seconds() })?;
    let intent = state.intent.clone();
    create_log(store.dir(), identity.node, state)?;
    Ok(store.write(|batch| replica::put(batch, &intent))?)
}
