//! Renews this node's certificate: before it expires, after the node's role has changed, and after another CA has taken
//! over. It also tells the managers which CA has signed the certificate in use.
//!
//! A certificate is also replaced after its end, or if a wrong clock has dated it in the future. TLS refuses such a
//! certificate, so the node proves its key in the request. A manager that nobody helps signs its own.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use hyper::StatusCode;
use overlay_core::backoff::Backoff;
use overlay_core::cluster::intent::{Cluster, Command, Intent};
use overlay_core::cluster::model::Node;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::intent_log::IntentLog;
use super::own_address::{OwnAddress, api_addr};
use crate::identity::{Authority, CertificateRequest, Credentials, IdentityError, NodeCertificate};
use crate::peers::Exclusion;
use crate::peers::client::{ClientError, post};
use crate::peers::table::{RENEW, RENEW_LATE};
use crate::peers::wire::RenewRequest;
use crate::store::{Key, Store};

/// The pause after a failure.
const RETRY: Backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(60) };
/// The certificate is checked at least this often, because the host's clock may jump.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(5);

const OUT_OF_DATE: DueAction = DueAction::Renew("it has expired, or is not valid yet");
const EXPIRES_SOON: DueAction = DueAction::Renew("it expires soon");
/// The cause if the certificate that a manager has just signed is of no use.
const CLOCKS_DIFFER: &str =
    "the dates of the new certificate do not fit this node's clock; check both clocks";

/// Whether this node takes part in the managers' Raft group. It then needs a manager's certificate, whatever the intent
/// says.
pub trait RaftMembership: Send + Sync {
    /// Whether the Raft group still lists this node. A demoted manager stays in the group until the others have removed
    /// it.
    fn is_listed(&self) -> bool;

    /// The CA that signs certificates, while the Raft library runs on this node.
    fn authority(&self) -> Option<Authority>;

    /// Completes when this node's part in the group has changed.
    fn changed(&mut self) -> BoxFuture<'_, ()>;
}

/// Renews a node's certificate for as long as [`Renewal::run`] runs.
pub struct Renewal {
    /// The credentials whose certificate is renewed.
    pub credentials: Arc<Credentials>,
    /// The intent, which names the managers and the trusted CAs.
    pub log: Arc<dyn IntentLog>,
    /// This node's part in the managers' Raft group.
    pub raft: Box<dyn RaftMembership>,
    /// The store, which keeps the identity.
    pub store: Store,
    /// Why the certificate could not be renewed at the last attempt.
    pub last_error: watch::Sender<Option<String>>,
    /// Whether a manager has said at the last attempt that this node is no member. Without a valid certificate, only a renewal hears that.
    pub is_unlisted: watch::Sender<bool>,
}

impl Renewal {
    /// Renews the certificate whenever that is due, until the future is dropped.
    pub async fn run(mut self) {
        let mut intents = self.log.watch();
        // The jitter is drawn once, so that the nodes of a new cluster do not all renew at the same time.
        let jitter = rand::random_range(0.0..1.0);
        let mut failures = 0;
        loop {
            let intent = Arc::clone(&intents.borrow_and_update());
            match self.check(&intent, jitter).await {
                Ok(next) => {
                    failures = 0;
                    self.set_last_error(None);
                    tokio::select! {
                        () = sleep(next.min(MAX_CHECK_INTERVAL)) => {}
                        _ = intents.changed() => {}
                        () = self.raft.changed() => {}
                    }
                }
                Err(cause) => {
                    self.set_last_error(Some(cause));
                    self.back_off(&intent, jitter, RETRY.pause(failures)).await;
                    failures += 1;
                }
            }
        }
    }

    /// Waits for `pause`. It ends sooner if the clock is corrected, or if this node is locked out meanwhile.
    async fn back_off(&self, intent: &Intent, jitter: f64, pause: Duration) {
        let (failed, end) = (self.due(intent, jitter), Instant::now() + pause);
        while Instant::now() < end {
            sleep_until(end.min(Instant::now() + MAX_CHECK_INTERVAL)).await;
            if failed == OUT_OF_DATE || self.due(intent, jitter) != failed {
                return;
            }
        }
    }

