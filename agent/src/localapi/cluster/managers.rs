//! Handles requests that only managers can answer: for join tokens and backups.

use std::net::SocketAddr;

use overlay_api::model::Role;
use overlay_api::{ApiError, Backup, ErrorCode, JoinToken, JoinTokenQuery};
use overlay_core::cluster::intent::{Command, Intent, Secrets};
use overlay_core::cluster::model::Node;
use overlayd_cluster::identity::{Authority, Secret, Token, TokenError};
use overlayd_cluster::managers::{self, RaftRequestError};

use crate::error::internal;
use crate::localapi::Context;
use crate::node::state::MemberHandle;

pub(crate) async fn join_token(
    context: Context,
    JoinTokenQuery { role, rotate }: JoinTokenQuery,
) -> Result<JoinToken, ApiError> {
    let member = context.member()?;
    // A node that cannot read the secrets must not rotate them either.
    secrets(&member).await?;
    if rotate || role == Role::Manager && is_revoked(&member).await? {
        rotate_token(&member, role).await?;
    }
    token(&context, &member, role).await
}

/// Whether the managers' token has ended with a manager's leave.
async fn is_revoked(member: &MemberHandle) -> Result<bool, ApiError> {
    member.log.read().await?;
    Ok(secrets(member).await?.manager_secret.0.is_empty())
}

pub(super) async fn rotate_token(member: &MemberHandle, role: Role) -> Result<(), ApiError> {
    let secret = Secret::random().to_string().into();
    member.log.propose(Command::RotateToken { manager: role == Role::Manager, secret }).await?;
    Ok(())
}

/// Returns the current token.
pub(crate) async fn token(
    context: &Context,
    member: &MemberHandle,
    role: Role,
) -> Result<JoinToken, ApiError> {
    // Waits until changes by other managers have arrived here.
    member.log.read().await?;
    let secrets = secrets(member).await?;
    let secret = match role {
        Role::Manager => &secrets.manager_secret,
        Role::Worker => &secrets.worker_secret,
    };
    let secret = secret.0.parse().map_err(|error: TokenError| internal(error))?;
    let authority = secrets.ca.ok_or_else(|| internal(anyhow::anyhow!("the cluster has no CA")))?;
    let token = Token { ca: Authority::from(authority).digest()?, secret }.to_string();
    let manager = SocketAddr::new(own_node(member, &member.intent())?.addr, context.config.api_port);
    Ok(JoinToken { role, token, manager })
}

pub(crate) async fn backup(context: Context) -> Result<Backup, ApiError> {
    let member = context.member()?;
    secrets(&member).await?;
    // A manager that cannot reach a majority backs up its own state, because that may be all that is left.
    if let Err(error) = member.log.read().await {
        tracing::warn!(%error, "the managers' majority does not answer; the backup may lack the latest changes");
    }
    managers::backup(&member.role, context.store.dir()).map_err(|error| not_a_manager(&member, &error))
}

/// This node as the intent describes it.
pub(super) fn own_node<'a>(member: &MemberHandle, intent: &'a Intent) -> Result<&'a Node, ApiError> {
    intent
        .nodes
        .get(&member.node)
        .ok_or_else(|| internal(anyhow::anyhow!("the intent does not name this node")))
}

/// Returns what only managers know. A node that has just started or become a manager opens its log first.
async fn secrets(member: &MemberHandle) -> Result<Secrets, ApiError> {
    member.role.started().await;
    Ok(member.role.state().map_err(|error| not_a_manager(member, &error))?.secrets.clone())
}

/// Converts the error, and names the managers in the hint.
fn not_a_manager(member: &MemberHandle, error: &RaftRequestError) -> ApiError {
    ApiError::new(ErrorCode::Conflict, error.to_string())
        .hint(format!("run it on a manager: {}", member.intent().describe_managers()))
}
