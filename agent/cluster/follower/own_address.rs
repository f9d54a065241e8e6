//! The address at which a manager reaches itself. If a router translates its advertised address, the router may not let
//! the manager use it.

use std::net::{IpAddr, SocketAddr};

use overlay_api::model::NodeId;
use overlay_core::cluster::model::Node;

use super::home::Home;
use crate::store::{Key, Store, StoreError};

/// This node, and the address of its interface if the intent may have another one.
#[derive(Clone, Copy)]
pub(super) struct OwnAddress {
    pub(super) node: NodeId,
    listen: Option<IpAddr>,
}

impl OwnAddress {
    /// Reads the address from the store.
    pub(super) fn load(store: &Store, node: NodeId) -> Result<Self, StoreError> {
        let home = Home::load(store, node)?.map(|home| home.addr);
        Ok(Self { node, listen: store.get(Key::ListenAddr)?.or(home) })
    }
}

/// The address at which this node reaches a manager's API.
pub(super) fn api_addr(manager: &Node, own: &OwnAddress) -> SocketAddr {
    let listen = own.listen.filter(|_| manager.id == own.node);
    SocketAddr::new(listen.unwrap_or(manager.addr), manager.api_port)
}
