//! Lets this node's host reach networks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::Name;
use overlay_api::{ApiError, Exposure, NetworkExpose};
use overlay_core::cluster::model::{Attachment, NetnsRef, Network};
use overlay_core::containers::exposure::{self, Forwarding};
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::{resolved, sock_diag};
use tokio::task::block_in_place;
use tracing::warn;

use super::endpoints;
use crate::containers::calico;
use crate::error::internal;
use crate::eventloop::Request;
use crate::localapi::{Context, consistency};

pub(crate) async fn expose(
    context: Context,
    reference: String,
    wanted: NetworkExpose,
) -> Result<Exposure, ApiError> {
    let member = context.member()?;
    let network =
        consistency::find_local_first(&member, |intent| intent.network(&reference).cloned()).await?;
    let (intent, netlink) = (member.intent(), Netlink::open().map_err(internal)?);
    let routes = netlink.routed_subnets().await.map_err(internal)?;
    let request = exposure::request(&network, &intent.hostname(member.node), &wanted.allow_from, &routes)?;
    if endpoint(&context, &network).is_none() {
        exposure::check_routes(&network, &intent, &routes)?;
        calico::first_found().await.check_exposure(&network)?;
    }
    let row = endpoints::attach_to(&context, &member, &request, NetnsRef::host()).await?;

    let mut exposure = Exposure::default();
    exposure.interface = request.ifname.unwrap_or_default();
    exposure.addresses = row.endpoint.addresses().collect();
    exposure.subnets = network.subnets.iter().map(|subnet| subnet.net).collect();
    exposure.via = own_addresses_towards(&netlink, &wanted.allow_from).await;
    if let Some(forwarding) = Forwarding::of(&network, &context.config.dns_zone) {
        (exposure.domain, exposure.resolver) = (forwarding.domain.clone(), Some(forwarding.server));
        let registered = resolved::register(exposure.interface.clone(), forwarding).await;
        exposure.names_missing = registered.err().map(|error| format!("{error:#}"));
    }
    Ok(exposure)
}

pub(crate) async fn unexpose(context: Context, reference: String) -> Result<Name, ApiError> {
    let member = context.member()?;
    let network =
        consistency::find_local_first(&member, |intent| intent.network(&reference).cloned()).await?;
    if let Some(attachment) = endpoint(&context, &network) {
        // The resets still reach the containers. Without them, the connections time out.
        let addresses: Vec<IpAddr> = attachment.endpoint.addresses().collect();
        if let Err(error) = block_in_place(|| sock_diag::reset_from(&addresses)) {
            warn!(%error, "cannot reset the host's connections into the network");
        }
        context.ask(|reply| Request::Detach(attachment.endpoint.id, reply)).await?;
    }
    Ok(network.name)
}

fn endpoint(context: &Context, network: &Network) -> Option<Attachment> {
    context
        .state()
        .attachments
        .values()
        .find(|it| it.netns.is_host() && it.endpoint.network == network.id)
        .cloned()
}

/// The addresses from which the host would talk to these subnets.
async fn own_addresses_towards(netlink: &Netlink, subnets: &BTreeSet<IpNet>) -> Vec<IpAddr> {
    let mut own = BTreeSet::new();
    for other in subnets.iter().filter_map(|subnet| subnet.hosts().next_back()) {
        own.extend(netlink.source_towards(Some(other)).await.ok());
    }
    own.into_iter().collect()
}
