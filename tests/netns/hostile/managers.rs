//! Attacks on the manager API by unauthenticated clients, removed members and workers. The manager refuses them, logs
//! each attack once, and still serves valid clients.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use overlay_api::model::{Labels, NetworkId, NetworkOptions, Seconds};
use overlay_core::cluster::intent::{Command, CreateNetwork};
use overlay_harness::{Lab, Node, Topology, eventually};
use overlayd_cluster::identity::{Authority, CaDigest, CertificateRequest, Identity, joining_client_config};
use overlayd_cluster::store::{Key, Store};
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::version::TLS12;
use rustls::{ClientConfig, RootCertStore};

use super::attacker::{Attacker, MANAGER_PORT};
use super::limits::{
    MAX_GROWTH_KB, expect_one_log_line, log_lines_about, new_attacker, with_idle_connections,
};
use crate::steps::{TIMEOUT, authority, memory};

/// How often each attack is repeated. The log must have one line about all attempts.
pub(super) const ATTEMPTS: usize = 3;
/// One byte more than the largest body that a request to join may have.
const TOO_LARGE: usize = (64 << 10) + 1;
/// The number of bytes that a slow client sends, one each second. The manager must close the connection before the
/// last.
const SLOW_BYTES: usize = 30;
/// How many wrong join tokens one address may try in a minute.
const MAX_GUESSES: usize = 5;
const IDLE_CONNECTIONS: usize = 10_000;

/// An attacker in the namespace of `node` that connects to the manager API.
fn api_attacker(node: &Node, manager: &Node) -> Result<Attacker> {
    new_attacker(node, SocketAddr::new(manager.addr(), MANAGER_PORT))
}

#[test]
fn the_manager_api_refuses_foreign_expired_revoked_and_worker_certificates() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [manager, worker, from] = nodes;
        lab.form_cluster_of(&[manager, worker])?;
        let authority = authority(lab, manager)?;
        worker.stop()?;
        let identity: Identity =
            Store::open(&worker.state_dir())?.get(Key::Identity)?.context("no identity")?;
        let signed = |by: &Authority, lifetime| -> Result<Arc<ClientConfig>> {
            let request = CertificateRequest::new(identity.node)?;
            let signed = by.sign(request.csr(), identity.node, true, lifetime)?;
            Ok(request.complete(signed.chain, authority.cert().to_owned())?.client_config()?)
        };
        let command = overlay_core::cluster::codec::encode(&create_network_command()?)?;
        let expect_no_response = |reason: &str, tls: &Arc<ClientConfig>| -> Result<()> {
            let attacker = api_attacker(from, manager)?;
            for _ in 0..ATTEMPTS {
                let answer = attacker.post(tls, "/v1/propose", &command, command.len());
                ensure!(answer.is_err(), "{reason}: {answer:?}");
            }
            expect_one_log_line(manager, attacker.addr, reason)
        };
        expect_no_response("UntrustedCertificate", &signed(&Authority::new("other")?, Seconds(3600))?)?;
        let (expired, signed_at) = (signed(&authority, Seconds(0))?, Instant::now());
        eventually("the certificate has expired", TIMEOUT, || {
            ensure!(
                signed_at.elapsed() > Duration::from_secs(1),
                "expiry times have a resolution of a second"
            );
            Ok(())
        })?;
        expect_no_response("ExpiredCertificate", &expired)?;

        let worker_config = identity.client_config()?;
        for (path, reason) in [
            ("/v1/propose", "CommandNotAllowed"),
            ("/v1/raft/propose", "NotManager"),
            ("/v1/raft/read", "NotManager"),
            ("/v1/raft/append", "NotManager"),
            ("/v1/raft/vote", "NotManager"),
            ("/v1/raft/snapshot", "NotManager"),
        ] {
            let attacker = api_attacker(from, manager)?;
            for _ in 0..ATTEMPTS {
                let answer = attacker.post(&worker_config, path, &command, command.len())?;
                ensure!(answer.contains("403"), "{path}: {answer}");
            }
            expect_one_log_line(manager, attacker.addr, reason)?;
        }

        manager.ctl(&["node", "rm", "--force", worker.name()])?;
        expect_no_response("RevokedCertificate", &worker_config)?;
        manager.ctl_fails(&["network", "inspect", "forged"]).map(drop)
    });
}

