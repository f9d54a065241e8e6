//! Entry points for the fuzz targets in `tests/fuzz`.

use etherparse::PacketBuilder;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use overlay_abi::{gateway_mac, gateway_port};
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use overlay_core::containers::names::{Asker, Directory};

use super::dns::{Response, Transport, Zone};
use super::frame::Request;
use super::knock;
use super::upstream::Reply;

/// Answers a frame from an endpoint.
pub fn answer(frame: &[u8]) {
    let Some(request) = Request::parse(frame) else { return };
    knock::read_answer(request.packet);
    let Some(datagram) = &request.datagram else { return };
    if let Some(response) = respond_alone(datagram.payload) {
        let message = response.encode(Transport::Udp).expect("a response encodes");
        request.respond(&message).expect("a response fits into a frame");
        // The same bytes may come from another resolver.
        Reply::parse(datagram.payload, &message);
        response.relay(datagram.payload.to_vec(), Transport::Udp);
    }
}

/// Answers a query in a cluster without networks.
pub(super) fn respond_alone(query: &[u8]) -> Option<Response> {
    let zone = Zone { origin: name("overlay.internal."), ttl: 1 };
    let asker = Asker::new(NodeId::from_bytes([1; 16]), &[], &Intent::default());
    zone.respond(query, &asker, [192, 0, 2, 1].into(), &Directory::default())
}

/// Returns a frame that asks for a name's IPv4 addresses.
///
/// # Panics
/// Panics if `text` is not a domain name.
pub fn query(text: &str) -> Vec<u8> {
    let mut message = Message::query();
    message.metadata.id = 7;
    message.add_query(Query::query(name(text), RecordType::A));
    let packet = PacketBuilder::ethernet2([2; 6], gateway_mac(1)).ipv4([10, 0, 0, 2], [10, 0, 0, 1], 64);
    let mut frame = Vec::new();
    let payload = message.to_vec().expect("a query encodes");
    packet.udp(40_000, gateway_port::DNS).write(&mut frame, &payload).expect("a vector takes all bytes");
    frame
}

fn name(text: &str) -> Name {
    Name::from_ascii(text).expect("a valid name")
}
