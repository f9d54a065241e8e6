//! Renews this node's certificate: before it expires, after the node's role has changed, and after another CA has taken
//! over. It also tells the managers which CA has signed the certificate in use.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use overlay_api::model::Node;
use overlay_core::cluster::intent::{Cluster, Command, Intent};
use tokio::sync::watch;
use tokio::time::sleep;

use super::intent_log::IntentLog;
use super::own_address::{OwnAddress, api_addr};
use crate::identity::{CertificateRequest, Credentials, NodeCertificate};
use crate::peers::client::post;
use crate::peers::table::RENEW;
use crate::peers::wire::RenewRequest;
use crate::store::{Key, Store};

/// The pause after a failure. It doubles from the shortest to the longest.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The certificate is checked at least this often, because the host's clock may jump.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Whether this node takes part in the managers' Raft group. It then needs a manager's certificate, whatever the intent
/// says.
pub trait RaftMembership: Send + Sync {
    /// Whether the Raft group still lists this node. A demoted manager stays in the group until the others have removed
    /// it.
    fn is_listed(&self) -> bool;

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
                    sleep(retry_interval(failures)).await;
                    failures += 1;
                }
            }
        }
    }

    /// Does what is due now. Returns the time until the next check.
    async fn check(&self, intent: &Intent, jitter: f64) -> Result<Duration, String> {
        let me = self.credentials.current().identity.node;
        let Some(cluster) = &intent.cluster else {
            return Ok(MAX_CHECK_INTERVAL);
        };
        let Some(node) = intent.nodes.get(&me) else {
            return Ok(MAX_CHECK_INTERVAL);
        };
        let node = Node { manager: node.manager || self.raft.is_listed(), ..node.clone() };
        let now = SystemTime::now();
        match due_action(&self.credentials.current().certificate, cluster, &node, now, jitter) {
            DueAction::Renew(reason) => {
                self.renew(intent, cluster).await?;
                tracing::info!(reason, "renewed the certificate");
                // The reason may persist while the manager that signed has another version of the intent than this
                // node.
                Ok(MIN_RETRY_INTERVAL)
            }
            DueAction::ReportIssuer(issuer) => {
                let command = Command::SetCertificateIssuer { node: me, issuer };
                self.log.propose(command).await.map_err(|error| error.to_string())?;
                Ok(MAX_CHECK_INTERVAL)
            }
            DueAction::Wait(time) => Ok(time),
        }
    }

    /// Has a manager sign a new key. The certificate is on disk before it is used.
    async fn renew(&self, intent: &Intent, cluster: &Cluster) -> Result<(), String> {
        let request = CertificateRequest::new(self.credentials.current().identity.node)
            .map_err(|error| error.to_string())?;
        let query = RenewRequest { csr: request.csr().to_owned() };
        let own = OwnAddress::load(&self.store, self.credentials.current().identity.node);
        let own = own.map_err(|error| error.to_string())?;
        let mut last_error = "no manager is known".to_owned();
        let mut chain: Option<String> = None;
        for manager in intent.managers() {
            let addr = api_addr(manager, &own);
            match post(addr, &self.credentials.client_config(), RENEW, &query).await {
                Ok(signed) => {
                    chain = Some(signed);
                    break;
                }
                Err(error) => last_error = format!("{} ({addr}): {error}", manager.hostname),
            }
        }
        let chain = chain.ok_or_else(|| format!("the certificate cannot be renewed: {last_error}"))?;
        let trusted = cluster.trusted().collect();
        let identity = request.complete(chain, trusted).map_err(|error| error.to_string())?;
        let store = self.store.clone();
        let stored = identity.clone();
        let written = tokio::task::spawn_blocking(move || store.put(Key::Identity, &stored)).await;
        written.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        self.credentials.renew(identity).map_err(|error| error.to_string())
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
        None => DueAction::Renew("it expires soon"),
    }
}

fn retry_interval(failures: u32) -> Duration {
    MIN_RETRY_INTERVAL.saturating_mul(2_u32.saturating_pow(failures)).min(MAX_RETRY_INTERVAL)
}

#[cfg(test)]
mod tests;
