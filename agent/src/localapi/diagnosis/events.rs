//! Traces a packet, and streams events.

use std::convert::Infallible;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use overlay_api::{ApiError, ErrorCode, Event, EventKind, EventQuery, Trace, TraceQuery};
use overlay_core::diagnosis::events::{Filter, Roster};
use overlayd_kernel::clock;
use serde::Serialize;

use crate::datapath::events::{Outlet, peers};
use crate::diagnosis::trace;
use crate::localapi::{ApiResult, Body, Context, ErrorResponse, Json, parse};

/// The number of values that are written at once.
const BATCH: usize = 256;

/// The result of a handler that streams JSON values.
type JsonLinesResult<T> = Result<JsonLines<T>, ErrorResponse>;

/// A response with one JSON value on each line.
pub(crate) struct JsonLines<T>(BoxStream<'static, T>);

impl<T: Serialize + Send + 'static> IntoResponse for JsonLines<T> {
    fn into_response(self) -> Response {
        let line = |value: &T| serde_json::to_string(value).map(|json| json + "\n").ok();
        let lines =
            self.0.ready_chunks(BATCH).map(move |batch| batch.iter().filter_map(line).collect::<String>());
        let body = axum::body::Body::from_stream(lines.map(Ok::<_, Infallible>));
        ([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response()
    }
}

/// Sends one packet, and returns its way. A packet that does not arrive is no error.
pub(crate) async fn trace(State(context): State<Context>, body: Body) -> ApiResult<Trace> {
    let query: TraceQuery = parse(&body)?;
    Ok(Json(trace::run(&context.events, &context.state(), &query).await?))
}

/// Streams drops, new flows, DNS queries and changes of the cluster, one on each line.
pub(crate) async fn stream(State(context): State<Context>, body: Body) -> JsonLinesResult<Event> {
    let query: EventQuery = parse(&body)?;
    let (member, state, now) = (context.member()?, context.state(), clock::unix_ms());
    let (intent, snapshot) = (member.intent(), member.snapshot());
    let (filter, notices) =
        Filter::new(&query, &Roster::new(member.node, &intent, &snapshot.view, &state.attachments))?;
    let since = query.since_seconds.map(|seconds| now.saturating_sub(seconds.saturating_mul(1000)));
    let (outlet, mut queue) = Outlet::new();
    let changes = match query.follow {
        true => peers::follow(&context.events, &member, filter, since, outlet),
        false => context.events.read(&filter, since, None),
    };
    let changes = changes.map_err(|error| {
        ApiError::new(ErrorCode::Unavailable, format!("{error:#}")).hint("end another `overlayctl monitor`")
    })?;
    let notices = notices.into_iter().map(move |notice| Event::new(now, EventKind::Notice, notice));
    let mut stopping = context.stopping.subscribe();
    let stop = async move { drop(stopping.wait_for(|is_stopping| *is_stopping).await) };
    let live = stream::poll_fn(move |task| queue.poll_recv(task)).take_until(stop);
    Ok(JsonLines(stream::iter(notices.chain(changes)).chain(live).boxed()))
}
