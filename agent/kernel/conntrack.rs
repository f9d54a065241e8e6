//! The connections that the host translates for endpoints and egress clients, or a container for itself, from the kernel's connection tracking
//! (linux/netfilter/nfnetlink_conntrack.h).

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::NLA_F_NESTED;
use netlink_sys::protocols::NETLINK_NETFILTER;
use overlay_abi::node_local;
use overlay_api::model::{Ports, Protocol};
use overlay_core::diagnosis::doctor::PortPool;

use crate::netlink::exchange::{Exchange, attribute, encode};

/// The messages `IPCTNL_MSG_CT_NEW`, which also changes an entry, `IPCTNL_MSG_CT_GET` and `IPCTNL_MSG_CT_DELETE`.
const NEW: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8;
const GET: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8 | 1;
const DELETE: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8 | 2;

/// A `struct nfgenmsg` for all address families. One precedes the attributes of each message.
const ALL_FAMILIES: [u8; 4] = [0; 4];

/// Types of attributes: of a connection, of its state, of its tuples, and of their two parts.
const TUPLE_ORIG: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const PROTOINFO: u16 = 4;
const PROTOINFO_TCP: u16 = 1;
const TCP_FLAGS: [u16; 2] = [4, 5];
const TUPLE_IP: u16 = 1;
const TUPLE_PROTO: u16 = 2;
const IP_SRC: [u16; 2] = [1, 3];
const IP_DST: [u16; 2] = [2, 4];
const PROTO_NUM: u16 = 1;
const PROTO_SRC_PORT: u16 = 2;
const PROTO_DST_PORT: u16 = 3;

/// `IP_CT_TCP_FLAG_BE_LIBERAL`, as the flags and the mask of a `struct nf_ct_tcp_flags`.
const BE_LIBERAL: [u8; 2] = [0x08; 2];

/// The bits `IPS_SEEN_REPLY` and `IPS_SRC_NAT` of a connection's status.
const ANSWERED_OR_TRANSLATED: u8 = 1 << 1 | 1 << 4;

/// A connection that an endpoint or an egress client has opened.
struct Translated {
    /// The address that its partner sees.
    source: IpAddr,
    protocol: u8,
    partner: SocketAddr,
}

/// Makes the host forget the connections that it translates to one of these addresses.
///
/// # Errors
/// The kernel lacks `CONFIG_NF_CT_NETLINK`, or refuses.
pub fn forget(sources: &BTreeSet<IpAddr>) -> io::Result<()> {
    change_translated(sources, DELETE, &|entry| Some(entry.to_vec()))
}

/// Makes the host forget the connections that endpoints and egress clients have opened in vain while it lacked the agent's table.
/// Only a first packet chooses a translation, so they would fail for as long as their senders try.
pub(crate) fn forget_untranslated() -> io::Result<()> {
    let is_stuck = |body: &[u8]| {
        let status = attribute(body.get(ALL_FAMILIES.len()..)?, STATUS)?.last()?;
        node_local_sender(body).filter(|_| status & ANSWERED_OR_TRANSLATED == 0)
    };
    change_each(|body| is_stuck(body).is_some(), DELETE, &|entry| Some(entry.to_vec()))
}

/// Makes the host accept segments outside of the window in the connections that it translates to one of these addresses, as it does
/// in those that it has picked up.
///
/// # Errors
/// As for [`forget`].
pub fn ignore_windows(sources: &BTreeSet<IpAddr>) -> io::Result<()> {
    let flags = TCP_FLAGS.map(|kind| encode(kind, BE_LIBERAL.to_vec())).concat();
    let state = encode(PROTOINFO | NLA_F_NESTED, encode(PROTOINFO_TCP | NLA_F_NESTED, flags));
    change_translated(sources, NEW, &|entry| {
        Translated::read(entry).filter(|it| it.protocol == Ports::TCP)?;
        let (family, attributes) = entry.split_at_checked(ALL_FAMILIES.len())?;
        let tuple = encode(TUPLE_ORIG | NLA_F_NESTED, attribute(attributes, TUPLE_ORIG)?.to_vec());
        Some([family, &tuple, &state].concat())
    })
}

/// Makes the body of a message from a connection's entry, if that needs one.
type Request<'a> = &'a dyn Fn(&[u8]) -> Option<Vec<u8>>;

