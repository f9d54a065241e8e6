//! Makes this node a member of a cluster: asks one of its managers, and stores the membership.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hyper::StatusCode;
use overlay_api::model::NodeId;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::intent::{Intent, IntentError};
use overlay_core::cluster::model::Node;

use super::error::CLOCKS_HINT;
use super::replica;
use crate::identity::{CertificateRequest, Identity, IdentityError, Token, joining_client_config};
use crate::peers::client::{ClientError, post};
use crate::peers::table::JOIN;
use crate::peers::wire::{JoinRefusal, JoinRequest, JoinResponse};
use crate::store::{Key, Store, StoreError};

/// What a node receives when it joins.
#[derive(Debug)]
pub struct NewMembership {
    /// The node's identity in the cluster.
    pub identity: Identity,
    /// The intent, which contains the node.
    pub intent: Arc<Intent>,
}

impl NewMembership {
    /// Stores identity and intent, or neither of them. [`super::Follower::start`] then finds the intent in the store.
    /// Blocks.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn save(&self, store: &Store) -> Result<(), StoreError> {
        store.write(|batch| {
            batch.put(Key::Identity, &self.identity)?;
            replica::put(batch, &self.intent)
        })
    }
}

/// Joins the cluster of `token` through its manager at `manager`. The node verifies the cluster by the CA's digest in
/// the token before it sends the token's secret. `node` describes this node. Its id is replaced by one that is derived
/// from a new key.
///
/// # Errors
/// Every kind of [`JoinError`].
pub async fn join(token: &Token, manager: SocketAddr, node: Node) -> Result<NewMembership, JoinError> {
    let request = CertificateRequest::of_new_node()?;
    let id = request.node();
    let node = Node { id, ..node };
    let tls = joining_client_config(token.ca)?;
    let query = JoinRequest { secret: token.secret.to_string(), csr: request.csr().to_owned(), node };
    let mut response = post(manager, &tls, JOIN, &query).await;
    if matches!(response, Err(ClientError::NoResponse(_))) {
        // The node may be a member already. The managers answer the same request again in the same way.
        response = post(manager, &tls, JOIN, &query).await;
    }
    let response: Result<JoinResponse, JoinRefusal> =
        response.map_err(|error| JoinError::from_client(manager, error))?;
    let response = response.map_err(|refusal| match refusal {
        JoinRefusal::WrongSecret => JoinError::WrongSecret { addr: manager },
        JoinRefusal::AlreadyMember => JoinError::AlreadyMember(id),
        JoinRefusal::BadRequest(cause) => JoinError::Failed { addr: manager, cause },
        JoinRefusal::Refused(error) => JoinError::Refused(error),
    })?;
    // The manager has proved that it belongs to the token's cluster, so its list of trusted CAs is trustworthy as well.
    let trusted = response.intent.cluster.as_ref().map(|cluster| cluster.trusted().collect());
    let identity = request.complete(response.chain, trusted.unwrap_or(response.ca))?;
    Ok(NewMembership { identity, intent: Arc::new(response.intent) })
}

