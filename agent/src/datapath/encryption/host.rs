//! Whether this host can have a tunnel. Nothing is changed to find out.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};

use overlay_api::model::Tunnel;
use overlay_api::text::Hinted;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::config::Config;
use overlayd_cluster::store::Store;
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::wireguard;

use super::keys;
use crate::error::internal;

/// Checks that this host has WireGuard, and that the tunnel's name and port are free.
///
/// # Errors
/// What it lacks, with the cure.
pub async fn check_host(config: &Config) -> Result<(), ApiError> {
    let interfaces = Netlink::open().map_err(internal)?.interfaces().await.map_err(internal)?;
    let (name, port) = (&config.tunnel_device, config.tunnel_port);
    let refuse = |Hinted { cause, hint, .. }| Err(ApiError::new(ErrorCode::Conflict, cause).hint(hint));
    let own_port = match interfaces.tunnel(name) {
        Some((device, _)) => match wireguard::read(&device) {
            Ok(state) => Some(state.port),
            Err(error) => {
                return refuse(Hinted::new(
                    format!("{error:#}"),
                    "start its program again, or remove the device",
                ));
            }
        },
        None if interfaces.index_of(name).is_some() => {
            let cause = format!("{name} exists, but is not a WireGuard device");
            return refuse(Hinted::new(cause, "set tunnel_device to an unused name"));
        }
        None if wireguard::kernel_has_it() => None,
        None => return refuse(wireguard::missing(name)),
    };
    let is_taken = |port| {
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).is_err_and(|it| it.kind() == ErrorKind::AddrInUse)
    };
    if [config.data_port, config.gossip_port].contains(&port) || own_port != Some(port) && is_taken(port) {
        let cause = format!("UDP port {port}, which the tunnel needs, is in use");
        return refuse(Hinted::new(cause, "free it, or set tunnel_port to another port"));
    }
    Ok(())
}

/// The tunnel with which this host creates or joins an encrypted cluster. It has a new key.
///
/// # Errors
/// As [`check_host`], or the store cannot be written.
pub async fn first_tunnel(config: &Config, store: &Store) -> Result<Tunnel, ApiError> {
    check_host(config).await?;
    Ok(Tunnel { key: keys::create(store, None)?, port: config.tunnel_port, nat: None })
}
