//! This node's own record of its address. The managers may have another one for a while: before they have heard of a new
//! address, or after a backup was restored.

use std::net::IpAddr;

use overlay_api::model::NodeId;
use overlay_core::cluster::address::Fingerprint;
use serde::{Deserialize, Serialize};

use crate::store::{Key, Store, StoreError};

/// Where a node is at home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// The node. A stored record may be left from a time when the host was another one.
    pub node: NodeId,
    /// The address that it advertises.
    pub addr: IpAddr,
    /// The host on which it last had this address.
    pub fingerprint: Option<Fingerprint>,
    /// Where another host has answered as this node. A clone stays one while its original is down.
    pub original: Option<IpAddr>,
}

impl Home {
    /// A node at this address, on a host that is not known yet.
    pub const fn new(node: NodeId, addr: IpAddr) -> Self {
        Self { node, addr, fingerprint: None, original: None }
    }

    /// Reads the record of `node`, if there is one. Blocks.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn load(store: &Store, node: NodeId) -> Result<Option<Self>, StoreError> {
        Ok(store.get::<Self>(Key::Home)?.filter(|home| home.node == node))
    }

    /// Makes this the node's address, which a router translates to `listen` if they differ. Blocks.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn save(&self, store: &Store, listen: IpAddr) -> Result<(), StoreError> {
        store.write(|batch| {
            batch.put(Key::Home, self)?;
            if listen == self.addr {
                batch.remove(Key::ListenAddr)
            } else {
                batch.put(Key::ListenAddr, &listen)
            }
        })
    }
}
