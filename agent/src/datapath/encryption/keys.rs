//! This node's private key for the tunnel. It never leaves the node. While it is replaced, there are two: the device keeps the one
//! that the other nodes know until they learn the new one.

use overlay_api::model::{NodeId, TunnelKey};
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::tunnel::SecretKey;
use overlayd_cluster::store::{Key, Store, StoreError};
use overlayd_kernel::wireguard;
use serde::{Deserialize, Serialize};
use tracing::warn;

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Pair {
    secret: SecretKey,
    public: TunnelKey,
}

/// The stored keys, the newest last.
fn load(store: &Store) -> Result<Vec<Pair>, StoreError> {
    Ok(store.get(Key::TunnelKeys)?.unwrap_or_default())
}

/// The key that the device of the node `me` should have, if the cluster has a tunnel.
pub fn for_tunnel(store: &Store, intent: &Intent, me: NodeId) -> Option<SecretKey> {
    if !intent.encryption().needs_tunnel() {
        return None;
    }
    let pairs = load(store).inspect_err(|error| warn!(%error, "cannot read the tunnel's key")).ok()?;
    let known = intent.nodes.get(&me)?.tunnel.as_ref().map(|tunnel| tunnel.key);
    pairs.iter().find(|pair| Some(pair.public) == known).or(pairs.last()).map(|pair| pair.secret)
}

/// The public key that the other nodes should know. `known` is the one that they have; if it is the same, older keys are
/// deleted.
///
/// # Errors
/// The store cannot be read or written.
pub fn newest(store: &Store, known: Option<TunnelKey>) -> Result<TunnelKey, StoreError> {
    match load(store)?[..] {
        [] => create(store, None),
        [_, .., newest] if Some(newest.public) == known => {
            store.put(Key::TunnelKeys, &[newest]).map(|()| newest.public)
        }
        [.., newest] => Ok(newest.public),
    }
}

/// Makes a new key, and deletes all others but `known`. Returns the public key.
///
/// # Errors
/// The store cannot be read or written.
pub fn create(store: &Store, known: Option<TunnelKey>) -> Result<TunnelKey, StoreError> {
    let secret = SecretKey::new(rand::random());
    let new = Pair { secret, public: wireguard::public_key(&secret) };
    let kept = load(store)?.into_iter().filter(|pair| Some(pair.public) == known);
    store.put(Key::TunnelKeys, &kept.chain([new]).collect::<Vec<_>>())?;
    Ok(new.public)
}
