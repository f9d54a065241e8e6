//! Makes a worker the manager with a new CA, and lets another node trust that CA.
//!
//! No request of another node leads here. Each node changes its trust only at the word of its own operator.

use std::net::SocketAddr;

use overlay_api::model::Ban;
use overlay_api::{ApiError, ClusterTrust, ErrorCode, RecoveryReport};
use overlay_core::cluster::intent::{Intent, IntentError, Revision, Secrets, check_successor, take_over};
use overlay_core::cluster::model::Node;
use overlayd_kernel::clock::unix_seconds;

use super::{Recall, replace_tokens, sign_own, start_epoch, stored_identity};
use crate::follower::{leftovers, replica, stored_intent};
use crate::identity::{Authority, CaDigest, CertificateRequest, Identity, joining_client_config};
use crate::peers::Exclusion;
use crate::peers::client::{ClientError, post};
use crate::peers::table::{MEMBER_REPLICA, RENEW_LATE};
use crate::store::{Key, Store, StoreError, ban_lists};

/// Makes the worker `me` the only manager, from its replica and with a new CA. The membership must not run. Blocks.
///
/// # Errors
/// This node cannot be a manager, or the store cannot be read or written.
pub fn become_manager(store: &Store, me: &Node) -> Result<RecoveryReport, ApiError> {
    let former = stored_identity(store)?;
    let replica = stored_intent(store)?;
    let authority = Authority::new(&replica.cluster.as_ref().ok_or(IntentError::NotInitialized)?.id)?;
    let mut secrets = Secrets { ca: Some(authority.keys().clone()), ..Secrets::default() };
    replace_tokens(&mut secrets);
    let (state, mut report) = take_over(&replica, me.id, secrets, unix_seconds())?;
    for (name, digest) in replica.bans.values().filter_map(Ban::list) {
        if ban_lists::read(store.dir(), name, digest).is_none() {
            report
                .unrecovered
                .push(format!("the ban list {name}, unless another node has it; import it again"));
        }
    }
    let (identity, _) = sign_own(&authority, me.id, &state.intent)?;
    let command = ClusterTrust { ca: authority.digest()?.to_string(), manager: me.api_addr() }.command();
    let recall = Recall::of_untrusting(me.id, &state.intent, Revision::of(&replica), &command);
    store.put(Key::FormerIdentity, &former)?;
    start_epoch(store, me.id, state, Some(&identity))?;
    recall.save(store)?;
    Ok(report)
}

/// The intent of a manager that has taken over, and the identity with which this node can follow it.
pub struct Succession {
    identity: Identity,
    intent: Intent,
}

impl Succession {
    /// Fetches the intent from the `manager` whose CA has the digest `ca`. An expired certificate is replaced first.
    ///
    /// # Errors
    /// No such manager answers there, it refuses this node, or its intent must not replace `replica`.
    pub async fn fetch(
        mut identity: Identity,
        replica: &Intent,
        manager: SocketAddr,
        ca: CaDigest,
    ) -> Result<Self, ApiError> {
        let explain = |error| explain(manager, &error);
        if !identity.certificate()?.is_valid_at(std::time::SystemTime::now()) {
            let request = CertificateRequest::new(identity.node)?;
            let proven = identity.prove(request.csr())?;
            let chain = post(manager, &joining_client_config(ca)?, RENEW_LATE, &proven).await;
            identity = request.complete(chain.map_err(explain)?, identity.ca)?;
        }
        let answer = post(manager, &identity.client_config_trusting(ca)?, MEMBER_REPLICA, &()).await;
        let intent = answer.map_err(explain)?.intent;
        check_successor(replica, identity.node, &intent)?;
        Ok(Self { identity, intent })
    }

    /// Replaces the replica, and with it the trusted CAs. The membership must not run. Blocks.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn store(&self, store: &Store) -> Result<(), StoreError> {
        leftovers::update(store, self.identity.node, &stored_intent(store)?, &self.intent, &[])?;
        store.write(|batch| {
            batch.put(Key::Identity, &self.identity)?;
            batch.put(Key::FormerIdentity, &self.identity)?;
            replica::put(batch, &self.intent)
        })
    }
}

fn explain(manager: SocketAddr, error: &ClientError) -> ApiError {
    let (code, hint) = match error {
        ClientError::Untrusted(_) => (
            ErrorCode::Conflict,
            "check both clocks, and copy the whole command that `overlayctl cluster recover` prints on the new manager",
        ),
        ClientError::Excluded(Exclusion::CertificateExpired) => (ErrorCode::Conflict, "check both clocks"),
        ClientError::Excluded(_) => (
            ErrorCode::Conflict,
            "if that is this cluster's manager, run `overlayctl cluster leave --force` on this node, and let it join again",
        ),
        _ => {
            (ErrorCode::Unavailable, "check that overlayd runs there, and that its port is open to this node")
        }
    };
    ApiError::new(code, format!("cannot follow the manager at {manager}: {error}")).hint(hint)
}