/// The command that the attackers try to execute.
fn create_network_command() -> Result<Command> {
    Ok(Command::CreateNetwork(CreateNetwork {
        id: NetworkId::from_bytes([7; 16]),
        name: "forged".parse()?,
        subnets: Vec::new(),
        gateways: Vec::new(),
        options: NetworkOptions::default(),
        labels: Labels::new(),
    }))
}

#[test]
fn join_tokens_cannot_be_guessed_or_replayed() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [manager, guesser, newcomer] = nodes;
        let token = lab.form_cluster_of(&[manager])?;
        guesser.start()?;
        newcomer.start()?;
        let [version, digest, _] = token.split('-').collect::<Vec<_>>()[..] else { bail!("{token}") };

        // The token names the CA of another cluster. The joining node itself breaks off the TLS handshake, before it
        // sends the token's secret.
        let foreign = format!("{version}-{}-{}", "0".repeat(64), "0".repeat(32));
        for _ in 0..=MAX_GUESSES {
            let error = join_fails(guesser, &foreign, manager)?;
            ensure!(error.contains("is not of the cluster"), "{error}");
        }
        expect_one_log_line(manager, guesser.addr(), "HandshakeFailed")?;

        let wrong = format!("{version}-{digest}-{}", "0".repeat(32));
        for _ in 0..MAX_GUESSES {
            let error = join_fails(guesser, &wrong, manager)?;
            ensure!(!error.contains("too many"), "{error}");
        }
        for token in [&wrong, &token] {
            let error = join_fails(guesser, token, manager)?;
            ensure!(error.contains("too many"), "{error}");
        }
        let lines = log_lines_about(manager, guesser.addr());
        for reason in ["HandshakeFailed", "JoinRefused", "TooManyGuesses"] {
            let field = format!("reason={reason} ");
            ensure!(lines.iter().filter(|line| line.contains(&field)).count() == 1, "{reason}: {lines:#?}");
        }

        // An attacker between the newcomer and the manager records the join. Replaying the record must not let the
        // attacker join.
        let (relay, recording) = start_relay(newcomer, manager)?;
        let own = newcomer.addr().to_string();
        newcomer.ctl(&["cluster", "join", "--token", &token, &relay, "--advertise-addr", &own])?;
        newcomer.wait_ready(TIMEOUT)?;
        let recorded = recording.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        let attacker = api_attacker(guesser, manager)?;
        for _ in 0..ATTEMPTS {
            let mut stream = attacker.connect()?;
            stream.write_all(&recorded)?;
            wait_until_closed(stream)?;
        }
        expect_one_log_line(manager, attacker.addr, "HandshakeFailed")?;
        let members: serde_json::Value = manager.ctl_json(&["node", "ls"])?;
        ensure!(members.as_array().is_some_and(|members| members.len() == 2), "{members}");
        Ok(())
    });
}

fn join_fails(node: &Node, token: &str, manager: &Node) -> Result<String> {
    let (manager, own) = (manager.addr().to_string(), node.addr().to_string());
    node.ctl_fails(&["cluster", "join", "--token", token, &manager, "--advertise-addr", &own])
}

/// Relays one connection from a newcomer to the manager, and records the bytes that the newcomer sends.
fn start_relay(at: &Node, manager: &Node) -> Result<(String, std::thread::JoinHandle<Result<Vec<u8>>>)> {
    let (addr, manager) = (SocketAddr::new(at.addr(), 4000), SocketAddr::new(manager.addr(), 2377));
    let listener = at.netns().run(|| Ok(TcpListener::bind(addr)?))?;
    let recording = at.netns().spawn(move || {
        let (mut newcomer, _) = listener.accept()?;
        let mut upstream = TcpStream::connect(manager)?;
        let (mut responses, mut downstream) = (upstream.try_clone()?, newcomer.try_clone()?);
        let response_thread = std::thread::spawn(move || std::io::copy(&mut responses, &mut downstream));
        let (mut recorded, mut buffer) = (Vec::new(), [0; 4096]);
        loop {
            // An error, such as a reset by the newcomer, also ends the connection.
            let read = newcomer.read(&mut buffer).unwrap_or_default();
            if read == 0 {
                break;
            }
            recorded.extend_from_slice(&buffer[..read]);
            upstream.write_all(&buffer[..read])?;
        }
        drop(upstream.shutdown(std::net::Shutdown::Both));
        drop(response_thread.join());
        Ok(recorded)
    });
    Ok((addr.to_string(), recording))
}