    fn due(&self, intent: &Intent, jitter: f64) -> DueAction {
        let certificate = &self.credentials.current().certificate;
        let Some((cluster, node)) = intent.cluster.as_ref().zip(intent.nodes.get(&certificate.node)) else {
            return DueAction::Wait(MAX_CHECK_INTERVAL);
        };
        let node = Node { manager: node.manager || self.raft.is_listed(), ..node.clone() };
        due_action(certificate, cluster, &node, SystemTime::now(), jitter)
    }

    /// Does what is due now. Returns the time until the next check.
    async fn check(&self, intent: &Intent, jitter: f64) -> Result<Duration, String> {
        let Some(cluster) = &intent.cluster else { return Ok(MAX_CHECK_INTERVAL) };
        match self.due(intent, jitter) {
            due @ DueAction::Renew(reason) => {
                self.renew(intent, cluster).await?;
                tracing::info!(reason, "renewed the certificate");
                if due == EXPIRES_SOON && self.due(intent, jitter) == due {
                    return Err(CLOCKS_DIFFER.to_owned());
                }
                // The reason may persist while the manager that signed has another version of the intent than this
                // node.
                Ok(RETRY.min)
            }
            DueAction::ReportIssuer(issuer) => {
                let node = self.credentials.current().identity.node;
                let command = Command::SetCertificateIssuer { node, issuer };
                self.log.propose(command).await.map_err(|error| error.to_string())?;
                Ok(MAX_CHECK_INTERVAL)
            }
            DueAction::Wait(time) => Ok(time),
        }
    }

    /// Has a manager sign a new key. The certificate is on disk before it is used.
    async fn renew(&self, intent: &Intent, cluster: &Cluster) -> Result<(), String> {
        if let Some(suspension) = self.credentials.suspension() {
            return Err(suspension.cause);
        }
        let request = CertificateRequest::new(self.credentials.current().identity.node)
            .map_err(|error| error.to_string())?;
        let chain = self.obtain(intent, cluster, request.csr()).await;
        let chain = chain.map_err(|cause| format!("the certificate cannot be renewed: {cause}"))?;
        let trusted = cluster.trusted().collect();
        let identity = request.complete(chain, trusted).map_err(|error| error.to_string())?;
        let store = self.store.clone();
        let stored = identity.clone();
        let written = tokio::task::spawn_blocking(move || store.put(Key::Identity, &stored)).await;
        written.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        self.credentials.renew(identity).map_err(|error| error.to_string())
    }

    /// Returns a certificate that is valid by this node's clock, and its CA's.
    async fn obtain(&self, intent: &Intent, cluster: &Cluster, csr: &str) -> Result<String, String> {
        let current = self.credentials.current();
        let me = current.identity.node;
        let own = OwnAddress::load(&self.store, me).map_err(|error| error.to_string())?;
        // A manager asks itself last, so that its own clock alone dates no certificate while others answer.
        let (this, others): (Vec<_>, Vec<_>) = intent.managers().partition(|manager| manager.id == me);
        let mut managers: Vec<_> = others.into_iter().chain(this).map(|node| api_addr(node, &own)).collect();
        managers.extend(self.log.last_recall().filter(|addr| !managers.contains(addr)));
        let (mut last_error, mut is_excluded) = ("no manager is known".to_owned(), false);
        for addr in managers {
            let cause = match self.ask(addr, csr).await {
                Ok(chain) if is_valid_now(&chain) => {
                    self.is_unlisted.send_replace(false);
                    return Ok(chain);
                }
                Ok(_) => CLOCKS_DIFFER.to_owned(),
                Err(ClientError::Excluded(Exclusion::Removed | Exclusion::Unknown)) => {
                    (last_error, is_excluded) =
                        (format!("the manager at {addr} does not list this node"), true);
                    continue;
                }
                Err(error) => error.to_string(),
            };
            if !is_excluded {
                last_error = format!("the manager at {addr}: {cause}");
            }
        }
        self.is_unlisted.send_replace(is_excluded);
        // Without valid certificates, the managers can neither form a majority nor ask themselves.
        let is_locked_out = !is_excluded && !current.certificate.is_valid_at(SystemTime::now());
        let authority = self.raft.authority().filter(|_| is_locked_out).ok_or(last_error)?;
        let signed =
            authority.sign(csr, me, true, cluster.cert_lifetime).map_err(|error| error.to_string())?;
        tracing::info!("this manager has signed its own certificate, because no other one could");
        Ok(signed.chain)
    }

