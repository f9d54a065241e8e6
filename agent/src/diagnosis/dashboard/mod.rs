//! Serves the dashboard and the metrics over HTTP. Nothing here changes anything, and nobody is authenticated, so no document may
//! contain a secret. Labels of containers count as secrets, except for the projects, services and tags that policies name.
//!
//! The files in `page` run in the browser as they are. They put text into the page only as text, and the content security policy
//! makes the browser refuse anything else.
//!
//! | module | does |
//! |---|---|
//! | `sources` | asks the other nodes, and keeps this node's history |
//! | `documents` | makes the JSON that the page loads |
//! | `map` | makes the JSON of who talks to whom |
//! | `reading` | reads what the metrics show |
//! | `meter` | measures this node's traffic |
//! | `journal` | keeps the findings and changes of the last day |
//! | `cache` | makes a document at most once a second |
//! | `files` | has the files of the page |

mod cache;
mod documents;
mod files;
mod journal;
mod map;
mod meter;
mod reading;
mod sources;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use overlay_core::diagnosis::dashboard::{MapQuery, is_own_host};
use overlayd_cluster::limits::acceptor::Acceptor;
use overlayd_cluster::limits::connections::PermitHolder;
use overlayd_kernel::process::tasks;
use prometheus_client::encoding::prometheus_text;
use tokio::net::TcpListener;

use self::cache::Cache;
use self::documents::Document;
use self::map::Maps;
pub(crate) use self::meter::Meter;
pub(crate) use self::sources::{LocalViews, Sources};
use crate::node::member::description::hostname;

/// How long a client has for its one request, and to read the response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The most bytes of a request's head. Browsers send the cookies of all other programs on the same host.
const BUFFER_SIZE: usize = 64 << 10;

const JSON: &str = "application/json";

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

/// The HTTP server.
pub(crate) struct Server {
    sources: Arc<Sources>,
    documents: [(&'static str, &'static str, Document, Cache); 5],
    maps: Maps,
    acceptor: Acceptor,
}

impl Server {
    /// Begins to keep this node's history, and serves the clients of `listener`.
    pub(crate) fn start(sources: Sources, listener: Option<TcpListener>) -> Arc<Self> {
        let documents = [
            ("/metrics", prometheus_text::CONTENT_TYPE, Document::Metrics, Cache::default()),
            ("/overview.json", JSON, Document::Overview, Cache::default()),
            ("/paths.json", JSON, Document::Paths, Cache::default()),
            ("/endpoints.json", JSON, Document::Endpoints, Cache::default()),
            ("/journal.json", JSON, Document::Journal, Cache::default()),
        ];
        let acceptor = Acceptor::new("dashboard", Some(TIMEOUT));
        let server = Arc::new(Self {
            sources: sources.start(),
            documents,
            maps: Maps::default(),
            acceptor: acceptor.clone(),
        });
        if let Some(listener) = listener {
            let server = Arc::clone(&server);
            tasks::spawn(
                "dashboard",
                acceptor.run(listener, move |stream| Arc::clone(&server).serve(TokioIo::new(stream))),
            );
        }
        server
    }

    /// Stores what the next agent shows of this one's time.
    pub(crate) async fn close(&self) {
        let sources = Arc::clone(&self.sources);
        drop(tokio::task::spawn_blocking(move || sources.journal.flush()).await);
    }

    /// Serves a connection that root or a member of the socket's group has made to the local API.
    pub(crate) fn serve_local(self: Arc<Self>, stream: Upgraded) {
        self.acceptor.admit(PermitHolder::User(0), Arc::clone(&self).serve(stream));
    }

    /// Serves the one request of a connection.
    async fn serve(
        self: Arc<Self>,
        stream: impl hyper::rt::Read + hyper::rt::Write + Unpin + Send,
    ) -> hyper::Result<()> {
        let service = service_fn(move |request| Arc::clone(&self).respond(request));
        let mut http = http1::Builder::new();
        http.keep_alive(false).half_close(true).max_buf_size(BUFFER_SIZE);
        http.serve_connection(stream, service).await
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Result<Response, Infallible> {
        let (request, _) = request.into_parts();
        let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
        let mut response = if !host.is_some_and(|host| self.is_own(host)) {
            let text = "the Host header is neither an address nor a name of this node\n\
                        hint: use an IP address, or add the name to the setting dashboard_hosts\n";
            (StatusCode::FORBIDDEN, text).into_response()
        } else if request.method == Method::GET || request.method == Method::HEAD {
            self.get(&request.uri).await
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
        let config = &self.sources.config;
        let own = hostname(config);
        is_own_host(host, config.dashboard_hosts.iter().chain([&own]).map(String::as_str))
    }

    async fn get(&self, uri: &Uri) -> Response {
        let path = uri.path();
        if let Some((kind, content)) = files::find(path) {
            return ([(header::CONTENT_TYPE, kind)], content).into_response();
        }
        let sources = Arc::clone(&self.sources);
        let (kind, made) = if path == "/map.json" {
            (JSON, self.maps.get(sources, MapQuery::parse(uri.query().unwrap_or_default())).await)
        } else if let Some((_, kind, document, cache)) =
            self.documents.iter().find(|(known, ..)| *known == path)
        {
            (*kind, cache.get(document.make(sources)).await)
        } else {
            let text =
                "there is no such page\nhint: the dashboard is at /, and the metrics are at /metrics\n";
            return (StatusCode::NOT_FOUND, text).into_response();
        };
        match made {
            Ok(content) => ([(header::CONTENT_TYPE, kind)], content).into_response(),
            Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", error.error)).into_response(),
        }
    }
}
