//! Checks in which format a node's tunnel carries TCP: translated into IPv6, or in VXLAN.

use anyhow::{Context as _, Result, ensure};
use etherparse::IpNumber;
use overlay_harness::{Node, eventually};

use super::tap::{Tap, is_of_client};
use crate::steps::TIMEOUT;

/// The bytes of a stream in each direction. It has many frames of the largest size, and ends with an odd one.
const STREAM: usize = 1_000_003;

#[derive(Debug, Clone, Copy)]
pub(super) enum Format {
    Translated,
    /// What the node sends is translated. The replies may go to the client directly.
    TranslatedRequests,
    Vxlan,
}

/// The bytes that a node's tunnel has carried.
#[derive(Debug, Default)]
pub(super) struct Carried {
    translated_out: usize,
    translated_in: usize,
    tcp_in_vxlan: usize,
    pub(super) udp_in_vxlan: usize,
    /// TCP of clients outside that use IPv6. It is always in VXLAN, and does not count for the format.
    of_ipv6_clients: usize,
}

impl Carried {
    /// Counts while `traffic` runs. Fails if another device of the node has a translated packet.
    pub(super) fn during(node: &Node, traffic: impl FnOnce() -> Result<()>) -> Result<Self> {
        let mut carried = Self::default();
        for packet in Tap::record(node.netns(), traffic)? {
            if !packet.is_in_tunnel() {
                ensure!(!packet.is_translated(), "outside of the tunnel: {:02x?}", &packet.ip()[..40]);
                continue;
            }
            let count = match packet.in_vxlan() {
                Some((IpNumber::TCP, ends)) if ends.iter().any(|it| it.is_ipv6() && is_of_client(it)) => {
                    &mut carried.of_ipv6_clients
                }
                Some((IpNumber::TCP, _)) => &mut carried.tcp_in_vxlan,
                Some((IpNumber::UDP, _)) => &mut carried.udp_in_vxlan,
                _ if !packet.is_translated() => continue,
                _ if packet.is_sent() => &mut carried.translated_out,
                _ => &mut carried.translated_in,
            };
            *count += packet.ip().len();
        }
        Ok(carried)
    }

    /// Checks that all TCP had this format, and that it was more than so many bytes.
    pub(super) fn expect(&self, format: Format, bytes: usize) -> Result<()> {
        let is_right = match format {
            Format::Translated => {
                self.translated_out.min(self.translated_in) > bytes && self.tcp_in_vxlan == 0
            }
            Format::TranslatedRequests => self.translated_out > bytes && self.tcp_in_vxlan == 0,
            Format::Vxlan => self.tcp_in_vxlan > bytes && self.translated_out + self.translated_in == 0,
        };
        ensure!(is_right, "TCP is not {format:?}: {self:?}");
        Ok(())
    }
}

/// Waits until the nodes have agreed on the format, and then checks one large stream, which is not repeated. `transfer` sends so
/// many bytes in both directions, and compares them.
pub(super) fn expect_stream(
    node: &Node,
    format: Format,
    transfer: impl Fn(usize) -> Result<()>,
) -> Result<()> {
    let check = |bytes| Carried::during(node, || transfer(bytes))?.expect(format, bytes);
    eventually(&format!("the tunnel of {} carries a byte", node.name()), 3 * TIMEOUT, || check(1))?;
    check(STREAM).context("a large stream")
}

/// How many packets the IPv6 stack of the node itself has refused for their headers. It refuses each translated one.
pub(super) fn refused_by_host(node: &Node) -> Result<u64> {
    let counters = node.netns().run(|| Ok(std::fs::read_to_string("/proc/thread-self/net/snmp6")?))?;
    let count = counters.lines().find_map(|line| line.strip_prefix("Ip6InHdrErrors"));
    Ok(count.context("no such counter")?.trim().parse()?)
}
