use std::collections::BTreeMap;

use super::*;
use crate::gossip::samples::signer;

/// The gossip key with the id 1.
const OLD: [u8; 32] = [7; 32];
/// The gossip key with the id 2.
const NEW: [u8; 32] = [8; 32];

fn node(byte: u8) -> NodeId {
    NodeId::from_bytes([byte; 16])
}

fn old_key() -> Keys {
    Keys::single(1, OLD)
}

/// Both keys. The one with the id `current` seals.
fn both_keys(current: u8) -> Keys {
    Keys::new(current, BTreeMap::from([(1, OLD), (2, NEW)])).unwrap()
}

fn new_key() -> Keys {
    Keys::single(2, NEW)
}

fn unsigned(payload: &[u8]) -> Opened<'_> {
    Opened { sender: node(1), is_signed: false, payload }
}

fn sealer_and_opener() -> (Sealer, Opener) {
    (Sealer::new(&old_key(), node(1), 5), Opener::new(old_key()))
}

#[test]
fn a_datagram_opens_once() {
    let (mut sealer, mut opener) = sealer_and_opener();
    let mut datagram = sealer.seal(b"hello");
    assert_eq!(opener.open(&mut datagram.clone()), Ok(unsigned(b"hello")));
    assert_eq!(opener.open(&mut datagram), Err(OpenError::Replayed));
}

#[test]
fn the_largest_payload_fits_and_no_more() {
    let (mut sealer, mut opener) = sealer_and_opener();
    let mut datagram = sealer.sign_and_seal(&[0; MAX_PAYLOAD], &signer(node(1)));
    assert_eq!(datagram.len(), MAX_DATAGRAM);
    assert!(opener.open(&mut datagram).is_ok());
    assert_eq!(opener.open(&mut sealer.seal(&[0; MAX_PAYLOAD + SIGNATURE + 1])), Err(OpenError::Oversized));
}

#[test]
fn an_altered_or_shortened_datagram_does_not_open() {
    let (mut sealer, mut opener) = sealer_and_opener();
    let mut datagram = sealer.seal(b"hello");
    for position in 0..datagram.len() {
        let mut altered = datagram.clone();
        altered[position] ^= 1;
        assert!(opener.open(&mut altered).is_err(), "byte {position}");
    }
    for length in 0..datagram.len() {
        assert!(opener.open(&mut datagram[..length].to_vec()).is_err(), "{length} bytes");
    }
    assert!(opener.open(&mut datagram).is_ok(), "refused datagrams changed nothing");
}

#[test]
fn a_datagram_of_another_cluster_does_not_open() {
    let (mut sealer, _) = sealer_and_opener();
    assert_eq!(Opener::new(Keys::single(1, NEW)).open(&mut sealer.seal(b"hello")), Err(OpenError::Forged));
}

#[test]
fn a_newer_boot_is_accepted_and_the_earlier_one_then_refused() {
    let (mut earlier, mut opener) = sealer_and_opener();
    let mut first = earlier.seal(b"old");
    let mut later = Sealer::new(&old_key(), node(1), 6);
    assert!(opener.open(&mut first).is_ok());
    assert!(opener.open(&mut later.seal(b"new")).is_ok(), "the same counter, but another boot");
    assert_eq!(opener.open(&mut earlier.seal(b"old")), Err(OpenError::EarlierBoot));
}

#[test]
fn no_datagram_is_lost_while_the_key_is_rotated() {
    let (mut sealer, mut opener) = sealer_and_opener();
    let mut under_way = sealer.seal(b"1");
    opener.set_keys(both_keys(1));
    assert!(opener.open(&mut sealer.seal(b"2")).is_ok(), "the sender does not hold the new key yet");
    sealer.set_keys(&both_keys(2));
    assert!(opener.open(&mut sealer.seal(b"3")).is_ok(), "the receiver does not seal with it yet");
    opener.set_keys(both_keys(2));
    assert!(opener.open(&mut under_way).is_ok(), "it was sealed with the old key and arrives late");
    sealer.set_keys(&new_key());
    assert!(opener.open(&mut sealer.seal(b"4")).is_ok(), "the receiver still holds the old one");
    opener.set_keys(new_key());
    assert!(opener.open(&mut sealer.seal(b"5")).is_ok());
}

#[test]
fn a_recorded_datagram_opens_neither_before_nor_after_its_key_is_dropped() {
    let (mut sealer, mut opener) = sealer_and_opener();
    let mut stolen = sealer.seal(b"seen");
    let mut unseen = sealer.seal(b"unseen");
    assert!(opener.open(&mut stolen.clone()).is_ok());
    opener.set_keys(both_keys(2));
    sealer.set_keys(&both_keys(2));
    assert!(opener.open(&mut sealer.seal(b"newer")).is_ok());
    assert_eq!(opener.open(&mut stolen.clone()), Err(OpenError::Replayed));
    opener.set_keys(new_key());
    assert_eq!(opener.open(&mut stolen), Err(OpenError::UnknownKey));
    assert_eq!(opener.open(&mut unseen), Err(OpenError::UnknownKey));
}

