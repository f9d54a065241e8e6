//! The one way in which a node answers other members. The part of the agent that knows an answer makes its route, and the agent
//! hands all routes to the server.

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Extension};
use axum::http::StatusCode;
use axum::routing::post;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::access::Requester;
use super::body::{HttpError, decode, encode};
use super::wire::MAX_QUERY;

/// The route on which `answer` answers what [`Peers::ask`](super::Peers::ask) sends to `path`.
pub fn route<Q, A, F>(
    path: &str,
    answer: impl FnOnce(Q, Requester) -> F + Clone + Send + Sync + 'static,
) -> Router
where
    Q: DeserializeOwned + Send + 'static,
    A: Serialize + 'static,
    F: Future<Output = Result<A, HttpError>> + Send + 'static,
{
    let handle = move |Extension(requester): Extension<Requester>, body: Bytes| async move {
        let question = decode(&body)?;
        encode(&answer(question, requester).await?)
    };
    Router::new().route(path, post(handle)).layer(DefaultBodyLimit::max(MAX_QUERY))
}

/// A [`route`] for a question without arguments. `read` may block, and its errors get the status `failed`.
pub fn blocking_route<A: Serialize + Send + 'static>(
    path: &str,
    failed: StatusCode,
    read: impl FnOnce() -> anyhow::Result<A> + Clone + Send + Sync + 'static,
) -> Router {
    route(path, move |_: IgnoredAny, _| async move {
        let answer = tokio::task::spawn_blocking(read).await.map_err(anyhow::Error::new).flatten();
        answer.map_err(|error| (failed, format!("{error:#}")))
    })
}
