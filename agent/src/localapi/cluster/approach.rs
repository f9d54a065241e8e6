//! Finds out how a host that joins is reached: at its own address, at one that is translated to it, or not at all.

use std::net::{IpAddr, SocketAddr};

use overlay_api::model::{Nat, UnderlayFamily};
use overlay_api::{ApiError, ClusterJoin};
use overlay_core::cluster::address::Addresses;
use overlay_core::cluster::model::Node;
use overlay_core::datapath::tunnel::may_be_behind_router;
use overlayd_cluster::follower::sight;
use overlayd_cluster::identity::Token;
use overlayd_kernel::arrivals::Arrivals;
use tracing::info;

use super::entering::choose_addresses;
use crate::error::internal;
use crate::localapi::Context;
use crate::node::member::address::read_host;

/// A port that no firewall closes on its own (RFC 863). If the manager reaches it, only single ports are closed.
const DISCARD_PORT: u16 = 9;

/// How a host joins.
pub(super) struct Approach {
    /// The manager to ask.
    pub(super) manager: SocketAddr,
    pub(super) addresses: Addresses,
    /// With a private address, the host is behind NAT. Without one, the manager decides. `None` rules NAT out.
    pub(super) nat: Option<Nat>,
    /// The host's own address at which the manager sees it, unless NAT is ruled out.
    seen_at: Option<IpAddr>,
}

impl Approach {
    /// Whether the host is behind a router that translates nothing, and lets no connection in. Only the tunnel reaches it then, as
    /// behind NAT. What the host's own firewall drops has arrived.
    pub(super) async fn is_behind_router(&self, token: &Token, host: &Node) -> bool {
        if !self.seen_at.is_some_and(|source| may_be_behind_router(host, source, self.manager.ip())) {
            return false;
        }
        for port in [host.api_port, host.gossip_port, DISCARD_PORT] {
            let Ok(arrivals) = Arrivals::watch(UnderlayFamily::of(host.addr), port) else { return false };
            if !sight::request_call(token, self.manager, port).await || arrivals.take_one() {
                return false;
            }
        }
        info!(own = %host.addr, "no connection of the manager arrives at this host");
        true
    }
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
        return Ok(Approach { manager: request.manager, addresses, nat, seen_at: None });
    };
    let manager = sight.advertised;
    let source = sight.source;
    let addresses = choose(manager).await?;
    if nat.is_none() || read_host(&context.config).await.map_err(internal)?.has(source) && !sight.is_neighbour
    {
        return Ok(Approach { manager, addresses, seen_at: nat.is_some().then_some(source), nat });
    }
    let may_choose =
        request.advertise_addr.is_none() && context.config.advertise_addr.is_none() && !sight.is_neighbour;
    if may_choose && sight::is_called_back(token, manager, addresses.listen, context.config.api_port).await {
        info!(public = %source, own = %addresses.listen, "the manager reaches this host at a translated address");
        let addresses = Addresses { advertised: source, ..addresses };
        return Ok(Approach { manager, addresses, nat: None, seen_at: None });
    }
    let nat = Some(Nat { private: Some(addresses.listen), public: None });
    Ok(Approach { manager, addresses, nat, seen_at: None })
}