#[test]
fn a_member_cannot_block_one_that_signs() {
    for boot in [5, u64::MAX] {
        let (mut victim, mut opener) = sealer_and_opener();
        opener.set_members(BTreeMap::from([(node(1), Some(signer(node(1)).public_key()))]));
        let mut thief = Sealer::new(&old_key(), node(1), boot);
        thief.counter = SIGNED - 9;
        assert_eq!(opener.open(&mut thief.seal(b"forged")), Ok(unsigned(b"forged")));
        assert_eq!(
            opener.open(&mut thief.sign_and_seal(b"forged", &signer(node(3)))),
            Err(OpenError::Forged)
        );
        thief.counter = u64::MAX - 1;
        assert_eq!(opener.open(&mut thief.seal(b"no signature")), Err(OpenError::Truncated));

        let mut datagram = victim.sign_and_seal(b"1", &signer(node(1)));
        assert_eq!(opener.open(&mut datagram.clone()), Ok(Opened { is_signed: true, ..unsigned(b"1") }));
        assert_eq!(opener.open(&mut datagram), Err(OpenError::Replayed));
    }
}

#[test]
fn a_member_can_block_one_that_does_not_sign_only_until_the_key_is_rotated() {
    // The thief uses the victim's current boot, and then a later one.
    for boot in [5, u64::MAX] {
        let (mut victim, mut opener) = sealer_and_opener();
        let mut thief = Sealer::new(&old_key(), node(1), boot);
        thief.counter = SIGNED - 2;
        assert!(
            opener.open(&mut thief.seal(b"forged")).is_ok(),
            "every member can derive every sender's key"
        );
        assert!(
            opener.open(&mut victim.seal(b"1")).is_err(),
            "the receiver cannot tell who sent the first one"
        );
        opener.set_keys(both_keys(1));
        opener.set_keys(both_keys(2));
        victim.set_keys(&both_keys(2));
        assert_eq!(opener.open(&mut victim.seal(b"2")), Ok(unsigned(b"2")));
        opener.set_keys(new_key());
        assert!(opener.open(&mut victim.seal(b"3")).is_ok());
    }
}

#[test]
fn datagrams_of_listed_nodes_open_however_many_unknown_senders_there_are() {
    let mut opener = Opener::new(old_key());
    opener.set_members(BTreeMap::from([(node(1), None)]));
    let name = |number: u32| {
        let mut id = [0; 16];
        id[..4].copy_from_slice(&number.to_be_bytes());
        NodeId::from_bytes(id)
    };
    let room = u32::try_from(MAX_UNKNOWN_SENDERS + 1).unwrap();
    let mut datagrams = (0..2 * room).map(|number| Sealer::new(&old_key(), name(number), 1).seal(b"hello"));
    assert!(datagrams.by_ref().take(room as usize).all(|mut datagram| opener.open(&mut datagram).is_ok()));
    assert!(
        datagrams.all(|mut datagram| opener.open(&mut datagram) == Err(OpenError::TooManyUnknownSenders))
    );
    assert!(opener.open(&mut Sealer::new(&old_key(), node(1), 5).seal(b"hello")).is_ok());
    assert!(opener.open(&mut Sealer::new(&old_key(), name(0), 2).seal(b"again")).is_ok());
    assert_eq!(opener.senders[&(1, false)].len(), MAX_UNKNOWN_SENDERS + 2);
}

#[test]
fn the_counter_continues_when_the_key_changes() {
    let (mut sealer, _) = sealer_and_opener();
    let mut counters = Vec::new();
    for keys in [old_key(), both_keys(1), both_keys(2), new_key(), both_keys(2), both_keys(1), old_key()] {
        sealer.set_keys(&keys);
        let datagram = sealer.seal(b"hello");
        assert_eq!(datagram[1], keys.current_id());
        counters.push(big_endian(&datagram[26..34]));
    }
    assert_eq!(counters, [1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn a_key_can_be_replaced_under_the_same_id() {
    let (mut sealer, mut opener) = sealer_and_opener();
    assert!(opener.open(&mut sealer.seal(b"hello")).is_ok());
    let replaced = Keys::single(1, NEW);
    opener.set_keys(replaced.clone());
    assert_eq!(opener.open(&mut sealer.seal(b"hello")), Err(OpenError::Forged));
    sealer.set_keys(&replaced);
    assert!(opener.open(&mut sealer.seal(b"hello")).is_ok());

    opener.set_keys(new_key());
    opener.set_keys(old_key());
    sealer.set_keys(&old_key());
    assert!(opener.open(&mut sealer.seal(b"hello")).is_ok(), "the sender was forgotten with its key");
}

#[test]
fn a_datagram_under_an_unknown_key_does_not_open() {
    let (mut left_behind, mut opener) = sealer_and_opener();
    opener.set_keys(new_key());
    assert_eq!(opener.open(&mut left_behind.seal(b"hello")), Err(OpenError::UnknownKey));
    let mut sealer = Sealer::new(&new_key(), node(2), 5);
    assert_eq!(Opener::new(old_key()).open(&mut sealer.seal(b"hello")), Err(OpenError::UnknownKey));
}

#[test]
fn two_runs_of_one_snapshot_share_no_nonce() {
    let run = |unix_ms, random| {
        let (mut sealer, _) = sealer_and_opener();
        sealer.freshness = Some(Freshness { unix_ms, random });
        [(); 100].map(|()| sealer.seal(b"hello"))
    };
    let mut first = run(|| 1_800_000_000_000, || 7000);
    let same_clock = run(|| 1_800_000_000_000, || 9000);
    let mut same_randomness = run(|| 1_800_000_060_000, || 7000);
    assert!(same_clock.iter().chain(&same_randomness).all(|datagram| !first.contains(datagram)));

    // A burst may arrive in any order, and the later run is not taken for a replay.
    let (_, mut opener) = sealer_and_opener();
    assert!(first.iter_mut().rev().chain(&mut same_randomness).all(|datagram| opener.open(datagram).is_ok()));
}
