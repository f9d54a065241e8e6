//! Encrypts ("seals") and decrypts ("opens") datagrams with AES-256-GCM.
//!
//! | bytes | field |
//! |---|---|
//! | 0 | format version |
//! | 1 | id of the cluster's gossip key |
//! | 2..18 | sender's node id |
//! | 18..26 | sender's boot generation, big endian |
//! | 26..34 | counter, big endian; its highest bit says that the datagram is signed |
//! | 34.. | ciphertext, and its 16-byte authentication tag |
//!
//! The authentication tag also covers the header.
//!
//! # Keys and nonces
//!
//! AES-GCM is broken if two messages under one key have the same nonce. The nonce is the counter, which a sender never
//! uses twice in a boot, even if the cluster's key changes and changes back. And each sender has its own key in each
//! boot: HKDF-SHA256(gossip key, "overlay gossip" || sender || boot).
//!
//! A host that returns from a snapshot with memory would count the same numbers again. So after each pause, the counter skips
//! to the host's time, and then by a random distance from the kernel. Within a burst it does not skip, because receivers accept
//! a late datagram only if its counter is near the highest one.
//!
//! # Replayed datagrams
//!
//! The receiver accepts each datagram once. For every gossip key and every sender, it remembers the highest counter and
//! a window of earlier ones, until the gossip key is dropped. Datagrams under a dropped key cannot be opened at all.
//! The windows are in memory only. So a node accepts a recorded datagram once more if it still has the key after a
//! restart, or if it gets a dropped key back from a backup.
//!
//! # Signed datagrams
//!
//! Every member can derive every sender's key. So a malicious member can seal a datagram in another one's name, with a
//! very high boot or counter, after which that one's own datagrams would count as replayed. Therefore a sender appends
//! its signature of header and payload to the payload, and signed datagrams have replay windows of their own.
//!
//! The other windows are for datagrams whose signatures cannot be verified, because the intent lacks their sender's key yet.

use std::collections::{BTreeMap, HashMap};

use overlay_api::model::NodeId;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf;

use super::keys::Keys;
use super::replay::ReplayWindow;
use super::signing::{FactsKey, SIGNATURE, Signer, is_datagram_of};

/// The largest datagram, in bytes. It passes an underlay with an MTU of 1,400 without fragmentation.
pub(super) const MAX_DATAGRAM: usize = 1350;
/// The largest payload of a signed datagram, in bytes.
pub(super) const MAX_PAYLOAD: usize = MAX_DATAGRAM - HEADER - TAG - SIGNATURE;

/// How many senders are remembered for one gossip key besides the nodes that the intent lists. Such senders have just
/// joined the cluster, or were removed from it.
const MAX_UNKNOWN_SENDERS: usize = 1024;
const VERSION: u8 = 1;
const HEADER: usize = 34;
const TAG: usize = 16;
/// The bit of the counter that marks a signed datagram.
const SIGNED: u64 = 1 << 63;

/// The counter skips after a pause of this length, in ms. It is also the unit of the time in the counter's upper bits.
const PAUSE_MS: u64 = 64;
/// The number of the counter's bits below the time.
const TIME_SHIFT: u32 = 26;
/// The latest time in the counter, in the year 2109. It leaves room for as many skips below [`SIGNED`].
const MAX_TIME: u64 = 1 << 36;

/// What differs between two runs of one snapshot. Neither value may come from the process's own memory.
#[derive(Clone, Copy)]
pub(super) struct Freshness {
    pub(super) unix_ms: fn() -> u64,
    pub(super) random: fn() -> u32,
}

/// Why a datagram could not be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum OpenError {
    #[error("longer than {MAX_DATAGRAM} bytes")]
    Oversized,
    #[error("shorter than a header and a tag")]
    Truncated,
    #[error("of another format version")]
    UnsupportedVersion,
    #[error("sealed with a cluster key that this node does not hold")]
    UnknownKey,
    #[error("sealed with a different key, or altered")]
    Forged,
    #[error("from an earlier boot of its sender")]
    EarlierBoot,
    #[error("seen before, or too old to tell")]
    Replayed,
    #[error("from a node that the intent does not list, and too many such nodes are sending")]
    TooManyUnknownSenders,
}

