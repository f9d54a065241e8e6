//! An endpoint that is held gets no SYN, on whichever way it comes, and all other packets.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::{MacAddr, Vni};
use overlay_core::datapath::reconcile::tables::Program;
use overlayd_kernel::clock;

use super::{FIRST_PORT, TARGET_PORT, VNI, case, client, from_router, node_ip, services};
use crate::frames::{IpPacket, frame};
use crate::lab::address;
use crate::node::{Case, DROP, Expect, REDIRECT, mac};
use crate::services::vip;

/// The service whose backend is endpoint 1, on this node.
const SERVICE: u8 = 2;
const PORT: u16 = FIRST_PORT + 1;

#[test]
fn a_hold_drops_only_syns_and_only_until_its_deadline() {
    let mut services = services(false);
    let key = (Vni::new(VNI).unwrap(), MacAddr::new(mac(1)).unwrap());
    let now = clock::since_boot();
    for (deadline, is_held) in
        [(Some(now + Duration::from_hours(1)), true), (None, false), (Some(now / 2), false)]
    {
        services.node.data_path.hold(&deadline.map(|it| (key, it)).into_iter().collect()).unwrap();
        for (v6, syn, ack) in
            [false, true].into_iter().flat_map(|v6| [(v6, true, false), (v6, true, true), (v6, false, true)])
        {
            let segment = |from: (IpAddr, u16), to| {
                IpPacket::segment(from, to, b"", |header| (header.syn, header.ack) = (syn, ack))
            };
            let sent = |name, device, from: usize, to_mac, to| {
                let packet =
                    frame(mac(from), to_mac, &segment((address(from, v6), 40_000), (to, TARGET_PORT)));
                (Program::TcEndpoint, Case::new(name, device, packet, Expect::Pass))
            };
            let published = from_router(&segment(client(v6), (node_ip(1, v6), PORT)));
            for ((program, case), is_for_it) in [
                (sent("its own address", "ep0", 0, mac(1), address(1, v6)), true),
                (sent("the virtual address", "ep0", 0, gateway_mac(VNI), vip(SERVICE, v6)), true),
                ((Program::TcUnderlay, case("the published port", published, Expect::Pass)), true),
                (sent("from itself", "ep1", 1, gateway_mac(VNI), vip(SERVICE, v6)), false),
                (sent("another endpoint", "ep1", 1, mac(0), address(0, v6)), false),
            ] {
                let output = services.node.run(program, &case, &case.packet);
                let expected = match is_held && is_for_it && !ack {
                    true => (DROP, BTreeMap::from([(DropReason::Held, 1)])),
                    false => (REDIRECT, BTreeMap::new()),
                };
                assert_eq!(
                    (output.verdict, output.dropped),
                    expected,
                    "{}: {deadline:?} {v6} {syn} {ack}",
                    case.name
                );
            }
        }
    }
}
