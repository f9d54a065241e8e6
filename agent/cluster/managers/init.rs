//! Creates a cluster with this node as its first member and only manager, and deletes a node's membership.

use overlay_api::model::{ClusterOptions, Level, Seconds};
use overlay_api::{ApiError, ErrorCode, hex};
use overlay_core::cluster::intent::{Cluster, Command, Encryption, GossipKeys, Secrets, State, apply};
use overlay_core::cluster::model::Node;
use overlayd_kernel::clock::unix_seconds;

use super::raft::{Journal, create_log};
use crate::follower::replica;
use crate::identity::{Authority, CertificateRequest, Identity, Secret, Token};
use crate::store::{FILE, Key, Store, StoreError, ban_lists, migrations};

/// A new cluster, whose first state is on disk. [`super::ManagerRole::start`] finds its Raft log there, and
/// [`crate::follower::Follower::start`] its intent.
#[derive(Debug)]
pub struct NewCluster {
    /// The cluster's CA.
    pub authority: Authority,
    /// This node's identity in the cluster.
    pub identity: Identity,
    /// The token with which other nodes join as workers.
    pub token: Token,
}

/// Creates a cluster: generates its keys, and stores its Raft log, its intent and this node's identity. `node`
/// describes this node, which becomes a manager whatever the description says. If it has a tunnel, the cluster encrypts. Nodes' certificates will be valid for
/// `cert_lifetime`. The cluster starts at the highest level. Blocks.
///
/// # Errors
/// This node belongs to a cluster already, or the store cannot be written.
pub fn init_cluster(
    store: &Store,
    mut node: Node,
    cert_lifetime: Seconds,
    options: ClusterOptions,
) -> Result<NewCluster, ApiError> {
    node.manager = true;
    node.ca_generation = 1;
    let id = node.id;
    let cluster_id = hex::encode(&rand::random::<[u8; 16]>());
    let authority = Authority::new(&cluster_id)?;
    let request = CertificateRequest::new(id)?;
    let signed = authority.sign(request.csr(), id, true, cert_lifetime)?;
    let identity = request.complete(signed.chain, authority.cert().to_owned())?;
    let worker = Secret::random();
    let manager = Secret::random();
    let token = Token { ca: authority.digest()?, secret: worker.clone() };
    let key = hex::encode(&rand::random::<[u8; 32]>());
    let now = unix_seconds();
    let mut cluster = Cluster {
        id: cluster_id,
        epoch: now,
        ca_cert: authority.cert().to_owned(),
        next_ca_cert: None,
        old_ca_cert: None,
        ca_generation: node.ca_generation,
        gossip: GossipKeys { current: 0, keys: [(0, key)].into(), rotated_at: now, wanted: false },
        cert_lifetime,
        worker_ports: None,
        later_options: Default::default(),
        level: Level::SUPPORTED,
        encryption: if node.tunnel.is_some() { Encryption::ON } else { Encryption::default() },
    };
    cluster.set_options(options);
    let secrets = Secrets {
        ca: Some(authority.keys().clone()),
        next_ca: None,
        worker_secret: worker.to_string().into(),
        manager_secret: manager.to_string().into(),
    };
    let mut state = State::default();
    apply(&mut state, &Command::InitCluster { cluster: cluster.into(), node, secrets: secrets.into() })?;
    store_cluster(store, &identity, state)?;
    Ok(NewCluster { authority, identity, token })
}

/// Stores the first state of a cluster whose only manager is this node. Blocks.
pub(super) fn store_cluster(store: &Store, identity: &Identity, state: State) -> Result<(), ApiError> {
    if let Some(member) = store.get::<Identity>(Key::Identity)? {
        let cause = format!("this node is a member of a cluster already, as {}", member.node);
        let hint = "give it a new state_dir to make it a member of another cluster";
        return Err(ApiError::new(ErrorCode::Conflict, cause).hint(hint));
    }
    let intent = state.intent.clone();
    create_log(&Journal::open(store.dir())?, identity.node, state)?;
    // The identity is written last. Without it, the agent ignores the log, and another attempt replaces it.
    store.write(|batch| {
        batch.put(Key::Identity, identity)?;
        replica::put(batch, &intent)
    })?;
    Ok(())
}

/// Deletes everything that this node has stored as a member of a cluster. Blocks.
///
/// # Errors
/// The store cannot be written.
pub fn delete_membership(store: &Store) -> Result<(), StoreError> {
    Journal::remove(store.dir())?;
    migrations::remove_leftovers(&store.dir().join(FILE))?;
    for (name, digest, _) in ban_lists::all(store.dir()) {
        ban_lists::remove(store.dir(), &name, &digest);
    }
    store.write(|batch| {
        // A clone that joins as a new node must not sign with its original's key.
        let keys = [
            Key::Identity,
            Key::FormerIdentity,
            Key::FactsSecret,
            Key::TunnelKeys,
            Key::ListenAddr,
            Key::Home,
            Key::RaftLog,
            Key::Leftovers,
            Key::ConnectionRecords,
            Key::Claims,
            Key::Ticket,
            Key::LockedOut,
            Key::Bans,
            Key::Hosts,
            Key::Recall,
            Key::RemovedFor,
        ];
        keys.into_iter().try_for_each(|key| batch.remove(key))?;
        replica::remove(batch)
    })
}