/// Seals this node's datagrams.
pub(super) struct Sealer {
    me: NodeId,
    boot: u64,
    /// The id of the gossip key from which `key` is derived.
    gossip_key_id: u8,
    key: LessSafeKey,
    counter: u64,
    /// `None` in simulated time.
    pub(super) freshness: Option<Freshness>,
    last_sealed_ms: u64,
}

impl Sealer {
    pub(super) fn new(keys: &Keys, me: NodeId, boot: u64) -> Self {
        Self {
            me,
            boot,
            gossip_key_id: keys.current_id(),
            key: sender_key(keys.current_key(), me, boot),
            counter: 0,
            freshness: None,
            last_sealed_ms: 0,
        }
    }

    /// Uses the current one of these gossip keys from now on. The counter continues from its current value.
    pub(super) fn set_keys(&mut self, keys: &Keys) {
        (self.gossip_key_id, self.key) =
            (keys.current_id(), sender_key(keys.current_key(), self.me, self.boot));
    }

    /// Makes a datagram from a payload of up to [`MAX_PAYLOAD`] bytes. The datagram may be sent to any number of
    /// receivers. Each of them accepts it once.
    pub(super) fn sign_and_seal(&mut self, payload: &[u8], signer: &Signer) -> Vec<u8> {
        self.datagram(payload, Some(signer))
    }

    /// Makes a datagram without a signature.
    #[cfg(test)]
    pub(super) fn seal(&mut self, payload: &[u8]) -> Vec<u8> {
        self.datagram(payload, None)
    }

    fn datagram(&mut self, payload: &[u8], signer: Option<&Signer>) -> Vec<u8> {
        if let Some(Freshness { unix_ms, random }) = self.freshness {
            let now = unix_ms();
            if now.abs_diff(std::mem::replace(&mut self.last_sealed_ms, now)) >= PAUSE_MS {
                let time = MAX_TIME.min(now / PAUSE_MS) << TIME_SHIFT;
                self.counter = self.counter.max(time) + u64::from(random()) % (1 << TIME_SHIFT);
            }
        }
        self.counter += 1;
        let counter = if signer.is_some() { self.counter | SIGNED } else { self.counter };
        let mut header = [0; HEADER];
        header[0] = VERSION;
        header[1] = self.gossip_key_id;
        header[2..18].copy_from_slice(self.me.as_bytes());
        header[18..26].copy_from_slice(&self.boot.to_be_bytes());
        header[26..].copy_from_slice(&counter.to_be_bytes());
        let mut sealed = payload.to_vec();
        if let Some(signer) = signer {
            sealed.extend_from_slice(signer.sign_datagram(&header, payload).as_ref());
        }
        self.key
            .seal_in_place_append_tag(nonce(counter), Aad::from(header), &mut sealed)
            .expect("a payload is shorter than AES-GCM's limit of 64 GiB");
        [&header[..], &sealed].concat()
    }
}

/// Opens the datagrams of other nodes, each of them once.
pub(super) struct Opener {
    keys: Keys,
    /// The nodes that the intent lists, with the keys that verify their signatures.
    members: BTreeMap<NodeId, Option<FactsKey>>,
    /// The known senders, by the id of the gossip key that they used, and by whether their signatures were verified.
    senders: BTreeMap<(u8, bool), HashMap<NodeId, Sender>>,
}

/// The content of a datagram.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Opened<'a> {
    pub(super) sender: NodeId,
    /// Whether the sender's signature was verified. Otherwise any member may have sent it.
    pub(super) is_signed: bool,
    pub(super) payload: &'a [u8],
}

/// What is known about a sender's newest boot.
struct Sender {
    boot: u64,
    key: LessSafeKey,
    window: ReplayWindow,
}

impl Opener {
    pub(super) fn new(keys: Keys) -> Self {
        Self { keys, members: BTreeMap::new(), senders: BTreeMap::new() }
    }

