//! Recovers a cluster with one manager: from a backup, from a manager that is left after the majority was lost, or from a worker.
//!
//! | module | is |
//! |---|---|
//! | `backup` | writes and reads backups |
//! | `inquiry` | asks the nodes for their replicas before the new epoch starts |
//! | `recall` | tells the nodes afterwards where their manager is, and recovers from those that come late |
//! | `roll_call` | lets the leader look after members that it does not hear |
//! | `takeover` | makes a worker the manager with a new CA, and lets the other nodes trust it |
//! | `client`, `routes` | how both ask a node, and how it answers |

mod backup;
mod client;
mod inquiry;
mod recall;
mod roll_call;
mod routes;
mod takeover;

use std::time::SystemTime;

use overlay_api::model::NodeId;
use overlay_api::{ApiError, Backup, ErrorCode, RecoveryReport};
use overlay_core::cluster::intent::{
    Cluster, Command, Intent, Recovered, Revision, Secrets, State, apply, recover,
};
use overlay_core::cluster::model::Node;
use overlay_core::membership::as_restorer;
use overlay_core::projects::before_replacement;

pub use self::backup::backup;
pub(super) use self::backup::state_of;
pub use self::inquiry::Inquiry;
pub use self::recall::{Recall, RecallTask};
pub(super) use self::routes::add_answers;
pub use self::takeover::{Succession, become_manager};
use overlayd_kernel::clock::unix_seconds;

use super::init::store_cluster;
use super::raft::{Journal, create_log, read_state};
use crate::follower::{leftovers, replica, stored_intent};
use crate::identity::{Authority, CertificateRequest, Identity, Secret, Token};
use crate::store::{Key, Store, StoreError};

/// A backup that this node is about to restore, as the only manager.
pub struct Restoration {
    backup: State,
    ban_lists: backup::BanLists,
    /// When the backup was made, in seconds since the Unix epoch.
    taken_at: u64,
    node: Node,
    /// The identity with which this node asks the others.
    pub identity: Identity,
    /// The join token for workers.
    pub token: Token,
}

impl Restoration {
    /// Reads the backup, and signs a manager's certificate for `node`, which describes this node.
    ///
    /// # Errors
    /// The backup cannot be used.
    pub fn new(backup: &Backup, node: Node) -> Result<Self, ApiError> {
        let (taken_at, mut backup, ban_lists) =
            (backup.taken_at, state_of(backup)?, backup::ban_lists_of(backup)?);
        let no_ca = || backup::damaged("it contains no certificate authority");
        let authority = Authority::from(backup.secrets.ca.clone().ok_or_else(no_ca)?);
        let token = Token { ca: authority.digest()?, secret: replace_tokens(&mut backup.secrets) };
        let (identity, key) = sign_own(&authority, node.id, &backup.intent)?;
        let node = Node { key, ..node };
        Ok(Self { backup, ban_lists, taken_at, node, identity, token })
    }

    /// The backup's intent.
    pub const fn intent(&self) -> &Intent {
        &self.backup.intent
    }

    /// Stores the backup with what `inquiry` has found. If this node is a member already, it stays the same one, and the
    /// Raft library must not run. Blocks.
    ///
    /// # Errors
    /// This node is another member, it is in conflict with the intent, or the store cannot be written.
    pub fn store(self, store: &Store, inquiry: &Inquiry) -> Result<RecoveryReport, ApiError> {
        let Self { backup: State { intent, secrets, .. }, ban_lists, taken_at, node, identity, .. } = self;
        for (name, text) in &ban_lists {
            crate::store::ban_lists::write(store.dir(), name, text)
                .map_err(|error| StoreError::io(store.dir(), error))?;
        }
        let (me, now) = (node.id, unix_seconds());
        let witnesses = inquiry.witnesses_of_backup(&intent, now.abs_diff(taken_at));
        let Recovered { intent, epoch, newest, vouched, absent, mut report } =
            recover(&intent, me, &witnesses, now);
        let intent = before_replacement(intent, &node, &mut report);
        let node = as_restorer(&intent, node, &mut report);
        let restored = Box::new(State { intent, secrets, ..State::default() });
        let mut state = State { absent, ..State::default() };
        apply(&mut state, &Command::Restore { state: restored, node, epoch })?;
        let recall = inquiry.conclude(me, &state.intent, newest, &vouched, &mut report);
        if store.get::<Identity>(Key::Identity)?.is_some_and(|own| own.node == me) {
            // The log may be too damaged to be opened.
            Journal::remove(store.dir())?;
            start_epoch(store, me, state, Some(&identity))?;
        } else {
            store_cluster(store, &identity, state)?;
        }
        if !inquiry.has_other_managers() {
            recall.save(store)?;
        }
        Ok(report)
    }
}