/// Why a node could not join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// No manager answered at the address.
    #[error("the manager at {addr} cannot be reached: {cause}")]
    Unreachable {
        /// The address.
        addr: SocketAddr,
        /// Why it cannot be reached.
        cause: String,
    },
    /// A manager answers, but not at the address that it tells the nodes.
    #[error(
        "the manager at {dialled} tells the nodes to reach it at {advertised}, where it does not answer this host"
    )]
    Elsewhere {
        /// The address at which it answers.
        dialled: SocketAddr,
        /// Its advertised address.
        advertised: SocketAddr,
        /// The address of its interface.
        listen: IpAddr,
    },
    /// The node at the address is not a manager.
    #[error("the node at {addr} is not a manager")]
    NoManager {
        /// The address.
        addr: SocketAddr,
    },
    /// The node at the address does not belong to the cluster that the token names.
    #[error("the node at {addr} is not of the cluster that the token is for")]
    WrongCluster {
        /// The address.
        addr: SocketAddr,
    },
    /// The cluster does not accept the token's secret.
    #[error("the manager at {addr} does not accept the token")]
    WrongSecret {
        /// The manager's address.
        addr: SocketAddr,
    },
    /// This host has tried too many wrong tokens.
    #[error("the manager at {addr} has been shown too many wrong tokens from this address")]
    TooManyGuesses {
        /// The manager's address.
        addr: SocketAddr,
    },
    /// A member has this node's id.
    #[error("the cluster has a node {0} already")]
    AlreadyMember(NodeId),
    /// This node is in conflict with the intent.
    #[error(transparent)]
    Refused(#[from] IntentError),
    /// By this node's clock, the manager's certificate has expired, or is not valid yet.
    #[error("the manager at {addr}: {cause}")]
    OutOfDate {
        /// The manager's address.
        addr: SocketAddr,
        /// What is wrong with the certificate's dates.
        cause: String,
    },
    /// The manager failed, or its response is malformed.
    #[error("the manager at {addr}: {cause}")]
    Failed {
        /// The manager's address.
        addr: SocketAddr,
        /// What went wrong.
        cause: String,
    },
    /// This node's key or certificate could not be made.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl JoinError {
    pub(super) fn from_client(addr: SocketAddr, error: ClientError) -> Self {
        use rustls::{CertificateError, Error};
        match error {
            ClientError::Untrusted(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => Self::WrongCluster { addr },
            ClientError::Untrusted(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Self::NoManager { addr },
            ClientError::NotSent(cause) | ClientError::NoResponse(cause) => Self::Unreachable { addr, cause },
            ClientError::Status { status: StatusCode::NOT_FOUND, .. } => Self::NoManager { addr },
            ClientError::Status { status: StatusCode::TOO_MANY_REQUESTS, .. } => {
                Self::TooManyGuesses { addr }
            }
            error if error.is_out_of_date() => Self::OutOfDate { addr, cause: error.to_string() },
            error @ (ClientError::Untrusted(_) | ClientError::Excluded(_) | ClientError::Status { .. }) => {
                Self::Failed { addr, cause: error.to_string() }
            }
        }
    }

    /// What the user can do about it.
    pub fn hint(&self) -> Option<String> {
        Some(match self {
            Self::Unreachable { addr, .. } => format!(
                "check that overlayd runs there as a manager and that TCP port {} is open to this node; by default, nodes \
                 also need TCP and UDP 7946, and UDP 4789 or, with encryption, UDP 7945",
                addr.port()
            ),
            Self::Elsewhere { dialled, advertised, listen } if advertised.ip() == *listen && dialled.ip() != *listen => {
                let public = dialled.ip();
                format!(
                    "if a cloud or a router translates {public} to the manager, run `overlayctl cluster set-address \
                     --advertise-addr {public} --listen-addr {listen}` there, and join again"
                )
            }
            Self::Elsewhere { advertised, .. } => format!(
                "let this host reach {advertised}; a router in front of both needs NAT loopback, also called hairpin NAT"
            ),
            Self::NoManager { .. } => {
                "name a manager; on a node of the cluster, `overlayctl node ls` lists them".to_owned()
            }
            Self::WrongCluster { .. } => {
                "the token and the address must be of one cluster; compare both with the output of `overlayctl cluster \
                 init`"
                    .to_owned()
            }
            Self::WrongSecret { .. } => {
                "copy the whole token that `overlayctl cluster join-token worker` prints on a manager".to_owned()
            }
            Self::TooManyGuesses { .. } => "wait for a minute, and copy the whole token".to_owned(),
            Self::AlreadyMember(_) => "try again with a new id".to_owned(),
            Self::Refused(error) => return error.hint(),
            Self::OutOfDate { .. } => CLOCKS_HINT.to_owned(),
            Self::Failed { .. } => "see the log of the manager's agent".to_owned(),
            Self::Identity(_) => return None,
        })
    }
}

impl From<JoinError> for ApiError {
    fn from(error: JoinError) -> Self {
        let code = match &error {
            JoinError::Unreachable { .. }
            | JoinError::Elsewhere { .. }
            | JoinError::TooManyGuesses { .. } => ErrorCode::Unavailable,
            JoinError::NoManager { .. } | JoinError::WrongCluster { .. } | JoinError::WrongSecret { .. } => {
                ErrorCode::Invalid
            }
            JoinError::AlreadyMember(_) => ErrorCode::Conflict,
            JoinError::Refused(error) => error.code(),
            JoinError::OutOfDate { .. } | JoinError::Failed { .. } | JoinError::Identity(_) => {
                ErrorCode::Internal
            }
        };
        Self { code, error: error.to_string(), hint: error.hint() }
    }
}
