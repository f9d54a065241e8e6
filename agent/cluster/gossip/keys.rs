//! The cluster's gossip keys. A node encrypts with one key, but decrypts with all of them. So the managers can hand out
//! a new key before any node encrypts with it, and keep the old one until no node does so any more. They decide when
//! keys change.

use std::collections::BTreeMap;
use std::fmt;

use overlay_api::hex;
use overlay_core::cluster::intent::GossipKeys;

/// One or more gossip keys by their ids. Each datagram contains the id of the key that encrypted it.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys {
    current: u8,
    keys: BTreeMap<u8, [u8; 32]>,
}

impl Keys {
    /// All keys by id, and the id of the key to encrypt with. `None` if this key is missing.
    pub fn new(current: u8, keys: BTreeMap<u8, [u8; 32]>) -> Option<Self> {
        keys.contains_key(&current).then_some(Self { current, keys })
    }

    /// A single key, which encrypts and decrypts.
    pub fn single(id: u8, key: [u8; 32]) -> Self {
        Self { current: id, keys: BTreeMap::from([(id, key)]) }
    }

    /// The keys in an intent. `None` if one of them is malformed, or if the key to encrypt with is missing.
    pub fn from_intent(intent: &GossipKeys) -> Option<Self> {
        let keys = intent.keys.iter().map(|(id, key)| Some((*id, hex::decode(key)?)));
        Self::new(intent.current, keys.collect::<Option<_>>()?)
    }

    /// The id of the key to encrypt with.
    pub(super) const fn current_id(&self) -> u8 {
        self.current
    }

    /// The key to encrypt with.
    pub(super) fn current_key(&self) -> &[u8; 32] {
        &self.keys[&self.current]
    }

    /// The key with this id.
    pub(super) fn get(&self, id: u8) -> Option<&[u8; 32]> {
        self.keys.get(&id)
    }
}

/// Prints only the ids, so that no key gets into a log.
impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys")
            .field("current", &self.current)
            .field("ids", &self.keys.keys())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_to_encrypt_with_must_exist() {
        assert_eq!(Keys::new(2, BTreeMap::from([(1, [1; 32])])), None);
        let keys = Keys::new(2, BTreeMap::from([(1, [1; 32]), (2, [2; 32])])).unwrap();
        assert_eq!((keys.current_key(), keys.get(1), keys.get(3)), (&[2; 32], Some(&[1; 32]), None));
    }

    #[test]
    fn an_intent_with_a_malformed_or_missing_key_is_rejected() {
        let (good, bad) = ("01".repeat(32), "01".repeat(31));
        let intent = |current, keys: &[(u8, &String)]| GossipKeys {
            current,
            keys: keys.iter().map(|(id, key)| (*id, (*key).clone())).collect(),
            ..GossipKeys::default()
        };
        let keys = Keys::new(4, BTreeMap::from([(3, [1; 32]), (4, [1; 32])]));
        assert_eq!(Keys::from_intent(&intent(4, &[(3, &good), (4, &good)])), keys);
        assert_eq!(Keys::from_intent(&intent(4, &[(3, &bad), (4, &good)])), None);
        assert_eq!(Keys::from_intent(&intent(4, &[(3, &good)])), None);
    }

    #[test]
    fn debug_output_contains_no_key() {
        assert_eq!(format!("{:?}", Keys::single(5, [77; 32])), "Keys { current: 5, ids: [5], .. }");
    }
}
