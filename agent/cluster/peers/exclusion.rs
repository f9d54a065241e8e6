//! The reasons for which managers reject a node altogether, with a text and a hint for the person at the node.
//!
//! The node keeps its replica and its containers' networks, because a single manager may be wrong.
//! [`overlay_core::membership::Rejection`] decides whether it goes on serving clients.

use std::net::SocketAddr;

/// Why a manager rejects all requests of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Exclusion {
    /// The node was removed from the cluster. Its id never becomes a member again.
    #[error("this node was removed from the cluster")]
    Removed,
    /// The manager's intent does not contain the node.
    #[error(
        "the managers do not know this node: it may have joined after the backup that they were restored from, or be \
         an ephemeral worker whose log says why it has not joined again"
    )]
    Unknown,
    /// The node's certificate has expired, or is not valid yet. TLS has one alert for both.
    #[error("by a manager's clock, this node's certificate has expired or is not valid yet")]
    CertificateExpired,
    /// The node and the manager trust different CAs of their cluster, as after a rotation that went on without the node.
    #[error("this node and the managers trust different CAs: one of them has missed a rotation")]
    OtherCa,
    /// The manager belongs to another cluster.
    #[error("the manager at {manager} belongs to another cluster than this node")]
    OtherCluster {
        /// The manager's address. This node's own cluster has or had a manager there.
        manager: SocketAddr,
    },
}

impl Exclusion {
    /// What the user can do about it.
    pub const fn hint(self) -> &'static str {
        match self {
            Self::Removed => {
                "run `overlayctl cluster leave --force` on this node; it may then join again, as a new node without its labels"
            }
            Self::Unknown => {
                "an ephemeral worker returns with its labels once its join_token_file has the present token; otherwise run \
                 `overlayctl cluster leave --force` on this node; it may then join again, as a new node without its labels"
            }
            Self::CertificateExpired => {
                "check the clocks of this node and of the managers; a member gets a new certificate by itself once most \
                 managers run; only if `overlayctl node ls` on a manager lacks this node, \
                 run `overlayctl cluster leave --force` on this node, and let it join again"
            }
            Self::OtherCa => {
                "if a worker has recovered the cluster, run `overlayctl cluster recover` there again, which tells this node; \
                 if the managers were restored from a backup older than the last rotation of the CA, restore a newer one; \
                 otherwise run `overlayctl cluster leave --force` on this node, and let it join again"
            }
            Self::OtherCluster { .. } => {
                "start a manager of this node's own cluster; if all have lost their state, `overlayctl cluster restore` on \
                 this node brings the cluster back from a backup; if there is none, run \
                 `overlayctl cluster recover` on one worker; `overlayctl cluster leave --force` would cut this node's containers off"
            }
        }
    }
}
