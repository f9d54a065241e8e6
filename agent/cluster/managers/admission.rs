//! Admits nodes to the cluster, and renews members' certificates.
//!
//! Anybody may send a request to join, so it must cost little. The join token's secret is too long to be guessed, and
//! each address has few guesses as well. The token that a node presents decides whether it becomes a manager or a
//! worker.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use overlay_api::model::{NodeId, Seconds};
use overlay_core::cluster::intent::{Cluster, EncryptionError, Intent, IntentError, Reply, Secrets, State};
use overlay_core::cluster::model::Node;
use overlay_core::cluster::upgrade;
use overlay_core::membership::{Applicant, Transition};
use overlayd_kernel::clock::unix_seconds;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::raft::{CommandResult, ManagerRole, RaftRequestError};
use crate::identity::{Authority, Credentials, Secret, SignedCertificate};
use crate::limits::rates::{RateLimits, RejectReason};
use crate::peers::access::too_many_guesses;
use crate::peers::table::{JOIN, JOIN_EPHEMERAL, RENEW, RETURN, SIGHT, TICKET};
use crate::peers::wire::{
    JoinRefusal, JoinRequest, JoinResponse, RejoinRequest, RenewRequest, Sight, SightRequest,
};
use crate::peers::{AnswerError, Answers, Asker, HttpError};

/// What the handlers need that answer nodes without a valid certificate.
#[derive(Clone)]
pub(super) struct JoinContext {
    pub(super) role: ManagerRole,
    pub(super) credentials: Arc<Credentials>,
    pub(super) limits: Arc<RateLimits>,
    /// The address of this node's interface.
    pub(super) listen: IpAddr,
}

/// How long a manager tries to reach a host that is about to join.
const CALL_BACK_TIMEOUT: Duration = Duration::from_millis(1500);

/// Adds the handlers to join and to renew a certificate.
pub(super) fn add_answers(answers: &mut Answers, context: &JoinContext) {
    answers.add(JOIN, context, join);
    answers.add(JOIN_EPHEMERAL, context, join);
    answers.add(RETURN, context, rejoin);
    answers.add(TICKET, &context.role, ticket);
    answers.add(SIGHT, context, sight);
    answers.add(RENEW, &context.role, renew);
}

async fn sight(
    context: JoinContext,
    SightRequest { secret, call_back }: SightRequest,
    asker: Asker,
) -> Result<Option<Sight>, AnswerError> {
    let source = asker.addr();
    if check_secret(&context, source, &secret).await?.is_none() {
        context.limits.log_rejection(
            RejectReason::JoinRefused,
            source,
            &format!("{:?}", JoinRefusal::WrongSecret),
        );
        return Ok(None);
    }
    if let Some((port, bytes)) = call_back {
        let call = async { TcpStream::connect((source, port)).await?.write_all(&bytes).await };
        // The host learns the outcome by itself.
        drop(timeout(CALL_BACK_TIMEOUT, call).await);
    }
    let intent = Arc::clone(&context.role.running()?.intent.borrow());
    let me = intent.nodes.get(&context.role.node()).ok_or(RaftRequestError::NotManager)?;
    let is_neighbour = context.listen != me.addr && me.is_translated() && me.has_on_link(source);
    Ok(Some(Sight { source, is_neighbour, advertised: me.api_addr(), listen: context.listen }))
}

/// Counts a guess, and returns the same as [`role_of_secret`].
async fn check_secret(context: &JoinContext, from: IpAddr, secret: &str) -> Result<Option<bool>, HttpError> {
    context.role.started().await;
    let state = context.role.state()?;
    signing_ca(&state.secrets)?;
    let role = role_of_secret(&state.secrets, secret);
    if !context.limits.allow_guess(from, role.is_some(), Instant::now()) {
        return Err(too_many_guesses(&context.limits, from));
    }
    Ok(role)
}

async fn join(
    context: JoinContext,
    request: JoinRequest,
    asker: Asker,
) -> Result<Result<JoinResponse, JoinRefusal>, AnswerError> {
    let node = request.node.id;
    let outcome = admit(&context, asker.addr(), request).await?;
    match &outcome {
        Ok(_) => tracing::info!(%node, "a node joined"),
        // The node makes a key, and asks again.
        Err(JoinRefusal::Refused(IntentError::Encryption(EncryptionError::NoTunnel { .. }))) => {}
        Err(refusal) => {
            let cause = format!("{refusal:?}");
            context.limits.log_rejection(RejectReason::JoinRefused, asker.addr(), &cause);
        }
    }
    Ok(outcome)
}

