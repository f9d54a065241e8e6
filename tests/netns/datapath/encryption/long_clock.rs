//! A worker whose clock steps back. A lab cannot set the clock, so it gives the peers a handshake of the worker from an hour ahead.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::TunnelKey;
use overlay_api::{EncryptionState, hex};
use overlay_core::datapath::reconcile::links::TunnelDevice;
use overlay_harness::{ExternalNetwork, Home, Lab, Node, Topology, Tunnel, eventually};
use overlayd_kernel::wireguard;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

use super::joining::join;
use super::{form_encrypted, wait_for_state};
use crate::diagnosis::doctor::expect_quiet;
use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping};

const TUNNEL_PORT: u16 = 7945;

#[test]
fn a_worker_with_a_new_address_and_an_earlier_time_finds_back_by_itself() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, server, worker] = lab.nodes();
        let (mut tunnels, _external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        let home = Home::new(lab, 100, true)?;
        home.take_in(lab, worker.name(), worker.netns(), 10)?;
        join(worker, &form_encrypted(&[n1, server])?, n1.addr())?;
        wait_for_state(&nodes, EncryptionState::On)?;
        create_network(n1, "blue", &[], &nodes)?;
        let [at_manager, at_server, at_home] = attach_each(lab, "blue", nodes)?;
        let (tunnel, keys) = (&mut tunnels[2], [key_of(n1)?, key_of(server)?, key_of(worker)?]);
        let (name, in_user_space) = (tunnel.device().to_owned(), !tunnel.is_in_kernel());
        let device = TunnelDevice { name, up: true, mtu: 0, in_user_space };
        let secret = worker.netns().run(|| wireguard::read(&device))?.secret.context("it has no key")?.0;

        let mut recorded = Vec::new();
        for (address, steps_back) in [(101, false), (102, true)] {
            worker.stop()?;
            tunnel.delete()?;
            for (peer, key) in [n1, server].into_iter().zip(keys).filter(|_| steps_back) {
                recorded.push(eventually("the peer takes the later time", 6 * TIMEOUT, || {
                    let handshake = initiation(secret, key, SystemTime::now() + Duration::from_hours(1))?;
                    ensure!(is_answered(worker, peer, &handshake)?, "it does not answer");
                    Ok((peer, handshake))
                })?);
            }
            home.change_address(address)?;
            tunnel.start()?;
            worker.start()?;
            let start = Instant::now();
            eventually("the worker has a handshake", 12 * TIMEOUT, || {
                let tunnel = worker.status()?.tunnel.context("no tunnel")?;
                ensure!(tunnel.without_session.is_empty(), "{tunnel:?}");
                Ok(())
            })?;
            println!("the clock steps back: {steps_back}; the tunnel works after {:.0?}", start.elapsed());
            wait_for_state(&nodes, EncryptionState::On)?;
            [&at_manager, &at_server].into_iter().try_for_each(|from| wait_for_ping(from, &at_home))?;
            ensure!(
                (key_of(worker)? != keys[2]) == steps_back,
                "only a node that is locked out needs a new key"
            );
        }
        for (peer, handshake) in recorded {
            ensure!(!is_answered(worker, peer, &handshake)?, "{} answers a replay", peer.name());
        }
        ensure!([key_of(n1)?, key_of(server)?] == keys[..2], "another node has replaced its key");
        expect_quiet(n1)
    });
}

fn key_of(node: &Node) -> Result<TunnelKey> {
    Ok(node.status()?.tunnel.and_then(|tunnel| tunnel.announced).context("no tunnel")?.key)
}

fn is_answered(from: &Node, to: &Node, handshake: &[u8]) -> Result<bool> {
    from.netns().run(|| {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.set_read_timeout(Some(Duration::from_secs(2)))?;
        socket.send_to(handshake, (to.addr(), TUNNEL_PORT))?;
        Ok(socket.recv(&mut [0; 256]).is_ok())
    })
}

/// The first message of a handshake (<https://www.wireguard.com/protocol/>).
fn initiation(secret: [u8; 32], TunnelKey(peer): TunnelKey, time: SystemTime) -> Result<Vec<u8>> {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH)?;
    let tai64n =
        [&((1 << 62) + since_epoch.as_secs()).to_be_bytes()[..], &since_epoch.subsec_nanos().to_be_bytes()];
    let ephemeral: [u8; 32] = rand::random();
    let [own, public_ephemeral] = [secret, ephemeral].map(|it| x25519(it, X25519_BASEPOINT_BYTES));
    let mut chain = hash(&[b"Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s"])?;
    let mut transcript = chain;
    for part in [&b"WireGuard v1 zx2c4 Jason@zx2c4.com"[..], &peer, &public_ephemeral] {
        transcript = hash(&[&transcript, part])?;
    }
    chain = derive(chain, &public_ephemeral)?.0;
    let mut message = [&[1, 0, 0, 0, 7, 7, 7, 7][..], &public_ephemeral].concat();
    for (private, mut field) in [(ephemeral, own.to_vec()), (secret, tai64n.concat())] {
        let (next, key) = derive(chain, &x25519(private, peer))?;
        let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).ok().context("no key")?);
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        key.seal_in_place_append_tag(nonce, Aad::from(transcript), &mut field).ok().context("cannot seal")?;
        (chain, transcript) = (next, hash(&[&transcript, &field])?);
        message.extend(field);
    }
    let key = hash(&[b"mac1----", &peer])?;
    let mac: [u8; 16] = python("blake2s(data, key=key, digest_size=16)", &key, &message)?;
    Ok([&message[..], &mac, &[0; 16]].concat())
}

fn hash(parts: &[&[u8]]) -> Result<[u8; 32]> {
    python("blake2s(data)", &[], &parts.concat())
}

/// Two keys by HKDF (RFC 5869).
fn derive(chain: [u8; 32], input: &[u8]) -> Result<([u8; 32], [u8; 32])> {
    let hmac = |key: [u8; 32], data: &[u8]| python::<32>("hmac.new(key, data, blake2s)", &key, data);
    let extracted = hmac(chain, input)?;
    let first = hmac(extracted, &[1])?;
    Ok((first, hmac(extracted, &[&first[..], &[2]].concat())?))
}

/// A digest of `key` and `data`. Python has BLAKE2s, which `ring` lacks.
fn python<const N: usize>(digest: &str, key: &[u8], data: &[u8]) -> Result<[u8; N]> {
    let script = format!(
        "import hmac; from hashlib import blake2s; key, data = bytes({key:?}), bytes({data:?}); print({digest}.hexdigest())"
    );
    let output = Command::new("python3").args(["-S", "-c", &script]).output()?;
    hex::decode(String::from_utf8(output.stdout)?.trim()).context("Python has printed no digest")
}