#[test]
fn the_manager_api_refuses_old_tls_versions_and_large_or_slow_requests() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [manager, from] = nodes;
        lab.form_cluster_of(&[manager])?;
        let ca = CertificateDer::from_pem_slice(authority(lab, manager)?.cert().as_bytes())?;

        let without_tls = api_attacker(from, manager)?;
        for _ in 0..ATTEMPTS {
            let mut stream = without_tls.connect()?;
            stream.write_all(b"GET /v1/watch HTTP/1.1\r\nHost: x\r\n\r\n")?;
            wait_until_closed(stream)?;
        }
        expect_one_log_line(manager, without_tls.addr, "HandshakeFailed")?;

        let with_tls12 = api_attacker(from, manager)?;
        let tls12 = tls12_config(&ca)?;
        for _ in 0..ATTEMPTS {
            let answer = with_tls12.post(&tls12, "/v1/join", b"", 0);
            let refused =
                answer.as_ref().is_err_and(|error| format!("{error:#}").contains("ProtocolVersion"));
            ensure!(refused, "{answer:?}");
        }
        expect_one_log_line(manager, with_tls12.addr, "HandshakeFailed")?;

        let joining = joining_client_config(CaDigest::of(&ca))?;
        let large = api_attacker(from, manager)?;
        for _ in 0..ATTEMPTS {
            let answer = large.post(&joining, "/v1/join", &vec![0; TOO_LARGE], 1 << 30)?;
            ensure!(answer.contains("413"), "{answer}");
        }
        expect_one_log_line(manager, large.addr, "TooLarge")?;

        let slow = api_attacker(from, manager)?;
        let mut connections = Vec::new();
        for _ in 0..ATTEMPTS {
            connections.push(slow.tls(&joining)?);
        }
        let header = "GET /v1/watch HTTP/1.1\r\nHost: somebody-who-has-a-lot-of-time\r\n\r\n";
        let mut bytes = header.bytes();
        while !connections.is_empty() {
            let byte = bytes.next().context("the manager waited for the complete header")?;
            connections.retain_mut(|stream| stream.write_all(&[byte]).and_then(|()| stream.flush()).is_ok());
            sleep(Duration::from_secs(1));
        }
        expect_one_log_line(manager, slow.addr, "TimedOut")?;

        // A slow body is refused, too. One timeout applies to the complete body.
        let slow = api_attacker(from, manager)?;
        let mut stream = slow.tls(&joining)?;
        stream.write_all(b"POST /v1/join HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n")?;
        for _ in 0..SLOW_BYTES {
            if stream.write_all(&[0]).and_then(|()| stream.flush()).is_err() {
                break;
            }
            sleep(Duration::from_secs(1));
        }
        expect_one_log_line(manager, slow.addr, "TimedOut")
    });
}

/// A client configuration that only offers TLS 1.2.
pub(super) fn tls12_config(ca: &CertificateDer<'static>) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone())?;
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_protocol_versions(&[&TLS12])?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()))
}

/// Reads until the other end closes or resets the connection.
pub(super) fn wait_until_closed(mut stream: TcpStream) -> Result<()> {
    match stream.read_to_end(&mut Vec::new()) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => bail!("the connection stays open"),
        _ => Ok(()),
    }
}

#[test]
fn a_node_can_join_while_others_hold_ten_thousand_idle_connections() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [manager, newcomer, from] = nodes;
        let token = lab.form_cluster_of(&[manager])?;
        newcomer.start()?;
        let attacker = api_attacker(from, manager)?;
        let before = with_idle_connections(&attacker, IDLE_CONNECTIONS, manager, || {
            newcomer.join_cluster(&token, manager)?;
            newcomer.wait_ready(TIMEOUT)?;
            manager.ctl(&["network", "create", "blue"])?;
            eventually("the newcomer knows the network", TIMEOUT, || newcomer.network("blue")).map(drop)
        })?;
        eventually("the manager has released the connections' memory", TIMEOUT, || {
            let after = memory(manager)?;
            ensure!(after < before + MAX_GROWTH_KB, "{before} kB before, {after} kB after");
            Ok(())
        })
    });
}
