//! Asks nftables for single values over netlink (linux/netfilter/nf_tables.h). No program runs, and no set is read.

use netlink_sys::protocols::NETLINK_NETFILTER;

use crate::netlink::exchange::{Exchange, Message, attribute, encode};

/// Types of attributes: of a generation, of an object, and in the data of a counter.
const GEN_ID: u16 = 1;
const OBJ_TABLE: u16 = 1;
const OBJ_NAME: u16 = 2;
const OBJ_TYPE: u16 = 3;
const OBJ_DATA: u16 = 4;
const COUNTER_PACKETS: u16 = 2;

/// The type of object that is a counter.
const COUNTER: u32 = 1;

/// The length of `struct nfgenmsg`, which precedes the attributes.
const PREFIX: usize = 4;

/// The number that rises with each change of nftables.
///
/// This is polled, although the kernel can send notifications. While anybody listens to those, it allocates one for each element
/// that is added to or removed from a set, and keeps all until the transaction ends: 3 GB to reload a list of 100,000 addresses.
#[derive(Default)]
pub(super) struct Generation {
    /// Opening and closing it costs more than the question.
    socket: Option<Exchange>,
}

impl Generation {
    /// `None` if the kernel does not tell.
    pub(super) fn read(&mut self) -> Option<u32> {
        let socket = self.socket.take().or_else(open)?;
        let answer = get(&socket, libc::NFT_MSG_GETGEN, libc::NFPROTO_UNSPEC, &[])?;
        self.socket = Some(socket);
        Some(u32::from_be_bytes(attribute(answer.body().get(PREFIX..)?, GEN_ID)?.try_into().ok()?))
    }
}

/// Returns the packets of a counter in a table of the family `inet`, if it exists. `nft list counter` would read all sets first.
pub(super) fn counted_packets(table: &str, name: &str) -> Option<u64> {
    let [table, name] = [table, name].map(|text| format!("{text}\0"));
    let request =
        [(OBJ_TABLE, table.as_bytes()), (OBJ_NAME, name.as_bytes()), (OBJ_TYPE, &COUNTER.to_be_bytes())];
    let answer = get(&open()?, libc::NFT_MSG_GETOBJ, libc::NFPROTO_INET, &request)?;
    let data = attribute(answer.body().get(PREFIX..)?, OBJ_DATA)?;
    Some(u64::from_be_bytes(attribute(data, COUNTER_PACKETS)?.try_into().ok()?))
}

fn open() -> Option<Exchange> {
    Exchange::open(NETLINK_NETFILTER).ok()
}

fn get(socket: &Exchange, kind: i32, family: i32, attributes: &[(u16, &[u8])]) -> Option<Message> {
    let mut body = vec![family.try_into().ok()?, 0, 0, 0];
    body.extend(attributes.iter().flat_map(|(kind, value)| encode(*kind, value.to_vec())));
    let kind = (libc::NFNL_SUBSYS_NFTABLES << 8 | kind).try_into().ok()?;
    socket.get(kind, &body).ok()
}