    async fn ask(&self, manager: SocketAddr, csr: &str) -> Result<String, ClientError> {
        let current = self.credentials.current();
        let request = RenewRequest { csr: csr.to_owned() };
        let as_member = async { post(manager, &self.credentials.client_config(), RENEW, &request).await };
        if current.certificate.is_valid_at(SystemTime::now()) {
            return as_member.await;
        }
        let not_sent = |error: IdentityError| ClientError::NotSent(error.to_string());
        let proven = current.identity.prove(csr).map_err(not_sent)?;
        let anonymous = self.credentials.anonymous_client_config().map_err(not_sent)?;
        match post(manager, &anonymous, RENEW_LATE, &proven).await {
            // The certificate may be valid by the manager's clock.
            Err(refusal @ ClientError::Status { status: StatusCode::FORBIDDEN, .. }) => {
                as_member.await.or(Err(refusal))
            }
            answer => answer,
        }
    }

    /// Publishes the error, and logs it if it is a new one.
    fn set_last_error(&self, error: Option<String>) {
        self.last_error.send_if_modified(|current| {
            if *current == error {
                return false;
            }
            if let Some(cause) = &error {
                tracing::warn!(%cause, "cannot renew this node's certificate");
            }
            *current = error;
            true
        });
    }
}

/// What has to be done about a certificate now.
#[derive(Debug, PartialEq, Eq)]
enum DueAction {
    /// Renew it, for this reason.
    Renew(&'static str),
    /// Tell the managers that the CA with this certificate has signed it.
    ReportIssuer(String),
    /// Nothing, for this time.
    Wait(Duration),
}

/// What has to be done about the certificate of `node`. It is renewed when a third of its lifetime is left, or up to a
/// twelfth of its lifetime earlier: `jitter`, from 0 to 1, is the share of that twelfth.
fn due_action(
    certificate: &NodeCertificate,
    cluster: &Cluster,
    node: &Node,
    now: SystemTime,
    jitter: f64,
) -> DueAction {
    if !certificate.is_valid_at(now) {
        return OUT_OF_DATE;
    }
    if certificate.manager != node.manager {
        return DueAction::Renew("the node's role has changed");
    }
    let issuer = certificate.find_issuer(cluster.trusted());
    match issuer.and_then(|issuer| cluster.generation_of(issuer)) {
        Some(generation) if generation == cluster.ca_generation => {}
        // The manager that signed has a newer intent than this node, in which the next CA has taken over.
        Some(generation) if generation > cluster.ca_generation => return DueAction::Wait(MAX_CHECK_INTERVAL),
        _ => return DueAction::Renew("another CA signs now"),
    }
    if node.ca_generation != cluster.ca_generation {
        return DueAction::ReportIssuer(cluster.ca_cert.clone());
    }
    let lifetime = Duration::from_secs(cluster.cert_lifetime.0.into());
    let margin = lifetime / 3 + (lifetime / 12).mul_f64(jitter);
    let left = certificate.expires_at.duration_since(now).unwrap_or_default();
    match left.checked_sub(margin).filter(|wait| !wait.is_zero()) {
        Some(wait) => DueAction::Wait(wait),
        None => EXPIRES_SOON,
    }
}

fn is_valid_now(chain: &str) -> bool {
    let certificate = CertificateDer::from_pem_slice(chain.as_bytes()).ok();
    certificate
        .as_ref()
        .and_then(NodeCertificate::parse)
        .is_some_and(|new| new.is_valid_at(SystemTime::now()))
}

#[cfg(test)]
mod tests;
