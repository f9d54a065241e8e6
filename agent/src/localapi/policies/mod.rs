//! Lists policies, and tells what they allow and what they have seen.
//!
//! | module | does |
//! |---|---|
//! | `edits` | changes policies, and tells what that does |
//! | `names` | asks the resolvers about the names in a command |

pub(super) mod edits;
mod names;

use overlay_api::model::Policy;
use overlay_api::{
    ApiError, ConnectionQuery, Connections, ErrorCode, PolicyCheck, PolicyRow, Suggestion, SuggestionQuery,
    TraceQuery,
};
use overlay_core::diagnosis::check;
use overlay_core::diagnosis::events::Roster;
use overlay_core::policies::{self, Population};
use overlayd_kernel::clock;
use tokio::task::block_in_place;

use super::Context;
use crate::node::state::MemberHandle;
use crate::policies::{delivery, records};

pub(crate) async fn list(context: Context) -> Result<Vec<PolicyRow>, ApiError> {
    let member = context.member()?;
    let population = population(&context, &member);
    let mut rows: Vec<_> =
        block_in_place(|| member.intent().policies.values().map(|policy| row(&population, policy)).collect());
    delivery::add_to_rows(&context.state(), &member, &mut rows).await;
    Ok(rows)
}

pub(crate) async fn inspect(context: Context, name: String) -> Result<PolicyRow, ApiError> {
    let member = context.member()?;
    let mut row = row(&population(&context, &member), member.intent().policy(&name)?);
    delivery::add_to_rows(&context.state(), &member, std::slice::from_mut(&mut row)).await;
    Ok(row)
}

pub(crate) async fn check(context: Context, query: TraceQuery) -> Result<PolicyCheck, ApiError> {
    let member = context.member()?;
    let state = context.state();
    let intent = member.intent();
    let snapshot = member.snapshot();
    let judge = |query: &TraceQuery| {
        block_in_place(|| {
            check::check(&Roster::new(member.node, &intent, &snapshot.view, &state.attachments), query)
        })
    };
    let mut check = names::check(&context, &intent, &query, judge).await?;
    delivery::add_to_check(&state, &member, &mut check).await;
    Ok(check)
}

pub(crate) async fn connections(context: Context, query: ConnectionQuery) -> Result<Connections, ApiError> {
    let member = context.member()?;
    let mut connections = records::connections(&member, &query.selector).await;
    if connections.connections.is_empty() && query.selector.terms().next().is_some() {
        connections.warnings.extend(population(&context, &member).warning(&query.selector));
    }
    Ok(connections)
}

pub(crate) async fn suggest(context: Context, query: SuggestionQuery) -> Result<Suggestion, ApiError> {
    let member = context.member()?;
    let selector = &query.selector;
    if !member.intent().is_manager(member.node) {
        let error = ApiError::new(
            ErrorCode::Invalid,
            "this node is a worker, and knows only the connections of its own containers",
        );
        return Err(error.hint("run the command on a manager; `overlayctl node ls` lists them"));
    }
    let (reports, warnings) = records::reports(&member, selector).await;
    let population = population(&context, &member);
    let suggestion = block_in_place(|| {
        let running = population.containers();
        policies::suggest(&query, &member.intent(), &reports, running, warnings, clock::unix_seconds())
    });
    suggestion.ok_or_else(|| {
        let unmatched = population.warning(selector);
        let error = ApiError::new(
            ErrorCode::NotFound,
            unmatched.unwrap_or_else(|| format!("no policy watches {selector}")),
        );
        error.hint(format!("run `overlayctl policy learn '{selector}'`, use the application, and ask again"))
    })
}

/// The containers of the cluster.
pub(super) fn population(context: &Context, member: &MemberHandle) -> Population {
    let state = context.state();
    let snapshot = member.snapshot();
    block_in_place(|| Population::new((member.node, &state.attachments), &member.intent(), &snapshot.view))
}

fn row(population: &Population, policy: &Policy) -> PolicyRow {
    PolicyRow::new(policy.clone(), population.count(&policy.selector), population.warnings(policy))
}
