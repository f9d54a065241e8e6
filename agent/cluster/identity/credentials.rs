//! The credentials that this node uses now: the certificate that it shows to others, and the CAs and nodes that it
//! trusts. They change while the agent runs, because certificates are renewed, CAs are rotated and nodes are removed.
//! So code that opens or accepts a connection asks [`Credentials`] for the TLS settings each time, and never stores
//! them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use rustls::{ClientConfig, ServerConfig};
use tokio::sync::watch;

use super::revocation::{RevokedNodes, Suspension};
use super::{ClientCertificate, Identity, IdentityError, NodeCertificate};

/// A member's current certificate and trust. All code that talks to other nodes shares one instance.
#[derive(Debug)]
pub struct Credentials {
    current: watch::Sender<Arc<CredentialsSnapshot>>,
    revoked: RevokedNodes,
}

/// The state of [`Credentials`] at one moment.
#[derive(Debug)]
pub struct CredentialsSnapshot {
    /// The node's identity.
    pub identity: Identity,
    /// The content of the node's certificate.
    pub certificate: NodeCertificate,
    /// Server settings that require a client certificate.
    members_only: Arc<ServerConfig>,
    /// Server settings that also accept clients without a certificate.
    open: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// The identity from before a takeover, while its CA is trusted.
    former: Option<Arc<Self>>,
}

impl CredentialsSnapshot {
    fn new(
        identity: Identity,
        former: Option<&Identity>,
        revoked: &RevokedNodes,
    ) -> Result<Self, IdentityError> {
        let former = former.map(|former| Identity { ca: identity.ca.clone(), ..former.clone() });
        let former =
            former.filter(Identity::trusts_own_issuer).map(|former| Self::new(former, None, revoked));
        Ok(Self {
            former: former.transpose()?.map(Arc::new),
            certificate: identity.certificate()?,
            members_only: identity.server(ClientCertificate::Required, revoked)?,
            open: identity.server(ClientCertificate::Optional, revoked)?,
            client: identity.client(revoked, BTreeSet::new())?,
            identity,
        })
    }
}

impl Credentials {
    /// Starts with this identity.
    ///
    /// # Errors
    /// The certificate, the private key and the CAs do not match.
    pub fn new(identity: Identity) -> Result<Arc<Self>, IdentityError> {
        Self::with_former(identity, None)
    }

    /// As [`Credentials::new`], with the identity that this node had before a worker took over.
    ///
    /// # Errors
    /// The same as [`Credentials::new`].
    pub fn with_former(identity: Identity, former: Option<&Identity>) -> Result<Arc<Self>, IdentityError> {
        let revoked = RevokedNodes::default();
        let current = watch::Sender::new(Arc::new(CredentialsSnapshot::new(identity, former, &revoked)?));
        Ok(Arc::new(Self { current, revoked }))
    }

    /// The current state.
    pub fn current(&self) -> Arc<CredentialsSnapshot> {
        Arc::clone(&self.current.borrow())
    }

    /// The current state, and a notification of each change.
    pub fn watch(&self) -> watch::Receiver<Arc<CredentialsSnapshot>> {
        self.current.subscribe()
    }

    /// TLS settings for a connection that is accepted now.
    pub fn server_config(&self, clients: ClientCertificate) -> Arc<ServerConfig> {
        match clients {
            ClientCertificate::Required => Arc::clone(&self.for_gossip().members_only),
            ClientCertificate::Optional => Arc::clone(&self.current().open),
        }
    }

    /// TLS settings for an exchange of gossip that is opened now.
    pub fn gossip_client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.for_gossip().client)
    }

    /// Gossip shows the former certificate while that is of use, so that facts also reach the nodes that do not trust the new CA yet.
    fn for_gossip(&self) -> Arc<CredentialsSnapshot> {
        let current = self.current();
        current
            .former
            .clone()
            .filter(|former| former.certificate.is_valid_at(SystemTime::now()))
            .unwrap_or(current)
    }

    /// TLS settings for a connection that is opened now.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current().client)
    }

    /// As [`Credentials::client_config`], for a call to a member whose certificate may have expired.
    ///
    /// # Errors
    /// The same as [`Credentials::new`].
    pub fn client_config_excusing(&self, member: NodeId) -> Result<Arc<ClientConfig>, IdentityError> {
        self.current().identity.client(&self.revoked, [member].into())
    }

    /// As [`Credentials::client_config`], but the client shows no certificate.
    ///
    /// # Errors
    /// The same as [`Credentials::new`].
    pub fn anonymous_client_config(&self) -> Result<Arc<ClientConfig>, IdentityError> {
        Ok(Arc::new(
            self.current().identity.client_builder(&self.revoked, BTreeSet::new())?.with_no_client_auth(),
        ))
    }

    /// Replaces the certificate and the private key. The trusted CAs stay as they are; [`Credentials::update_trust`]
    /// changes those.
    ///
    /// # Errors
    /// The same as [`Credentials::new`]. Then nothing changes.
    pub fn renew(&self, identity: Identity) -> Result<(), IdentityError> {
        self.change(|current| Some(Identity { ca: current.ca.clone(), ..identity }))
    }

    /// Trusts the CAs that the intent lists, and rejects the nodes that it lists as removed.
    ///
    /// # Errors
    /// A CA's certificate is not valid. Then the trusted CAs stay as they are.
    pub fn update_trust(&self, intent: &Intent) -> Result<(), IdentityError> {
        self.revoked.set(&intent.removed);
        let Some(cluster) = &intent.cluster else { return Ok(()) };
        let trusted: String = cluster.trusted().collect();
        self.change(|current| (current.ca != trusted).then(|| Identity { ca: trusted, ..current.clone() }))
    }

    /// Makes every handshake fail, for this cause and with this hint. `None` ends that.
    pub fn suspend(&self, problem: Option<(String, String)>) {
        self.revoked.suspend(problem.map(|(cause, hint)| Suspension { cause, hint }));
    }

    /// Why every handshake fails, if it does.
    pub fn suspension(&self) -> Option<Suspension> {
        self.revoked.suspension()
    }

    /// Replaces the identity by what `change` makes of it. The watch channel is locked meanwhile, so that simultaneous
    /// changes do not overwrite each other.
    fn change(&self, change: impl FnOnce(&Identity) -> Option<Identity>) -> Result<(), IdentityError> {
        let mut outcome = Ok(());
        self.current.send_if_modified(|current| {
            let Some(identity) = change(&current.identity) else { return false };
            let former = current.former.as_ref().map(|former| &former.identity);
            let next = CredentialsSnapshot::new(identity, former, &self.revoked);
            outcome = next.map(|new| *current = Arc::new(new));
            outcome.is_ok()
        });
        outcome
    }
}
