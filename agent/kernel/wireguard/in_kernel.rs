//! The kernel's WireGuard, over generic netlink (`linux/wireguard.h`).

use std::io;
use std::time::Duration;

use anyhow::Result;
use ipnet::IpNet;
use netlink_packet_core::ParseableParametrized as _;
use netlink_packet_generic::{GenlFamily as _, GenlHeader};
use netlink_packet_wireguard::{
    WireguardAddressFamily as Family, WireguardAllowedIp, WireguardAllowedIpAttr as AllowedAttribute,
    WireguardAttribute as Attribute, WireguardCmd, WireguardMessage, WireguardPeer,
    WireguardPeerAttribute as PeerAttribute, WireguardPeerFlags,
};
use overlay_api::model::TunnelKey;
use overlay_core::datapath::tunnel::{Device, Peer, SecretKey, Step, allowed_addresses};

use crate::netlink::exchange::Exchange;
use crate::netlink::generic::{self, HEADER, encode};

/// The steps in one request. An attribute has at most 64 KiB.
const BATCH: usize = 128;

/// Whether the kernel has WireGuard. The question makes it load the module.
pub fn is_available() -> bool {
    open().is_ok()
}

/// Returns a socket, and the number that the kernel has given to WireGuard's messages.
fn open() -> io::Result<(Exchange, u16)> {
    generic::open(WireguardMessage::family_name())
}

pub(super) fn read(name: &str) -> Result<Device> {
    let (exchange, family) = open()?;
    let request =
        WireguardMessage { cmd: WireguardCmd::GetDevice, attributes: vec![Attribute::IfName(name.into())] };
    let header = GenlHeader { cmd: request.command(), version: request.version() };
    let mut device = Device::default();
    for part in exchange.dump(family, &encode(&request))? {
        let body = part.body().get(HEADER..).unwrap_or_default();
        for attribute in WireguardMessage::parse_with_param(body, header)?.attributes {
            match attribute {
                Attribute::PrivateKey(secret) => device.secret = Some(SecretKey(secret)),
                Attribute::ListenPort(port) => device.port = port,
                Attribute::Peers(peers) => peers.into_iter().for_each(|peer| read_peer(&mut device, peer.0)),
                _ => {}
            }
        }
    }
    Ok(device)
}

/// A peer may continue in the next part of the answer, with only its key and further addresses.
fn read_peer(device: &mut Device, attributes: Vec<PeerAttribute>) {
    let key = attributes.iter().find_map(|attribute| match attribute {
        PeerAttribute::PublicKey(key) => Some(TunnelKey(*key)),
        _ => None,
    });
    let Some(key) = key else { return };
    let peer: &mut Peer = device.peers.entry(key).or_default();
    for attribute in attributes {
        match attribute {
            PeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(endpoint),
            PeerAttribute::PersistentKeepalive(seconds) => peer.keepalive = seconds,
            PeerAttribute::LastHandshake(time) if time.seconds > 0 => {
                peer.handshake = Some(Duration::from_secs(time.seconds.unsigned_abs()));
            }
            PeerAttribute::RxBytes(bytes) => peer.received = bytes,
            PeerAttribute::TxBytes(bytes) => peer.sent = bytes,
            PeerAttribute::AllowedIps(allowed) => peer.allowed.extend(allowed.iter().filter_map(subnet)),
            _ => {}
        }
    }
}

fn subnet(allowed: &WireguardAllowedIp) -> Option<IpNet> {
    let mut address = None;
    let mut length = None;
    for attribute in &allowed.0 {
        match attribute {
            AllowedAttribute::IpAddr(value) => address = Some(*value),
            AllowedAttribute::Cidr(value) => length = Some(*value),
            _ => {}
        }
    }
    IpNet::new(address?, length?).ok()
}

pub(super) fn apply(name: &str, steps: &[Step]) -> Result<()> {
    let (exchange, family) = open()?;
    for batch in steps.chunks(BATCH) {
        let mut attributes = vec![Attribute::IfName(name.into())];
        let mut peers = Vec::new();
        for step in batch {
            match *step {
                Step::SetSecret(secret) => attributes.push(Attribute::PrivateKey(secret.0)),
                Step::SetPort(port) => attributes.push(Attribute::ListenPort(port)),
                Step::RemovePeer(key) => peers.push(peer(key, WireguardPeerFlags::RemoveMe, [])),
                Step::PutPeer { key, allowed, has_prefix, endpoint, keepalive } => {
                    let allowed =
                        allowed_addresses(allowed, has_prefix).into_iter().map(allowed_ip).collect();
                    let always =
                        [PeerAttribute::PersistentKeepalive(keepalive), PeerAttribute::AllowedIps(allowed)];
                    let all = always.into_iter().chain(endpoint.map(PeerAttribute::Endpoint));
                    peers.push(peer(key, WireguardPeerFlags::ReplaceAllowedIps, all));
                }
            }
        }
        attributes.push(Attribute::Peers(peers));
        exchange.command(family, &encode(&WireguardMessage { cmd: WireguardCmd::SetDevice, attributes }))?;
    }
    Ok(())
}

fn peer(
    key: TunnelKey,
    flags: WireguardPeerFlags,
    rest: impl IntoIterator<Item = PeerAttribute>,
) -> WireguardPeer {
    WireguardPeer(
        [PeerAttribute::PublicKey(key.0), PeerAttribute::Flags(flags)].into_iter().chain(rest).collect(),
    )
}

fn allowed_ip(subnet: IpNet) -> WireguardAllowedIp {
    WireguardAllowedIp(vec![
        AllowedAttribute::Family(if subnet.addr().is_ipv4() { Family::Ipv4 } else { Family::Ipv6 }),
        AllowedAttribute::IpAddr(subnet.addr()),
        AllowedAttribute::Cidr(subnet.prefix_len()),
    ])
}
