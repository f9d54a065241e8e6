//! Finds the address of this node that a user means by the name of an interface.

use std::net::IpAddr;

use overlay_api::model::HostAddress;
use overlay_api::{AddressQuery, ApiError, ErrorCode};
use overlayd_kernel::netlink::Netlink;

use crate::error::internal;
use crate::localapi::Context;

pub(crate) async fn find(
    context: Context,
    AddressQuery { address, peer }: AddressQuery,
) -> Result<IpAddr, ApiError> {
    resolve(&context, &address, peer).await
}

/// As [`resolve`], for a setting that may be missing.
pub(crate) async fn of_setting(
    context: &Context,
    address: Option<&HostAddress>,
    peer: Option<IpAddr>,
) -> Result<Option<IpAddr>, ApiError> {
    let Some(address) = address else { return Ok(None) };
    resolve(context, address, peer).await.map(Some)
}

async fn resolve(context: &Context, address: &HostAddress, peer: Option<IpAddr>) -> Result<IpAddr, ApiError> {
    let interfaces = Netlink::open().map_err(internal)?.interfaces().await.map_err(internal)?;
    address.resolve(context.config.api_port, peer, |name| interfaces.primary_addresses(name)).map_err(
        |error| {
            ApiError::new(ErrorCode::Invalid, error.to_string())
                .hint("give only the IP address; `ip address` lists those of this node")
        },
    )
}
