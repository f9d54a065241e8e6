//! Who sends a request, and whether its row in the table admits that sender.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, anyhow};
use hyper::StatusCode;
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Node;
use tokio::sync::watch;

use super::error::{AnswerError, HttpError};
use super::wire::UNKNOWN_NODE;
use crate::identity::NodeCertificate;
use crate::limits::rates::{RateLimits, RejectReason};

/// Who may send a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Also a client without a certificate, unless its address has shown too many wrong join tokens.
    Anybody,
    /// A client with a manager's certificate, which only the cluster's CA signs. The intent may not know it, as after a recovery.
    ManagerCertificate,
    /// A node that the intent lists.
    Member,
    /// A member that the intent has as a manager. A worker is told that it may not do what the text says.
    ManagerTo(&'static str),
    /// A member that is a manager both by the intent and by its certificate.
    Manager,
    /// As `Manager`, or a demoted manager until the Raft group has removed it. It may be the group's leader, which must take
    /// part in its own removal.
    RaftMember,
}

/// The other end of a connection.
#[derive(Clone)]
pub(super) struct Client {
    /// Its certificate, if it presented one. TLS has verified it.
    pub(super) certificate: Option<Arc<NodeCertificate>>,
    pub(super) addr: IpAddr,
}

/// The sender of a request that the node has admitted.
pub struct Asker {
    client: Client,
    /// The intent by which it was admitted.
    intent: Arc<Intent>,
    /// The node that answers.
    me: NodeId,
}

impl Asker {
    /// Its entry in the intent.
    ///
    /// # Errors
    /// It is no member.
    pub fn node(&self) -> anyhow::Result<&Node> {
        self.id().and_then(|id| self.intent.nodes.get(&id)).context("it does not know this node")
    }

    /// Whether the intent has it as a manager, or it is the node that answers.
    pub fn is_trusted(&self) -> bool {
        self.id().is_some_and(|id| id == self.me || self.intent.is_manager(id))
    }

    /// The node that its certificate names.
    pub(crate) fn id(&self) -> Option<NodeId> {
        self.certificate().map(|certificate| certificate.node)
    }

    pub(crate) fn certificate(&self) -> Option<&NodeCertificate> {
        self.client.certificate.as_deref()
    }

    pub(crate) const fn addr(&self) -> IpAddr {
        self.client.addr
    }

    /// Logs that the request is rejected, and returns the response.
    pub(crate) fn reject(&self, limits: &RateLimits, reason: RejectReason, cause: String) -> HttpError {
        limits.log_rejection(reason, self.addr(), &cause);
        (if reason == RejectReason::NotMember { UNKNOWN_NODE } else { StatusCode::FORBIDDEN }, cause)
    }

    /// Refuses what `privilege` says to a sender without a manager's certificate.
    pub(super) fn check_privilege(&self, privilege: Option<&str>) -> Result<(), HttpError> {
        match privilege {
            Some(privilege) if !self.has_managers_certificate() => {
                Err((StatusCode::FORBIDDEN, format!("only managers may {privilege}")))
            }
            _ => Ok(()),
        }
    }

    fn has_managers_certificate(&self) -> bool {
        self.certificate().is_some_and(|certificate| certificate.manager)
    }
}

/// What a node decides by who may ask it.
pub(crate) struct Gate {
    pub(crate) me: NodeId,
    pub(crate) intent: watch::Receiver<Arc<Intent>>,
    pub(crate) limits: Arc<RateLimits>,
    pub(crate) is_in_raft_group: Box<dyn Fn(NodeId) -> bool + Send + Sync>,
}

impl Gate {
    /// Admits a client, or returns its rejection. It needs no byte of the request's body.
    pub(super) fn admit(&self, client: Client, access: Access) -> Result<Asker, AnswerError> {
        let asker = self.asker(client);
        if !matches!(access, Access::Anybody | Access::ManagerCertificate) {
            self.check_membership(&asker)?;
        }
        let is_manager = || asker.certificate().is_some_and(|it| is_manager(&asker.intent, it));
        let is_in_raft_group =
            || asker.has_managers_certificate() && asker.id().is_some_and(&self.is_in_raft_group);
        let is_admitted = match access {
            Access::Anybody if self.limits.guesses_exhausted(asker.addr(), Instant::now()) => {
                return Err(too_many_guesses(&self.limits, asker.addr()).into());
            }
            Access::ManagerTo(privilege) if !asker.is_trusted() => {
                return Err(anyhow!("{} is a worker, and may not {privilege}", asker.node()?.hostname).into());
            }
            Access::Anybody | Access::Member | Access::ManagerTo(_) => true,
            Access::ManagerCertificate => asker.has_managers_certificate(),
            Access::Manager => is_manager(),
            Access::RaftMember => is_manager() || is_in_raft_group(),
        };
        if !is_admitted {
            let cause = "only managers may do this".to_owned();
            return Err(asker.reject(&self.limits, RejectReason::NotManager, cause).into());
        }
        Ok(asker)
    }

    /// Admits a client without any check, which is right only for this node itself.
    pub(super) fn asker(&self, client: Client) -> Asker {
        Asker { client, intent: Arc::clone(&self.intent.borrow()), me: self.me }
    }

    fn check_membership(&self, asker: &Asker) -> Result<(), HttpError> {
        let Some(node) = asker.id() else {
            let cause = "only members may do this, and no certificate was shown".to_owned();
            return Err(asker.reject(&self.limits, RejectReason::NoCertificate, cause));
        };
        if !asker.intent.nodes.contains_key(&node) {
            let cause = format!("node {node} is not a member of this cluster");
            return Err(asker.reject(&self.limits, RejectReason::NotMember, cause));
        }
        Ok(())
    }
}

/// Whether the node of this certificate is a manager. Both the certificate and the intent must say so.
pub(crate) fn is_manager(intent: &Intent, certificate: &NodeCertificate) -> bool {
    certificate.manager && intent.is_manager(certificate.node)
}

/// Logs that an address has no guess of a join token left, and returns the response.
pub(crate) fn too_many_guesses(limits: &RateLimits, from: IpAddr) -> HttpError {
    limits.log_rejection(RejectReason::TooManyGuesses, from, "too many wrong tokens");
    (StatusCode::TOO_MANY_REQUESTS, "too many wrong tokens were shown".to_owned())
}