fn change_translated(sources: &BTreeSet<IpAddr>, kind: u16, request: Request<'_>) -> io::Result<()> {
    let is_chosen = |body: &[u8]| Translated::read(body).is_some_and(|it| sources.contains(&it.source));
    if sources.is_empty() { Ok(()) } else { change_each(is_chosen, kind, request) }
}

/// Sends a message of this kind for each chosen connection.
fn change_each(is_chosen: impl Fn(&[u8]) -> bool, kind: u16, request: Request<'_>) -> io::Result<()> {
    let socket = Exchange::open(NETLINK_NETFILTER)?;
    let entries = socket.dump_where(GET, &ALL_FAMILIES, &is_chosen)?;
    for body in entries.iter().filter_map(|entry| request(entry.body())) {
        match socket.command(kind, &body) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// How many source ports are in use towards each server.
///
/// # Errors
/// As for [`forget`].
pub fn ports_in_use() -> io::Result<BTreeMap<PortPool, u64>> {
    let mut counts = BTreeMap::new();
    Exchange::open(NETLINK_NETFILTER)?.for_each(GET, &ALL_FAMILIES, |body| {
        if let Some(pool) = Translated::read(body).and_then(|it| it.pool()) {
            *counts.entry(pool).or_default() += 1;
        }
    })?;
    Ok(counts)
}

/// Calls `found` with the source and destination of both directions, for each connection with ports that the calling thread's namespace
/// translates.
pub(crate) fn for_each_translated(mut found: impl FnMut([SocketAddr; 2], [SocketAddr; 2])) -> io::Result<()> {
    Exchange::open(NETLINK_NETFILTER)?.for_each(GET, &ALL_FAMILIES, |body| {
        if let Some(([from, to], reply)) = ends(body, TUPLE_ORIG).zip(ends(body, TUPLE_REPLY))
            && reply != [to, from]
        {
            found([from, to], reply);
        }
    })
}

fn ends(body: &[u8], direction: u16) -> Option<[SocketAddr; 2]> {
    let tuple = attribute(body.get(ALL_FAMILIES.len()..)?, direction)?;
    let end = |ip, kind| Some(SocketAddr::new(address(tuple, ip)?, port(tuple, kind)?));
    Some([end(IP_SRC, PROTO_SRC_PORT)?, end(IP_DST, PROTO_DST_PORT)?])
}

fn port(tuple: &[u8], kind: u16) -> Option<u16> {
    attribute(attribute(tuple, TUPLE_PROTO)?, kind)?.try_into().ok().map(u16::from_be_bytes)
}

impl Translated {
    fn read(body: &[u8]) -> Option<Self> {
        let reply = attribute(body.get(ALL_FAMILIES.len()..)?, TUPLE_REPLY)?;
        let transport = attribute(reply, TUPLE_PROTO)?;
        let translated = Self {
            source: address(reply, IP_DST)?,
            protocol: *attribute(transport, PROTO_NUM)?.first()?,
            partner: (address(reply, IP_SRC)?, port(reply, PROTO_SRC_PORT).unwrap_or(0)).into(),
        };
        (translated.source != node_local_sender(body)?).then_some(translated)
    }

    fn pool(&self) -> Option<PortPool> {
        let protocol = match self.protocol {
            Ports::TCP => Protocol::Tcp,
            Ports::UDP => Protocol::Udp,
            _ => return None,
        };
        Some(PortPool { source: self.source, protocol, server: self.partner })
    }
}

/// The address of the endpoint or egress client that has opened a connection.
fn node_local_sender(body: &[u8]) -> Option<IpAddr> {
    let sender = address(attribute(body.get(ALL_FAMILIES.len()..)?, TUPLE_ORIG)?, IP_SRC)?;
    node_local::ifindex(&sender.into()).map(|_| sender)
}

/// An address of a tuple, by the types of its attribute for IPv4 and for IPv6.
fn address(tuple: &[u8], [v4, v6]: [u16; 2]) -> Option<IpAddr> {
    let addresses = attribute(tuple, TUPLE_IP)?;
    match attribute(addresses, v4) {
        Some(bytes) => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        None => <[u8; 16]>::try_from(attribute(addresses, v6)?).ok().map(IpAddr::from),
    }
}
