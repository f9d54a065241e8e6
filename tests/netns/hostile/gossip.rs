//! Attacks on the gossip port by clients that are not members, or not any more. The node refuses them, logs each attack
//! once, and still exchanges facts with members.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use overlay_api::NodeRow;
use overlay_api::model::Seconds;
use overlay_harness::{Lab, Node, Topology, eventually};
use overlayd_cluster::identity::{Authority, CertificateRequest, Identity};
use overlayd_cluster::store::{Key, Store};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::attacker::{Attacker, GOSSIP_PORT, MANAGER_PORT};
use super::frames::PacketSocket;
use super::limits::{expect_one_log_line, new_attacker, with_idle_connections};
use super::managers::{ATTEMPTS, tls12_config, wait_until_closed};
use crate::steps::{TIMEOUT, authority};

/// The number of idle connections: many times the limit for clients that are not members.
const IDLE_CONNECTIONS: usize = 2000;

/// An attacker in the namespace of `node` that connects to the gossip port of `target`.
fn gossip_attacker(node: &Node, target: &Node) -> Result<Attacker> {
    new_attacker(node, SocketAddr::new(target.addr(), GOSSIP_PORT))
}

#[test]
fn members_exchange_facts_while_others_hold_idle_connections() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [manager, newcomer, from] = nodes;
        let token = lab.form_cluster_of(&[manager])?;
        newcomer.start()?;
        let attacker = gossip_attacker(from, manager)?;
        with_idle_connections(&attacker, IDLE_CONNECTIONS, manager, || {
            newcomer.join_cluster(&token, manager)?;
            newcomer.wait_ready(TIMEOUT)?;
            // The manager is the only member that the newcomer can exchange facts with.
            eventually("the newcomer exchanges facts with the manager", TIMEOUT, || {
                let gossip = newcomer.status()?.gossip;
                ensure!(gossip.syncs > 0, "{gossip:?}");
                Ok(())
            })
        })
        .map(drop)
    });
}

#[test]
fn exchanges_with_a_wrong_or_revoked_certificate_are_refused() {
    Lab::run(Topology::of(4), |lab| {
        let nodes: [&Node; 4] = lab.nodes();
        let [manager, worker, other, from] = nodes;
        lab.form_cluster_of(&[manager, worker, other])?;
        let authority = authority(lab, manager)?;
        worker.stop()?;
        let identity: Identity =
            Store::open(&worker.state_dir())?.get(Key::Identity)?.context("no identity")?;

        let without_tls = gossip_attacker(from, manager)?;
        for _ in 0..ATTEMPTS {
            let mut stream = without_tls.connect()?;
            stream.write_all(&[0; 64])?;
            wait_until_closed(stream)?;
        }
        expect_one_log_line(manager, without_tls.addr, "HandshakeFailed")?;

        let ca = CertificateDer::from_pem_slice(authority.cert().as_bytes())?;
        expect_refused(&gossip_attacker(from, manager)?, manager, &tls12_config(&ca)?, "HandshakeFailed")?;
        let foreign = Authority::new("other")?;
        let request = CertificateRequest::new(identity.node)?;
        let signed = foreign.sign(request.csr(), identity.node, true, Seconds(3600))?;
        let forged = request.complete(signed.chain, authority.cert().to_owned())?.client_config()?;
        expect_refused(&gossip_attacker(from, manager)?, manager, &forged, "UntrustedCertificate")?;
        manager.ctl(&["node", "rm", "--force", worker.name()])?;
        let revoked = identity.client_config()?;
        // The other node learns of the removal a moment later.
        eventually("the other node knows that the worker was removed", TIMEOUT, || {
            let rows: Vec<NodeRow> = other.ctl_json(&["node", "ls"])?;
            ensure!(rows.len() == 2, "{rows:?}");
            Ok(())
        })?;
        expect_refused(&gossip_attacker(from, manager)?, manager, &revoked, "RevokedCertificate")?;
        expect_refused(&gossip_attacker(from, other)?, other, &revoked, "RevokedCertificate")?;
        let api_attacker = new_attacker(from, SocketAddr::new(other.addr(), MANAGER_PORT))?;
        expect_refused(&api_attacker, other, &revoked, "RevokedCertificate")
    });
}

/// Connects several times with this TLS configuration. The node must never answer, and must log the reason once.
fn expect_refused(attacker: &Attacker, target: &Node, tls: &Arc<ClientConfig>, reason: &str) -> Result<()> {
    for _ in 0..ATTEMPTS {
        let mut stream = attacker.tls(tls)?;
        let answer = stream.write_all(&[0; 8]).and_then(|()| stream.read(&mut [0; 8]));
        ensure!(answer.as_ref().is_ok_and(|read| *read == 0) || answer.is_err(), "{reason}: {answer:?}");
    }
    expect_one_log_line(target, attacker.addr, reason)
}

#[test]
fn a_replayed_datagram_is_refused_before_and_after_key_rotation() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        let underlay = PacketSocket::open(lab.switch()?, n1.name())?;
        let captured = eventually("n2 sends a gossip datagram to n1", TIMEOUT, || {
            let gossip = |frame: &Vec<u8>| is_gossip(frame, n2.addr(), n1.addr());
            underlay.frames()?.into_iter().find(gossip).context("no datagram was captured")
        })?;
        expect_replay_refused(n1, &underlay, &captured, "replayed", "seen before")?;
        n1.ctl(&["cluster", "key", "rotate"])?;
        expect_replay_refused(
            n1,
            &underlay,
            &captured,
            "unknown_key",
            "a cluster key that this node does not hold",
        )
    });
}

/// Sends the captured datagram several times. The node must count each one under `reason` and log the cause once.
fn expect_replay_refused(
    target: &Node,
    underlay: &PacketSocket,
    captured: &[u8],
    reason: &str,
    cause: &str,
) -> Result<()> {
    // The captured UDP checksum is incomplete, because the sender's kernel left it to the device. A zero means that
    // there is no checksum, which IPv4 allows (RFC 768).
    let mut frame = captured.to_vec();
    frame[40..42].fill(0);
    let count = || -> Result<u64> {
        Ok(target.status()?.gossip.refused.get(reason).map_or(0, |count| count.packets))
    };
    let before = count()?;
    for _ in 0..ATTEMPTS {
        underlay.send(&frame)?;
    }
    eventually(&format!("the datagrams are counted as {reason}"), TIMEOUT, || {
        let after = count()?;
        ensure!(after >= before + ATTEMPTS as u64, "{before} datagrams before, {after} after");
        Ok(())
    })?;
    let log = target.log();
    let lines: Vec<&str> =
        log.lines().filter(|line| line.contains("datagram") && line.contains(cause)).collect();
    let [_] = lines[..] else { bail!("the log has not exactly one line about it: {lines:#?}") };
    Ok(())
}

/// Whether the frame is a gossip datagram between these nodes, over IPv4 without options.
fn is_gossip(frame: &[u8], from: IpAddr, to: IpAddr) -> bool {
    let (IpAddr::V4(from), IpAddr::V4(to)) = (from, to) else { return false };
    frame.len() > 42
        && frame[12..15] == [8, 0, 0x45]
        && frame[23] == 17
        && frame[26..30] == from.octets()
        && frame[30..34] == to.octets()
        && frame[36..38] == GOSSIP_PORT.to_be_bytes()
}
