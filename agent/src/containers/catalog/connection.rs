//! Answers the requests of one client.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::{Stream, StreamExt as _, stream};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use overlay_core::containers::catalog::{
    self, API_VERSION, Catalog, DockerApiError, Query, Request, Subscription,
};
use overlayd_cluster::version;
use overlayd_kernel::clock;
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use super::access::may_read;
use super::catalogs::Catalogs;

/// How long a request waits until this node knows all containers. Gossip needs 15 s if a node is down.
const READY_TIMEOUT: Duration = Duration::from_secs(20);

/// The most bytes that are buffered for a client, in each direction.
const BUFFER_SIZE: usize = 64 << 10;

const FORBIDDEN: &str = "only root, Docker's group and containers that mount this socket may read it\n\
    hint: for another user, set docker_api_group to that user's group in /etc/overlay/overlayd.toml";

#[derive(Clone)]
struct CatalogClient {
    catalogs: Catalogs,
    /// The catalog that the client has last listed. Proxies ask for events only after that, and would miss the changes
    /// in between.
    listed: Arc<Mutex<Option<Arc<Catalog>>>>,
}

/// Runs until the client closes the connection. `guarded` is the socket's path, if everybody can connect to it.
pub(super) async fn serve(
    stream: UnixStream,
    catalogs: Catalogs,
    guarded: Option<PathBuf>,
) -> hyper::Result<()> {
    let client = stream.peer_cred();
    let check = move || guarded.is_none_or(|socket| client.is_ok_and(|client| may_read(client, &socket)));
    let is_allowed = tokio::task::spawn_blocking(check).await.unwrap_or(false);
    let connection = CatalogClient { catalogs, listed: Arc::default() };
    let service = service_fn(move |request| {
        let (connection, (head, _)) = (connection.clone(), request.into_parts());
        async move {
            let mut response = if is_allowed {
                connection.respond(&head.method, &head.uri).await.unwrap_or_else(|error| refuse(&error))
            } else {
                (StatusCode::FORBIDDEN, Json(json!({"message": FORBIDDEN}))).into_response()
            };
            response.headers_mut().insert("api-version", HeaderValue::from_static(API_VERSION));
            Ok::<_, Infallible>(response)
        }
    });
    http1::Builder::new()
        .max_buf_size(BUFFER_SIZE)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service)
        .await
}

impl CatalogClient {
    async fn respond(self, method: &Method, uri: &Uri) -> Result<Response, DockerApiError> {
        let response = async {
            match Request::parse(method.as_str(), uri.path(), uri.query().unwrap_or_default())? {
                Request::Ping => Ok(([("ostype", "linux")], "OK").into_response()),
                Request::Version => Ok(Json(catalog::version(version::current())).into_response()),
                Request::Query(query) => self.answer(query).await,
                Request::Events(subscription) => Ok(self.subscribe(subscription).await),
            }
        };
        timeout(READY_TIMEOUT, response).await.unwrap_or(Err(DockerApiError::Incomplete))
    }

    async fn answer(self, query: Query) -> Result<Response, DockerApiError> {
        let Self { mut catalogs, listed } = self;
        let answer = catalogs.read(move |catalog| {
            if query.lists_containers() {
                *listed.lock() = Some(Arc::clone(catalog));
            }
            query.answer(catalog)
        });
        Ok(json_stream(stream::iter(answer.await?)))
    }

    async fn subscribe(self, subscription: Subscription) -> Response {
        let Self { mut catalogs, listed } = self;
        let listed = listed.lock().take();
        let known = match listed {
            Some(listed) => listed,
            None => catalogs.read(Arc::clone).await,
        };
        let end =
            subscription.until.map_or(Duration::MAX, |until| until.saturating_sub(clock::since_epoch()));
        let reader = EventReader { catalogs, subscription: Arc::new(subscription), known };
        json_stream(stream::unfold(reader, EventReader::next).flatten().take_until(sleep(end)))
    }
}

struct EventReader {
    catalogs: Catalogs,
    subscription: Arc<Subscription>,
    /// The catalog that the events so far have led to.
    known: Arc<Catalog>,
}

impl EventReader {
    /// Waits for another catalog, and returns the events that lead to it. Returns `None` if the agent stops.
    async fn next(mut self) -> Option<(impl Stream<Item = String>, Self)> {
        loop {
            let (subscription, known) = (Arc::clone(&self.subscription), Arc::clone(&self.known));
            let change = self.catalogs.read(move |new| {
                let events = || subscription.events(&known, new, clock::since_epoch());
                (!Arc::ptr_eq(&known, new)).then(|| (events(), Arc::clone(new)))
            });
            if let Some((events, known)) = change.await {
                return Some((stream::iter(events), Self { known, ..self }));
            }
            self.catalogs.changed().await.then_some(())?;
        }
    }
}

fn json_stream(pieces: impl Stream<Item = String> + Send + 'static) -> Response {
    let body = Body::from_stream(pieces.map(Ok::<_, Infallible>));
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

fn refuse(error: &DockerApiError) -> Response {
    let status = StatusCode::from_u16(error.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, Json(json!({"message": error.message()}))).into_response()
}
