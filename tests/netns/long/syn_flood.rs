//! A SYN flood against one service must not disturb the connections of another service.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use etherparse::{PacketBuilder, SlicedPacket, TransportSlice};
use overlay_harness::client::ExpectedSource;
use overlay_harness::conversations::{LongConversations, ShortConversations};
use overlay_harness::socket::is_readable_by;
use overlay_harness::{ExternalNetwork, Lab, Node};

use crate::datapath::handover::flow_table_size;
use crate::hostile::frames::{Mac, PacketSocket, UNUSED_MAC, build_frame, device_mac};
use crate::services::mesh::{
    Hook, attach_backend, cluster_with_client, create_service_expecting, targets, wait_for_backends_expecting,
};

const FLOODED: u16 = 8080;
const OTHER: u16 = 8081;

/// The number of source addresses of the flood. Each one sends one SYN.
const SOURCES: u32 = 1_000_000;
/// The network of the source addresses (RFC 6598), the first address, and the source port of every SYN.
const SOURCE_NETWORK: &str = "100.64.0.0/10";
const FIRST_SOURCE: u32 = 100 << 24 | 64 << 16;
const SOURCE_PORT: u16 = 1024;

/// The maximum number of SYNs without an answer, which limits the rate of the flood. With more, a receive queue could
/// fill up, and would then drop packets of the other service before a BPF program sees them.
const MAX_IN_FLIGHT: u32 = 64;
/// A SYN without an answer after this time is lost. With SNAT, this happens when no source port is free.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(50);

/// How many long conversations run with each target: a node's address of one family, over one protocol.
const CONVERSATIONS: usize = 2;
/// How many more answers each conversation must get after the flood.
const ANSWERS: u64 = 10;

#[test]
fn a_syn_flood_does_not_disturb_another_service_in_tc() {
    a_syn_flood_does_not_disturb_another_service(Hook::Tc, ExpectedSource::Client);
}

#[test]
fn a_syn_flood_does_not_disturb_another_service_in_xdp() {
    a_syn_flood_does_not_disturb_another_service(Hook::Xdp, ExpectedSource::Client);
}

#[test]
fn a_syn_flood_does_not_disturb_another_service_with_snat_in_tc() {
    a_syn_flood_does_not_disturb_another_service(Hook::Tc, ExpectedSource::Target);
}

#[test]
fn a_syn_flood_does_not_disturb_another_service_with_snat_in_xdp() {
    a_syn_flood_does_not_disturb_another_service(Hook::Xdp, ExpectedSource::Target);
}

/// Both services have their backends on the same node. The clients of the other service connect through all nodes.
fn a_syn_flood_does_not_disturb_another_service(hook: Hook, expected_source: ExpectedSource) {
    Lab::run(hook.three_nodes().default_flow_table(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        let external = cluster_with_client(lab)?;
        external.router().ip(&format!("route add blackhole {SOURCE_NETWORK}"))?;
        create_service_expecting(n1, "flooded", FLOODED, expected_source)?;
        create_service_expecting(n1, "other", OTHER, expected_source)?;
        let _flooded = attach_backend(lab, n2, "flooded", "f", "1")?;
        let _other = attach_backend(lab, n2, "other", "o", "1")?;
        let (flooded, other) = (targets(&nodes, FLOODED), targets(&nodes, OTHER));
        wait_for_backends_expecting(&external, expected_source, &flooded, &["f"])?;
        wait_for_backends_expecting(&external, expected_source, &other, &["o"])?;
        let conversations =
            LongConversations::start_expecting(external.client(), expected_source, &other, CONVERSATIONS)?;
        let short_conversations =
            ShortConversations::start_expecting(external.client(), expected_source, &other);
        let (began, size) = (short_conversations.elapsed(), flow_table_size(n2)?);
        flood(&external, n3)?;
        let took = short_conversations.elapsed() - began;
        ensure!(flow_table_size(n2)? == size, "the flood has made the flow table grow");
        conversations.wait_for_answers(ANSWERS)?;
        let attempts = short_conversations.stop()?;
        let during = attempts.iter().filter(|attempt| attempt.started < began + took);
        let (succeeded, failed): (Vec<_>, Vec<_>) = during.partition(|attempt| attempt.answer.is_ok());
        println!(
            "{SOURCES} SYNs in {took:.1?} ({hook:?}, expected source: {expected_source:?}): \
             {} of {} new connections with another service succeeded",
            succeeded.len(),
            succeeded.len() + failed.len()
        );
        ensure!(
            !succeeded.is_empty() && failed.is_empty(),
            "{} of {} connections failed: {failed:#?}",
            failed.len(),
            attempts.len()
        );
        let broken: Vec<_> = conversations.stop().into_iter().filter(|report| !report.succeeded()).collect();
        ensure!(broken.is_empty(), "{broken:#?}");
        // The flooded service still works, too.
        wait_for_backends_expecting(&external, expected_source, &flooded, &["f"])?;
        hook.verify_on(n3)
    });
}

/// Sends the SYNs from the router, as if each came from another client behind it.
fn flood(external: &ExternalNetwork, node: &Node) -> Result<()> {
    let from = PacketSocket::open(external.router(), "eth0")?;
    let target = device_mac(node.netns(), "eth0")?;
    let mut answered = 0;
    for number in 0..SOURCES {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        while number - answered >= MAX_IN_FLIGHT {
            is_readable_by(&from, Some(deadline))?;
            let frames = from.frames()?;
            let newest =
                frames.iter().filter_map(|frame| answer_to(frame)).filter(|answer| *answer < number).max();
            answered = match newest {
                Some(newest) => answered.max(newest + 1),
                None if Instant::now() < deadline => answered,
                None => number,
            };
        }
        from.send(&syn(FIRST_SOURCE + number, node.addr(), target)?)?;
    }
    Ok(())
}

/// If the frame is a SYN-ACK of the flooded service, the number of the SYN that it answers.
fn answer_to(frame: &[u8]) -> Option<u32> {
    let Some(TransportSlice::Tcp(tcp)) = SlicedPacket::from_ethernet(frame).ok()?.transport else {
        return None;
    };
    let answers = tcp.syn() && tcp.ack() && tcp.source_port() == FLOODED;
    answers.then(|| tcp.acknowledgment_number().checked_sub(FIRST_SOURCE + 1))?
}

fn syn(source: u32, target: IpAddr, mac: Mac) -> Result<Vec<u8>> {
    let IpAddr::V4(target) = target else { bail!("the target must be an IPv4 address") };
    let builder = PacketBuilder::ethernet2(UNUSED_MAC, mac)
        .ipv4(source.to_be_bytes(), target.octets(), 64)
        .tcp(SOURCE_PORT, FLOODED, source, 64_000)
        .syn();
    build_frame(|frame| builder.write(frame, &[]))
}
