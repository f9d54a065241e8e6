//! Manages policies, and tells what they allow and what they have seen.

use overlay_api::model::Policy;
use overlay_api::{
    ApiError, ConnectionQuery, Connections, ErrorCode, PolicyChange, PolicyCheck, PolicyRow, Suggestion,
    SuggestionQuery, TraceQuery,
};
use overlay_core::cluster::intent::{Command, Intent, PolicyCommand};
use overlay_core::diagnosis::check;
use overlay_core::diagnosis::events::Roster;
use overlay_core::policies::{self, Population};
use overlayd_kernel::clock;
use tokio::task::block_in_place;

use super::{Context, consistency};
use crate::node::state::MemberHandle;
use crate::policies::talks;

pub(crate) async fn list(context: Context) -> Result<Vec<PolicyRow>, ApiError> {
    let member = context.member()?;
    let population = population(&context, &member);
    Ok(block_in_place(|| member.intent().policies.values().map(|policy| row(&population, policy)).collect()))
}

pub(crate) async fn inspect(context: Context, name: String) -> Result<PolicyRow, ApiError> {
    let member = context.member()?;
    Ok(row(&population(&context, &member), member.intent().policy(&name)?))
}

pub(crate) async fn create(context: Context, policy: Policy) -> Result<PolicyRow, ApiError> {
    let member = context.member()?;
    execute(&member, PolicyCommand::Create(policy.clone())).await?;
    Ok(row(&population(&context, &member), &policy))
}

pub(crate) async fn update(
    context: Context,
    name: String,
    change: PolicyChange,
) -> Result<PolicyRow, ApiError> {
    let member = context.member()?;
    let policy = consistency::find_latest(&member, |intent| intent.policy(&name).cloned()).await?;
    PolicyCommand::check_removals(&policy, &change)?;
    execute(&member, PolicyCommand::Update(policy.name, change)).await?;
    inspect(context, name).await
}

pub(crate) async fn remove(context: Context, name: String) -> Result<PolicyRow, ApiError> {
    let member = context.member()?;
    let policy = consistency::find_latest(&member, |intent| intent.policy(&name).cloned()).await?;
    execute(&member, PolicyCommand::Remove(policy.name.clone())).await?;
    Ok(PolicyRow::new(policy.clone(), population(&context, &member).count(&policy.selector), Vec::new()))
}

pub(crate) async fn check(context: Context, query: TraceQuery) -> Result<PolicyCheck, ApiError> {
    let (member, state) = (context.member()?, context.state());
    let (intent, snapshot) = (member.intent(), member.snapshot());
    block_in_place(|| {
        check::check(&Roster::new(member.node, &intent, &snapshot.view, &state.attachments), &query)
    })
}

pub(crate) async fn connections(context: Context, query: ConnectionQuery) -> Result<Connections, ApiError> {
    let member = context.member()?;
    let mut connections = talks::connections(&member, &query.selector).await;
    if connections.connections.is_empty() && query.selector.terms().next().is_some() {
        connections.warnings.extend(population(&context, &member).warning(&query.selector));
    }
    Ok(connections)
}

pub(crate) async fn suggest(context: Context, query: SuggestionQuery) -> Result<Suggestion, ApiError> {
    let (member, selector) = (context.member()?, &query.selector);
    if !member.intent().is_manager(member.node) {
        let error = ApiError::new(
            ErrorCode::Invalid,
            "this node is a worker, and knows only the connections of its own containers",
        );
        return Err(error.hint("run the command on a manager; `overlayctl node ls` lists them"));
    }
    let (reports, warnings) = talks::reports(&member, selector).await;
    policies::suggest(&query, &member.intent(), &reports, warnings, clock::unix_seconds()).ok_or_else(|| {
        let unmatched = population(&context, &member).warning(selector);
        let error = ApiError::new(
            ErrorCode::NotFound,
            unmatched.unwrap_or_else(|| format!("no policy watches {selector}")),
        );
        error.hint(format!("run `overlayctl policy learn '{selector}'`, use the application, and ask again"))
    })
}

/// The containers of the cluster.
pub(super) fn population(context: &Context, member: &MemberHandle) -> Population {
    let (state, snapshot) = (context.state(), member.snapshot());
    block_in_place(|| Population::new((member.node, &state.attachments), &member.intent(), &snapshot.view))
}

/// Returns when this node has the result.
async fn execute(member: &MemberHandle, command: PolicyCommand) -> Result<(), ApiError> {
    let is_done = |intent: &Intent| command.is_fulfilled(intent);
    member.log.propose(Command::Policy(command.clone())).await?;
    consistency::wait_for_intent(member, is_done).await;
    Ok(())
}

fn row(population: &Population, policy: &Policy) -> PolicyRow {
    PolicyRow::new(policy.clone(), population.count(&policy.selector), population.warnings(policy))
}
