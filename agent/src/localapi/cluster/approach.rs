//! Finds out how a host that joins is reached: at its own address, at one that is translated to it, or not at all.

use std::net::SocketAddr;

use overlay_api::model::Nat;
use overlay_api::{ApiError, ClusterJoin};
use overlay_core::cluster::address::Addresses;
use overlayd_cluster::follower::sight;
use overlayd_cluster::identity::Token;
use tracing::info;

use super::entering::choose_addresses;
use crate::error::internal;
use crate::localapi::Context;
use crate::node::member::address::read_host;

/// How a host joins.
pub(super) struct Approach {
    /// The manager to ask.
    pub(super) manager: SocketAddr,
    pub(super) addresses: Addresses,
    /// With a private address, the host is behind NAT. Without one, the manager decides. `None` rules NAT out.
    pub(super) nat: Option<Nat>,
}

pub(super) async fn find(
    context: &Context,
    token: &Token,
    request: &ClusterJoin,
) -> Result<Approach, ApiError> {
    let choose = |manager: SocketAddr| {
        choose_addresses(context, (request.advertise_addr, request.listen_addr), Some(manager.ip()))
    };
    // A mistake in the addresses is named without a manager.
    let addresses = choose(request.manager).await?;
    // Whoever names the address to listen on knows how the node is reached.
    let nat = request.listen_addr.is_none().then(Nat::default);
    let Some(sight) = sight::look(token, request.manager).await? else {
        return Ok(Approach { manager: request.manager, addresses, nat });
    };
    let (manager, source) = (sight.advertised, sight.source);
    let addresses = choose(manager).await?;
    if nat.is_none() || read_host(&context.config).await.map_err(internal)?.has(source) && !sight.is_neighbour
    {
        return Ok(Approach { manager, addresses, nat });
    }
    let may_choose =
        request.advertise_addr.is_none() && context.config.advertise_addr.is_none() && !sight.is_neighbour;
    if may_choose && sight::is_called_back(token, manager, addresses.listen, context.config.api_port).await {
        info!(public = %source, own = %addresses.listen, "the manager reaches this host at a translated address");
        return Ok(Approach { manager, addresses: Addresses { advertised: source, ..addresses }, nat: None });
    }
    Ok(Approach { manager, addresses, nat: Some(Nat { private: Some(addresses.listen), public: None }) })
}
