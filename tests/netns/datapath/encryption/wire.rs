//! Sends a known payload in every way that endpoints and clients can, and searches the wire between the nodes for it.

use std::net::{SocketAddr, UdpSocket};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::server::MAX_REQUEST_SIZE;
use overlay_harness::{Lab, Netns, eventually};

use super::tap::{Packet, Tap, ip_header, is_of_client};
use crate::steps::TIMEOUT;

const PAYLOAD: &[u8] = b"attack at dawn. ";

/// The sizes of requests: a small packet, a full one in the tunnel, and one that needs fragments of both layers.
const SIZES: [usize; 3] = [32, 1340, 4000];

/// How many requests of the largest size make a stream. TCP's window then lets the sender make frames of 64 KB.
const STREAM_REQUESTS: usize = 8;

fn request(size: usize) -> Vec<u8> {
    PAYLOAD.repeat(size.div_ceil(PAYLOAD.len()))[..size].to_vec()
}

/// Whether a frame has the payload.
pub(super) fn has_payload(frame: &[u8]) -> bool {
    frame.windows(PAYLOAD.len()).any(|window| window == PAYLOAD)
}

/// Returns the packets that entered the switch while `traffic` ran, except those of the client outside. None may be translated.
pub(super) fn record(lab: &Lab, traffic: impl FnOnce() -> Result<()>) -> Result<Vec<Packet>> {
    let mut packets = Tap::record(lab.switch()?, traffic)?;
    let has_client = |frame: &[u8]| ip_header(frame).is_some_and(|(_, ends)| ends.iter().any(is_of_client));
    packets.retain(|packet| !packet.is_sent() && !has_client(&packet.frame));
    ensure!(!packets.iter().any(Packet::is_translated), "a translated packet is outside of the tunnel");
    Ok(packets)
}

/// Fails if the payload crosses the switch while `traffic` runs.
pub(super) fn expect_no_payload(lab: &Lab, traffic: impl FnOnce() -> Result<()>) -> Result<()> {
    let packets = record(lab, traffic)?;
    let found: Vec<_> = packets.iter().map(|it| &it.frame).filter(|frame| has_payload(frame)).collect();
    ensure!(found.is_empty(), "{} frames have the payload, such as {:02x?}", found.len(), &found[0][..64]);
    Ok(())
}

/// Sends the payload in all sizes to echo servers, and over TCP as a stream, until they answer.
pub(super) fn converse(from: &Netns, targets: &[(Protocol, SocketAddr)]) -> Result<()> {
    for &(protocol, target) in targets {
        for size in SIZES {
            eventually(&format!("{size} bytes of {protocol} from {from} to {target}"), 2 * TIMEOUT, || {
                from.run(|| Conversation::open(protocol, target, TIMEOUT / 10)?.ask(&request(size)))
            })?;
        }
        if protocol == Protocol::Tcp {
            let largest = request(MAX_REQUEST_SIZE);
            eventually(&format!("a stream from {from} to {target}"), 2 * TIMEOUT, || {
                let mut conversation = from.run(|| Conversation::open(protocol, target, TIMEOUT))?;
                (0..STREAM_REQUESTS).try_for_each(|_| conversation.ask(&largest).map(drop))
            })?;
        }
    }
    Ok(())
}

/// Opens the TCP connections for [`burst`], while that is possible.
#[cfg(any(feature = "long", feature = "kernels"))]
pub(super) fn connect(from: &Netns, targets: &[(Protocol, SocketAddr)]) -> Result<Vec<Conversation>> {
    let tcp = targets.iter().filter(|(protocol, _)| *protocol == Protocol::Tcp);
    from.run(|| tcp.map(|&(protocol, target)| Conversation::open(protocol, target, TIMEOUT)).collect())
}

/// Sends the payload in large TCP frames, which must get no answer.
#[cfg(any(feature = "long", feature = "kernels"))]
pub(super) fn burst(connections: Vec<Conversation>) -> Result<()> {
    connections.into_iter().try_for_each(|connection| {
        // The socket's buffer takes so much at once.
        let answer = connection.waiting(TIMEOUT / 50)?.ask(&request(14_000));
        ensure!(overlay_harness::is_unanswered(answer)?, "the server has answered");
        Ok(())
    })
}

/// Sends the payload in datagrams of all sizes, and waits for no answer.
pub(super) fn shout(from: &Netns, targets: &[(Protocol, SocketAddr)]) -> Result<()> {
    from.run(|| {
        for (_, target) in targets {
            let socket = UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
            for size in SIZES {
                socket.send_to(&request(size), target).with_context(|| target.to_string())?;
            }
        }
        Ok(())
    })
}
