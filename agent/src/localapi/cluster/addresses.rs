//! Finds the addresses that users mean by the name of an interface, or by that of a manager.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use overlay_api::model::{HostAddress, ManagerAddress, ManagerHost};
use overlay_api::{AddressQuery, ApiError, ErrorCode, ManagerQuery};
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::process::host_names;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::error::internal;
use crate::localapi::Context;

/// How long each of several addresses of a manager's name may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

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

pub(crate) async fn find_manager(_: Context, query: ManagerQuery) -> Result<ManagerAddress, ApiError> {
    of_manager(&query.manager).await.map(ManagerAddress)
}

pub(crate) async fn of_manager(manager: &ManagerHost) -> Result<SocketAddr, ApiError> {
    let (name, port) = match manager {
        ManagerHost::Address(address) => return Ok(*address),
        ManagerHost::Name(name, port) => (name.clone(), *port),
    };
    let hint = format!("check the name with `getent ahosts {name}`, or give the manager's IP address");
    let unknown = |cause| {
        ApiError::new(ErrorCode::Unavailable, format!("cannot look up {manager}: {cause}")).hint(&hint)
    };
    let found = tokio::task::spawn_blocking(move || host_names::look_up(&name)).await.map_err(internal)?;
    let found = found.map_err(|error| unknown(format!("getent: {error}")))?;
    let all: Vec<_> = found.into_iter().map(|address| SocketAddr::new(address, port)).collect();
    let accepts = async |address: SocketAddr| {
        timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok().map(|_| address)
    };
    let open = if all.len() > 1 { join_all(all.iter().copied().map(accepts)).await } else { Vec::new() };
    open.into_iter().flatten().chain(all).next().ok_or_else(|| unknown("the name has no address".to_owned()))
}