    /// Opens datagrams with these gossip keys only from now on. The replay windows of keys that stay are kept.
    pub(super) fn set_keys(&mut self, keys: Keys) {
        self.senders.retain(|(id, _), _| keys.get(*id) == self.keys.get(*id));
        self.keys = keys;
    }

    /// Sets the nodes that the intent lists. Their datagrams are accepted, however many other nodes are sending.
    pub(super) fn set_members(&mut self, members: BTreeMap<NodeId, Option<FactsKey>>) {
        self.members = members;
    }

    /// A datagram that cannot be opened changes no state, so it cannot affect others.
    pub(super) fn open<'a>(&mut self, datagram: &'a mut [u8]) -> Result<Opened<'a>, OpenError> {
        if datagram.len() > MAX_DATAGRAM {
            return Err(OpenError::Oversized);
        }
        if datagram.len() < HEADER + TAG {
            return Err(OpenError::Truncated);
        }
        let (header, sealed) = datagram.split_first_chunk_mut::<HEADER>().ok_or(OpenError::Truncated)?;
        if header[0] != VERSION {
            return Err(OpenError::UnsupportedVersion);
        }
        let gossip_key_id = header[1];
        let gossip_key = self.keys.get(gossip_key_id).ok_or(OpenError::UnknownKey)?;
        let mut id = [0; 16];
        id.copy_from_slice(&header[2..18]);
        let id = NodeId::from_bytes(id);
        let (boot, counter) = (big_endian(&header[18..26]), big_endian(&header[26..]));

        let has_signature = counter & SIGNED != 0;
        let public_key = self.members.get(&id).and_then(Option::as_ref).filter(|_| has_signature);
        let senders = self.senders.entry((gossip_key_id, public_key.is_some())).or_default();
        let open = |key: &LessSafeKey, sealed: &'a mut [u8]| {
            let plain = key.open_in_place(nonce(counter), Aad::from(*header), sealed);
            let plain: &[u8] = plain.map_err(|_| OpenError::Forged)?;
            let length = plain.len().checked_sub(if has_signature { SIGNATURE } else { 0 });
            let (payload, signature) = plain.split_at(length.ok_or(OpenError::Truncated)?);
            if public_key.is_some_and(|key| !is_datagram_of(key, header, payload, signature)) {
                return Err(OpenError::Forged);
            }
            Ok(Opened { sender: id, is_signed: public_key.is_some(), payload })
        };
        if let Some(sender) = senders.get_mut(&id).filter(|sender| boot <= sender.boot) {
            if boot < sender.boot {
                return Err(OpenError::EarlierBoot);
            }
            if !sender.window.is_fresh(counter) {
                return Err(OpenError::Replayed);
            }
            let opened = open(&sender.key, sealed)?;
            sender.window.mark(counter);
            return Ok(opened);
        }
        let key = sender_key(gossip_key, id, boot);
        let opened = open(&key, sealed)?;
        let is_known = senders.contains_key(&id) || self.members.contains_key(&id);
        if !is_known && senders.len() >= self.members.len() + MAX_UNKNOWN_SENDERS {
            return Err(OpenError::TooManyUnknownSenders);
        }
        let mut window = ReplayWindow::default();
        window.mark(counter);
        senders.insert(id, Sender { boot, key, window });
        Ok(opened)
    }
}

/// The key with which a sender seals during one boot.
fn sender_key(gossip_key: &[u8; 32], sender: NodeId, boot: u64) -> LessSafeKey {
    let boot = boot.to_be_bytes();
    let info = [&b"overlay gossip"[..], sender.as_bytes(), &boot];
    let key = hkdf::Salt::new(hkdf::HKDF_SHA256, &[])
        .extract(gossip_key)
        .expand(&info, &AES_256_GCM)
        .map(UnboundKey::from)
        .expect("HKDF-SHA256 can derive 32 bytes");
    LessSafeKey::new(key)
}

fn nonce(counter: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |value, byte| value << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests;
