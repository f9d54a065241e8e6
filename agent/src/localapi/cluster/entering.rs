//! The steps that all ways into a cluster share: creating one, joining one, and restoring one.

use std::net::{IpAddr, SocketAddr};

use overlay_api::model::NodeId;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::address::Addresses;
use overlay_core::cluster::model::Node;
use overlay_core::cluster::underlay::lasting_address;
use overlayd_cluster::gossip::Signer;
use overlayd_cluster::managers::delete_membership;
use overlayd_cluster::store::Key;
use overlayd_kernel::netlink::Netlink;

use super::addresses;
use crate::error::internal;
use crate::eventloop::Request;
use crate::localapi::Context;
use crate::node::member::description::describe_node;

/// Starts the stored membership, or deletes it if it cannot start. A manager has opened its log afterwards.
pub(crate) async fn start_membership(context: &Context, seeds: Vec<SocketAddr>) -> Result<(), ApiError> {
    let Err(error) = context.ask(|reply| Request::Join(seeds, reply)).await else {
        context.member()?.role.started().await;
        return Ok(());
    };
    let store = context.store.clone();
    tokio::task::spawn_blocking(move || delete_membership(&store)).await.map_err(internal)??;
    Err(error)
}

/// Chooses the address to advertise: the requested one, the configured one, or the source address of packets to `peer`. A
/// lasting address takes the place of a temporary source address.
pub(crate) async fn choose_addresses(
    context: &Context,
    (requested, listen): (Option<IpAddr>, Option<IpAddr>),
    peer: Option<IpAddr>,
) -> Result<Addresses, ApiError> {
    let netlink = Netlink::open().map_err(internal)?;
    let configured = context.config.advertise_addr.as_ref().filter(|_| requested.is_none());
    let addr = match requested.or(addresses::of_setting(context, configured, peer).await?) {
        Some(addr) => addr,
        None => {
            let source = netlink.source_towards(peer).await.map_err(|error| {
                ApiError::new(ErrorCode::Invalid, format!("no address to advertise: {error:#}"))
                    .hint("set --advertise-addr to an address of this node that the other nodes can reach")
            })?;
            lasting_address(source, &netlink.interfaces().await.map_err(internal)?.held_addresses())
                .map_err(|error| ApiError::new(ErrorCode::Invalid, error.cause).hint(error.hint))?
        }
    };
    let own = listen.unwrap_or(addr);
    if own.is_ipv4() != addr.is_ipv4() {
        let text = format!("{addr} cannot be translated to {own}, which is of another address family");
        return Err(ApiError::new(ErrorCode::Invalid, text)
            .hint("use two IPv4 addresses or two IPv6 addresses for --advertise-addr and --listen-addr"));
    }
    if let Err(error) = netlink.underlay(own, addr).await {
        let error = ApiError::new(ErrorCode::Invalid, format!("{addr} cannot be advertised: {error:#}"));
        let hint = match netlink.source_towards(peer).await {
            Ok(source) if listen.is_none() && source != addr && source.is_ipv4() == addr.is_ipv4() => {
                format!(
                    "use an address of one of this node's interfaces; if a router or your cloud translates {addr} to \
                     {source}, add `--listen-addr {source}`"
                )
            }
            _ => "use an address of one of this node's interfaces; `ip address` lists them".to_owned(),
        };
        return Err(error.hint(hint));
    }
    Ok(Addresses { advertised: addr, listen: own })
}

/// Stores the address to listen on, if it is another one. Returns the advertised one.
pub(crate) fn store_listen_addr(context: &Context, addresses: Addresses) -> Result<IpAddr, ApiError> {
    if addresses.listen == addresses.advertised {
        context.store.remove(Key::ListenAddr)?;
    } else {
        context.store.put(Key::ListenAddr, &addresses.listen)?;
    }
    Ok(addresses.advertised)
}

pub(crate) async fn describe_this_node(
    context: &Context,
    id: NodeId,
    addr: IpAddr,
    manager: bool,
) -> Result<Node, ApiError> {
    let key = Signer::load_or_create(&context.store)?.public_key();
    describe_node(&context.config, id, addr, manager, &key).await.map_err(internal)
}