async fn admit(
    context: &JoinContext,
    from: IpAddr,
    request: JoinRequest,
) -> Result<Result<JoinResponse, JoinRefusal>, HttpError> {
    let Some(manager) = check_secret(context, from, &request.secret).await? else {
        return Ok(Err(JoinRefusal::WrongSecret));
    };
    let mut intents = context.role.running()?.intent;
    let State { intent, secrets, .. } = &*context.role.state()?;
    let authority = signing_ca(secrets)?;
    let id = request.node.id;
    let SignedCertificate { chain, key } = match authority.sign(&request.csr, id, manager, lifetime(intent)) {
        Ok(signed) => signed,
        Err(error) => return Ok(Err(JoinRefusal::BadRequest(error.to_string()))),
    };
    let node = Node { manager, ca_generation: 0, key, ..request.node };
    let applicant = Applicant { node, from, issuer: authority.cert().to_owned() };
    let CommandResult { version, outcome } = enrol(&context.role, intent, applicant.join(intent)).await?;
    match outcome {
        Ok(_) => {}
        Err(IntentError::NodeExists { .. }) => return Ok(Err(JoinRefusal::AlreadyMember)),
        Err(error) => return Ok(Err(JoinRefusal::Refused(error))),
    }
    // The leader has applied the command. This manager applies it a moment later.
    let intent = match intents.wait_for(|intent| intent.version >= version).await {
        Ok(intent) => Intent::clone(&intent),
        Err(_) => return Err(RaftRequestError::NotManager.into()),
    };
    Ok(Ok(JoinResponse { chain, ca: authority.cert().to_owned(), intent }))
}

/// Proposes the transition that adds a node, unless the node was refused.
async fn enrol(
    role: &ManagerRole,
    intent: &Intent,
    transition: Result<Transition, IntentError>,
) -> Result<CommandResult, HttpError> {
    match transition.map(|transition| upgrade::nodes::commands(intent, transition.into()).pop()) {
        Ok(Some(command)) => Ok(role.propose(&command).await?),
        outcome => Ok(CommandResult { version: intent.version, outcome: outcome.map(|_| Reply::Done) }),
    }
}

async fn ticket(role: ManagerRole, (): (), asker: Asker) -> Result<Option<String>, AnswerError> {
    let node = asker.node()?;
    let ticket = ticket_for(&role.state()?.secrets, node.id);
    Ok(ticket.map(|ticket| ticket.to_string()))
}

fn ticket_for(secrets: &Secrets, node: NodeId) -> Option<Secret> {
    Some(secrets.worker_secret.0.parse::<Secret>().ok()?.ticket_for(node))
}

/// A node that a user has removed does not get here, because TLS rejects its certificate.
async fn rejoin(
    context: JoinContext,
    RejoinRequest { ticket, node }: RejoinRequest,
    asker: Asker,
) -> Result<Result<(), IntentError>, AnswerError> {
    let id = node.id;
    let valid = ticket_for(&context.role.state()?.secrets, id);
    if asker.id() != Some(id) || !valid.is_some_and(|valid| valid.matches(&ticket)) {
        let cause = "the workers' join token has changed since this node was last a member".to_owned();
        return Err(asker.reject(&context.limits, RejectReason::JoinRefused, cause).into());
    }
    // A manager that lags may have the record of an earlier absence.
    let state = context.role.latest_state().await?;
    let issuer = signing_ca(&state.secrets)?.cert().to_owned();
    let applicant = Applicant { node: Node { manager: false, ..node }, from: asker.addr(), issuer };
    let outcome =
        enrol(&context.role, &state.intent, applicant.rejoin(&state, unix_seconds())).await?.outcome;
    let is_known = state.absent.get(id).is_some();
    Ok(outcome.map(|_| tracing::info!(node = %id, is_known, "an ephemeral worker joined again")))
}

/// Signs a member's new key. It becomes a manager's certificate if the intent has the node as a manager, or if the Raft
/// group has not removed it yet.
async fn renew(
    role: ManagerRole,
    RenewRequest { csr }: RenewRequest,
    asker: Asker,
) -> Result<String, AnswerError> {
    let running = role.running()?;
    let State { intent, secrets, .. } = &*role.state()?;
    let authority = signing_ca(secrets)?;
    let node = asker.id().and_then(|node| intent.nodes.get(&node));
    let node = node.ok_or((StatusCode::FORBIDDEN, "this node is not a member of the cluster".to_owned()))?;
    let manager = node.manager || running.is_in_raft_group(node.id);
    let signed = authority.sign(&csr, node.id, manager, lifetime(intent));
    let signed = signed.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    tracing::info!(node = %node.id.short(), manager, "renewed a node's certificate");
    Ok(signed.chain)
}

/// The CA that signs certificates now.
fn signing_ca(secrets: &Secrets) -> Result<Authority, HttpError> {
    match secrets.ca.clone() {
        Some(ca) => Ok(ca.into()),
        None => Err((StatusCode::SERVICE_UNAVAILABLE, "there is no cluster here yet".to_owned())),
    }
}

fn lifetime(intent: &Intent) -> Seconds {
    intent.cluster.as_ref().map_or(Cluster::CERT_LIFETIME, |cluster| cluster.cert_lifetime)
}

/// Whether the secret that a node presents makes it a manager. `None` if it is not a secret of this cluster.
fn role_of_secret(secrets: &Secrets, presented: &str) -> Option<bool> {
    let presented: Secret = presented.parse().ok()?;
    // Both secrets are always compared, so that the response time reveals nothing.
    let is_worker = presented.matches(&secrets.worker_secret.0);
    let is_manager = presented.matches(&secrets.manager_secret.0);
    (is_worker || is_manager).then_some(is_manager)
}
