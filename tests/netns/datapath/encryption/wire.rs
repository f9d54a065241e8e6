//! Sends a known payload in every way that endpoints and clients can, and searches the wire between the nodes for it.

use std::net::{SocketAddr, UdpSocket};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::{Capture, Lab, Netns, eventually};

use crate::steps::TIMEOUT;

const PAYLOAD: &[u8] = b"attack at dawn. ";

/// The sizes of requests: a small packet, a full one in the tunnel, and one that needs fragments of both layers.
const SIZES: [usize; 3] = [32, 1340, 4000];

fn request(size: usize) -> Vec<u8> {
    PAYLOAD.iter().copied().cycle().take(size).collect()
}

/// Whether a frame has the payload.
pub(super) fn has_payload(frame: &[u8]) -> bool {
    frame.windows(PAYLOAD.len()).any(|window| window == PAYLOAD)
}

/// Returns the frames that crossed the switch while `traffic` ran, except those of the client outside.
pub(super) fn record(lab: &Lab, traffic: impl FnOnce() -> Result<()>) -> Result<Vec<Vec<u8>>> {
    let filter = "not net 192.0.2.0/24 and not net 2001:db8:1::/64 and not tcp port 2377 and not port 7946";
    let capture = Capture::start(lab.switch()?, "br0", filter, &lab.folder().join("wire.pcap"))?;
    traffic()?;
    capture.stop()
}

/// Fails if the payload crosses the switch while `traffic` runs.
pub(super) fn expect_no_payload(lab: &Lab, traffic: impl FnOnce() -> Result<()>) -> Result<()> {
    let frames = record(lab, traffic)?;
    let found: Vec<_> = frames.iter().filter(|frame| has_payload(frame)).collect();
    ensure!(found.is_empty(), "{} frames have the payload, such as {:02x?}", found.len(), &found[0][..64]);
    Ok(())
}

/// Sends the payload in all sizes to echo servers, until they answer.
pub(super) fn converse(from: &Netns, targets: &[(Protocol, SocketAddr)]) -> Result<()> {
    for (&(protocol, target), size) in targets.iter().flat_map(|target| SIZES.map(|size| (target, size))) {
        eventually(&format!("{size} bytes of {protocol} from {from} to {target}"), 2 * TIMEOUT, || {
            from.run(|| Conversation::open(protocol, target, TIMEOUT / 10)?.ask(&request(size)))
        })?;
    }
    Ok(())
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
