//! Serves holds, and counts the requests that their containers still work on.

use overlay_api::model::Name;
use overlay_api::{ApiError, HoldAction, HoldRequest, HoldState};
use overlayd_kernel::{activity, clock, netns};
use tracing::debug;

use crate::eventloop::Request;
use crate::localapi::{Context, consistency};

pub(crate) async fn change(context: Context, request: HoldRequest) -> Result<HoldState, ApiError> {
    if request.action == HoldAction::GiveUp {
        // Without a majority of the managers, no node could use the addresses for an unknown time.
        consistency::sync_replica(&context.member()?).await?;
    }
    let name = request.name.to_string();
    context.ask(|reply| Request::Hold(request, reply)).await?;
    inspect(context, name).await
}

pub(crate) async fn inspect(context: Context, name: String) -> Result<HoldState, ApiError> {
    let member = context.member()?;
    let state = context.state();
    let mut found = HoldState::default();
    let Some(hold) = name.parse::<Name>().ok().and_then(|name| state.holds.get(&name)) else {
        return Ok(found);
    };
    found.is_active = true;
    found.has_addresses = hold.has_addresses(member.node, &member.intent());
    for container in hold.containers(&state.attachments).into_values() {
        let age = hold.age(clock::since_boot());
        match netns::run_in(container, activity::of_clients).await {
            Ok(clients) => {
                found.open_requests += clients.iter().filter(|it| it.has_open_request(age)).count();
            }
            // The container may have ended just now.
            Err(error) => debug!("cannot count the open requests: {error:#}"),
        }
    }
    Ok(found)
}
