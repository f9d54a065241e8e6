//! The hash function of this module: SipHash-1-3 with 128 bits of output and fixed keys. Its results are the same on
//! every node, machine and release. The hashers of the standard library don't promise that.

use std::hash::Hasher as _;

use siphasher::sip128::{Hasher128 as _, SipHasher13};

/// What a hash is used for. Each use has its own key, so hashes of different uses are independent.
#[derive(Debug, Clone, Copy)]
pub(super) struct HashDomain([u8; 8]);

impl HashDomain {
    /// The order in which a backend claims the entries of Maglev tables. Change this key only if all nodes of a cluster
    /// change it together, because they must build the same tables.
    pub(super) const PERMUTATION: Self = Self(*b"maglev 1");
    /// The digest of a Maglev table's inputs. Change this key whenever the algorithm changes that fills the tables.
    /// Otherwise an agent would reuse the tables that the previous release wrote.
    pub(super) const TABLE: Self = Self(*b"table  1");
    /// The generation of a backend in a slot.
    pub(super) const BACKEND: Self = Self(*b"backend1");
    /// The id of the entry with the tables of one published port.
    pub(super) const PORT: Self = Self(*b"port   1");
}

/// Returns the hash of the concatenated `parts`.
pub(super) fn hash<'a>(purpose: HashDomain, parts: impl IntoIterator<Item = &'a [u8]>) -> (u64, u64) {
    let mut hasher =
        SipHasher13::new_with_keys(u64::from_be_bytes(*b"overlay "), u64::from_be_bytes(purpose.0));
    for part in parts {
        hasher.write(part);
    }
    let hash = hasher.finish128();
    (hash.h1, hash.h2)
}
