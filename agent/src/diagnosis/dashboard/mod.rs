//! Serves the dashboard and the metrics over HTTP. Nothing here changes anything, and nobody is authenticated, so no document may
//! contain a secret. Labels of containers count as secrets.
//!
//! The files in `page` run in the browser as they are. They put text into the page only as text, and the content security policy
//! makes the browser refuse anything else.

mod cache;
mod files;
pub(crate) mod meter;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderValue, Method, Request, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use overlay_api::ApiError;
use overlay_core::config::Config;
use overlay_core::diagnosis::dashboard::is_own_host;
use overlayd_cluster::limits::connections::{ConnectionLimit, PermitHolder};
use overlayd_cluster::listen;
use prometheus_client::encoding::prometheus_text;
use tokio::net::TcpListener;
use tokio::time::timeout;

use self::cache::Cache;
use crate::node::member::description::hostname;

const MAX_CONNECTIONS: usize = 256;

/// How long a client has for its one request, and to read the response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The most bytes of a request's head. Browsers send the cookies of all other programs on the same host.
const BUFFER_SIZE: usize = 64 << 10;

/// The headers of each response.
const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// What is made from the agent's state when a client asks for it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Document {
    Metrics,
    /// Findings, nodes, networks and services.
    Overview,
    /// The matrix of paths.
    Paths,
    /// All endpoints, for the search.
    Endpoints,
}

/// Makes a document.
pub(crate) type MakeDocument =
    Box<dyn Fn(Document) -> BoxFuture<'static, Result<Vec<u8>, ApiError>> + Send + Sync>;

/// The HTTP server.
pub(crate) struct Server {
    config: Arc<Config>,
    source: MakeDocument,
    documents: [(&'static str, &'static str, Document, Cache); 4],
    limit: ConnectionLimit,
}

impl Server {
    pub(crate) fn new(config: Arc<Config>, source: MakeDocument) -> Arc<Self> {
        const JSON: &str = "application/json";
        let documents = [
            ("/metrics", prometheus_text::CONTENT_TYPE, Document::Metrics, Cache::default()),
            ("/overview.json", JSON, Document::Overview, Cache::default()),
            ("/paths.json", JSON, Document::Paths, Cache::default()),
            ("/endpoints.json", JSON, Document::Endpoints, Cache::default()),
        ];
        Arc::new(Self { config, source, documents, limit: ConnectionLimit::new(MAX_CONNECTIONS) })
    }

    /// Serves the clients of a port.
    pub(crate) async fn listen(self: Arc<Self>, listener: TcpListener) {
        loop {
            let (stream, from) = listen::accept(&listener, "dashboard").await;
            let holder = PermitHolder::Unauthenticated(from.ip().into());
            tokio::spawn(Arc::clone(&self).serve(TokioIo::new(stream), holder));
        }
    }

    /// Serves the one request of a connection.
    pub(crate) async fn serve(
        self: Arc<Self>,
        stream: impl hyper::rt::Read + hyper::rt::Write + Unpin + Send,
        holder: PermitHolder,
    ) {
        let mut permit = self.limit.acquire(holder);
        let service = service_fn(move |request| Arc::clone(&self).respond(request));
        let mut http = http1::Builder::new();
        http.keep_alive(false).half_close(true).max_buf_size(BUFFER_SIZE);
        tokio::select! {
            _ = timeout(TIMEOUT, http.serve_connection(stream, service)) => {}
            () = permit.evicted() => {}
        }
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Result<Response, Infallible> {
        let (request, _) = request.into_parts();
        let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
        let mut response = if !host.is_some_and(|host| self.is_own(host)) {
            let text = "the Host header is neither an address nor a name of this node\n\
                        hint: use an IP address, or add the name to the setting dashboard_hosts\n";
            (StatusCode::FORBIDDEN, text).into_response()
        } else if request.method == Method::GET || request.method == Method::HEAD {
            self.get(request.uri.path()).await
        } else {
            let text = "the dashboard is read-only\nhint: use overlayctl for changes\n";
            (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET, HEAD")], text).into_response()
        };
        for (name, value) in HEADERS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        Ok(response)
    }

    fn is_own(&self, host: &str) -> bool {
        let own = hostname(&self.config);
        is_own_host(host, self.config.dashboard_hosts.iter().chain([&own]).map(String::as_str))
    }

    async fn get(&self, path: &str) -> Response {
        if let Some((kind, content)) = files::find(path) {
            return ([(header::CONTENT_TYPE, kind)], content).into_response();
        }
        let Some((_, kind, document, cache)) = self.documents.iter().find(|(known, ..)| *known == path)
        else {
            let text =
                "there is no such page\nhint: the dashboard is at /, and the metrics are at /metrics\n";
            return (StatusCode::NOT_FOUND, text).into_response();
        };
        match cache.get((self.source)(*document)).await {
            Ok(content) => ([(header::CONTENT_TYPE, *kind)], content).into_response(),
            Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", error.error)).into_response(),
        }
    }
}
