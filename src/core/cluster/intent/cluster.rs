//! The cluster's id, its CA certificates and its gossip keys.

use std::collections::BTreeMap;
use std::fmt;

use overlay_api::model::{ClusterOptions, Level, PortRange, Seconds};
use serde::{Deserialize, Serialize};

use super::Encryption;

/// The cluster's identity and the keys and certificates that its nodes trust.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// 128 random bits, hexadecimal.
    pub id: String,
    /// The epoch. It rises when the cluster is recovered from one manager or from a backup. Intent of a higher epoch is
    /// newer, whatever its version.
    pub epoch: u64,
    /// The certificate of the current CA, which signs the nodes' certificates, PEM.
    pub ca_cert: String,
    /// During a rotation of the CA: the certificate of the next CA, PEM. Nodes trust it already.
    pub next_ca_cert: Option<String>,
    /// During a rotation of the CA: the certificate of the previous CA, PEM. Nodes still trust it. After a worker has taken
    /// over, it has the certificates of all CAs that were trusted then.
    pub old_ca_cert: Option<String>,
    /// The number of the current CA; the first CA has the number 1. [`crate::cluster::model::Node::ca_generation`] refers to it.
    pub ca_generation: u64,
    /// The keys that gossip is encrypted with.
    pub gossip: GossipKeys,
    /// How long the certificate of a node is valid.
    pub cert_lifetime: Seconds,
    /// The ports that workers may publish, in ranges that do not touch each other. `None` allows all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_ports: Option<Vec<PortRange>>,
    /// The other options that do not have their defaults. [`Cluster::options`] has all.
    #[serde(default, skip_serializing_if = "ClusterOptions::is_empty")]
    pub later_options: ClusterOptions,
    /// The level whose rules [`super::apply`] follows.
    #[serde(default, skip_serializing_if = "Level::is_base")]
    pub level: Level,
    /// Whether packets between the nodes are encrypted.
    #[serde(default, skip_serializing_if = "Encryption::is_off")]
    pub encryption: Encryption,
}

impl Cluster {
    /// The default lifetime of a node's certificate: 90 days.
    pub const CERT_LIFETIME: Seconds = Seconds(90 * 24 * 60 * 60);
    /// The shortest lifetime that a node's certificate can have.
    pub const MIN_CERT_LIFETIME: Seconds = Seconds(60);

    /// The certificates of all trusted CAs, PEM. The current CA comes first.
    pub fn trusted(&self) -> impl Iterator<Item = &str> {
        let others = [&self.next_ca_cert, &self.old_ca_cert];
        std::iter::once(self.ca_cert.as_str()).chain(others.into_iter().flatten().map(String::as_str))
    }

    /// The number of a trusted CA, given its certificate (PEM). See [`Cluster::ca_generation`].
    pub fn generation_of(&self, cert: &str) -> Option<u64> {
        match cert {
            _ if cert == self.ca_cert => Some(self.ca_generation),
            _ if Some(cert) == self.next_ca_cert.as_deref() => Some(self.ca_generation + 1),
            _ if Some(cert) == self.old_ca_cert.as_deref() => self.ca_generation.checked_sub(1),
            _ => None,
        }
    }
}

/// The gossip keys. Nodes derive from them the keys that encrypt gossip, so whoever has a gossip key can decrypt every
/// node's messages under it. `Debug` does not print the keys.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipKeys {
    /// The id of the key that nodes encrypt with. They can decrypt with every key in `keys`.
    pub current: u8,
    /// All keys by id, each 32 bytes, hexadecimal.
    pub keys: BTreeMap<u8, String>,
    /// When the newest key was added, in seconds since the Unix epoch, by the proposer's clock.
    pub rotated_at: u64,
    /// Whether the leader must rotate the key at once, because a node that knows it was removed or a user asked for it.
    pub wanted: bool,
}

impl fmt::Debug for GossipKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GossipKeys")
            .field("current", &self.current)
            .field("ids", &self.keys.keys())
            .field("rotated_at", &self.rotated_at)
            .field("wanted", &self.wanted)
            .finish()
    }
}