/// Makes this manager the only one of its cluster, with its own state and what `inquiry` has found: this manager may have
/// lagged. The Raft library must not run on this node meanwhile. Blocks.
///
/// # Errors
/// This node has no Raft log, or the store cannot be read or written.
pub fn force_new_cluster(store: &Store, inquiry: &Inquiry) -> Result<RecoveryReport, ApiError> {
    let identity = stored_identity(store)?;
    let me = identity.node;
    let State { intent: own, mut secrets, absent: own_records } = read_state(store.dir())?;
    replace_tokens(&mut secrets);
    let Recovered { intent, epoch, newest, vouched, absent, mut report } =
        recover(&own, me, &inquiry.witnesses, unix_seconds());
    // The records of a manager that has lagged may be outdated.
    let absent = if newest == Revision::of(&own) { own_records } else { absent };
    let mut state = State { intent, secrets, absent };
    apply(&mut state, &Command::ForceNewCluster { node: me, epoch })?;
    let recall = inquiry.conclude(me, &state.intent, newest, &vouched, &mut report);
    // The command ends with a request to this manager itself, which must not wait for the renewal.
    let is_valid = identity.certificate()?.is_valid_at(SystemTime::now());
    let renewed = match state.secrets.ca.clone().filter(|_| !is_valid) {
        Some(ca) => Some(sign_own(&ca.into(), me, &state.intent)?.0),
        None => None,
    };
    start_epoch(store, me, state, renewed.as_ref())?;
    recall.save(store)?;
    Ok(report)
}

fn stored_identity(store: &Store) -> Result<Identity, ApiError> {
    let missing = ApiError::new(ErrorCode::Internal, "this node is not a member of a cluster");
    store.get(Key::Identity)?.ok_or(missing.hint("run it on a manager that is left"))
}

/// Replaces both join tokens, and returns the secret for workers. Only the lost managers knew whether a token was rotated since, and
/// their disks still have the tokens.
fn replace_tokens(secrets: &mut Secrets) -> Secret {
    let worker = Secret::random();
    secrets.worker_secret = worker.to_string().into();
    secrets.manager_secret = Secret::random().to_string().into();
    worker
}

/// A manager's identity for this node, and the digest of its key.
fn sign_own(authority: &Authority, me: NodeId, intent: &Intent) -> Result<(Identity, String), ApiError> {
    let request = CertificateRequest::new(me)?;
    let known = intent.cluster.as_ref();
    let lifetime = known.map_or(Cluster::CERT_LIFETIME, |cluster| cluster.cert_lifetime);
    let signed = authority.sign(request.csr(), me, true, lifetime)?;
    let trusted = known.map_or_else(|| authority.cert().to_owned(), |cluster| cluster.trusted().collect());
    Ok((request.complete(signed.chain, trusted)?, signed.key))
}

/// Replaces the log and the replica of a member, and its certificate if it has a new one.
fn start_epoch(store: &Store, me: NodeId, state: State, identity: Option<&Identity>) -> Result<(), ApiError> {
    let intent = state.intent.clone();
    leftovers::update(store, me, &stored_intent(store)?, &intent, &[])?;
    create_log(&Journal::open(store.dir())?, me, state)?;
    Ok(store.write(|batch| {
        identity.into_iter().try_for_each(|identity| batch.put(Key::Identity, identity))?;
        replica::put(batch, &intent)
    })?)
}
