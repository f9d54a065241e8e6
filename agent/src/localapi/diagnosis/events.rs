//! Traces a packet, and streams events.

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use overlay_api::{ApiError, ErrorCode, Event, EventKind, EventQuery, TraceQuery, TraceReport};
use overlay_core::diagnosis::events::{Filter, Roster};
use overlayd_kernel::clock;

use crate::datapath::events::{Outlet, peers};
use crate::diagnosis::trace;
use crate::localapi::Context;

pub(crate) async fn trace(context: Context, query: TraceQuery) -> Result<TraceReport, ApiError> {
    trace::run(&context.events, &context.state(), &query, trace::Ingress::ByAddress).await
}

pub(crate) async fn stream(
    context: Context,
    query: EventQuery,
) -> Result<BoxStream<'static, Event>, ApiError> {
    let member = context.member()?;
    let state = context.state();
    let now = clock::unix_ms();
    let intent = member.intent();
    let snapshot = member.snapshot();
    let (filter, notices) =
        Filter::new(&query, &Roster::new(member.node, &intent, &snapshot.view, &state.attachments))?;
    let since = query.since_seconds.map(|seconds| now.saturating_sub(seconds.saturating_mul(1000)));
    let (outlet, mut queue) = Outlet::new();
    let changes = match query.follow {
        true => peers::follow(&context.events, context.state.clone(), &member, filter, since, outlet),
        false => context.events.read(&filter, since, None),
    };
    let changes = changes.map_err(|error| {
        ApiError::new(ErrorCode::Unavailable, format!("{error:#}")).hint("end another `overlayctl monitor`")
    })?;
    let notices = notices.into_iter().map(move |notice| Event::new(now, EventKind::Notice, notice));
    let mut stopping = context.stopping.subscribe();
    let stop = async move { drop(stopping.wait_for(|is_stopping| *is_stopping).await) };
    let live = stream::poll_fn(move |task| queue.poll_recv(task)).take_until(stop);
    Ok(stream::iter(notices.chain(changes)).chain(live).boxed())
}
