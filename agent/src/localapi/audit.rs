//! The audit log: it logs each request of the local API with its caller. The kernel identifies the process at the
//! socket's other end (`SO_PEERCRED`, unix(7)). Requests that only read are logged at DEBUG.

use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, MatchedPath, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use axum::serve::IncomingStream;
use futures_util::StreamExt as _;
use nix::unistd::{Uid, User};
use overlay_api::http::{RouteInfo, check_values};
use overlay_api::routes::RESTORE_CLUSTER;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::config::SizeLimit;
use overlayd_cluster::follower::SEND_LESS_HINT;
use serde_json::Value;
use tokio::net::UnixListener;
use tracing::{debug, info};

use super::handler::{ErrorResponse, RawBody};

/// The maximum size of the part of a body that is logged, in bytes.
const LOGGED_LIMIT: usize = 512;
/// The replacement for secrets and for cut text in the log.
const REDACTED: &str = "…";

/// The process at the other end of a connection.
#[derive(Debug, Clone, Default)]
pub(super) struct Caller {
    /// The user's name, or the user id if the name is unknown.
    pub(super) user: String,
    /// The process id, or 0 if the process is in another PID namespace that this process cannot see.
    pub(super) pid: i32,
    /// The process's command name, or an empty text if the process has ended.
    pub(super) command: String,
}

impl Connected<IncomingStream<'_, UnixListener>> for Caller {
    fn connect_info(stream: IncomingStream<'_, UnixListener>) -> Self {
        let Ok(peer) = stream.io().peer_cred() else { return Self::default() };
        let pid = peer.pid().unwrap_or_default();
        let command = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        Self { user: user_name(peer.uid()), pid, command: command.trim().to_owned() }
    }
}

fn user_name(uid: u32) -> String {
    match User::from_uid(Uid::from_raw(uid)) {
        Ok(Some(user)) => user.name,
        _ => uid.to_string(),
    }
}

/// What the declarations of the routes say about requests.
#[derive(Clone)]
pub(super) struct Policy {
    routes: Arc<[RouteInfo]>,
}

impl Policy {
    pub(super) fn new(routes: Vec<RouteInfo>) -> Self {
        Self { routes: routes.into() }
    }

    /// `path` is as the route declares it.
    fn route(&self, method: &Method, path: &str) -> Option<&RouteInfo> {
        self.routes.iter().find(|route| route.method.as_str() == method && route.path == path)
    }

    /// Returns whether a request changes nothing and returns no secrets, as a backup does.
    fn is_read_only(&self, method: &Method, path: &str) -> bool {
        self.route(method, path)
            .map_or(method == Method::GET, |route| route.only_reads && !route.gives_secrets)
    }

    /// Returns the part of a request's body that is logged: shortened, and without its secrets. Those of all routes are
    /// replaced, because a client may have mistyped the path.
    fn loggable(&self, body: &[u8]) -> String {
        // As a `Value`, JSON takes many times its size.
        if body.len() > SizeLimit::REQUEST.bytes {
            return format!("a file of {} bytes", body.len());
        }
        let mut text = match serde_json::from_slice::<Value>(body) {
            Ok(mut value) => {
                for secret in self.routes.iter().flat_map(|route| route.secrets) {
                    if let Some(secret) = value.pointer_mut(secret) {
                        *secret = REDACTED.into();
                    }
                }
                value.to_string()
            }
            Err(_) if body.is_empty() => String::new(),
            Err(_) => "not JSON".to_owned(),
        };
        if text.len() > LOGGED_LIMIT {
            text.truncate(text.floor_char_boundary(LOGGED_LIMIT));
            text.push_str(REDACTED);
        }
        text
    }
}

/// A request's line in the log. Dropping it writes the line, so a caller cannot avoid that by hanging up.
struct Entry {
    caller: Caller,
    method: Method,
    path: String,
    is_read_only: bool,
    body: String,
    status: Option<StatusCode>,
}

impl Drop for Entry {
    fn drop(&mut self) {
        let Self { caller: Caller { user, pid, command }, method, path, body, .. } = &*self;
        let status = self.status.map(|status| status.as_u16());
        let message =
            if status.is_some() { "handled a request" } else { "the caller left before the response" };
        if self.is_read_only {
            debug!(%user, pid, %command, %method, path, status, "{message}");
        } else {
            info!(%user, pid, %command, %method, path, %body, status, "{message}");
        }
    }
}

/// Logs a request after it was answered or abandoned.
pub(super) async fn log(
    State(policy): State<Policy>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let declared = request.extensions().get().map_or("", MatchedPath::as_str);
    let takes_file = policy.route(&method, declared).is_some_and(|route| route.takes_file);
    let limit = if takes_file { SizeLimit::FILE_REQUEST } else { SizeLimit::REQUEST };
    let is_read_only = policy.is_read_only(&method, declared);
    let mut entry = Entry { caller, method, path, is_read_only, body: "unreadable".to_owned(), status: None };
    let is_backup = declared == RESTORE_CLUSTER.info.path;
    let (mut parts, body) = request.into_parts();
    let checked = |body: Bytes| if is_backup { Ok(body) } else { check_values(&body).map(|()| body) };
    let body = match read(body, limit).await.and_then(checked) {
        Ok(body) => body,
        Err(error) => {
            entry.status = Some(StatusCode::BAD_REQUEST);
            return ErrorResponse(error).into_response();
        }
    };
    entry.body = policy.loggable(&body);
    parts.extensions.insert(RawBody(body.clone()));
    let response = next.run(Request::from_parts(parts, Body::from(body))).await;
    entry.status = Some(response.status());
    response
}

/// A body that announces too many bytes is refused before the first of them is read.
async fn read(body: Body, limit: SizeLimit) -> Result<Bytes, ApiError> {
    let invalid = |cause: String| {
        ApiError::new(ErrorCode::Invalid, format!("the request's body cannot be read: {cause}"))
    };
    let check = |bytes| limit.check(bytes).map_err(|error| invalid(error.to_string()).hint(SEND_LESS_HINT));
    check(body.size_hint().lower())?;
    let (mut chunks, mut content) = (body.into_data_stream(), Vec::new());
    while let Some(chunk) = chunks.next().await {
        content.extend_from_slice(
            &chunk.map_err(|error| invalid(error.to_string()).hint("send the request again"))?,
        );
        check(content.len() as u64)?;
    }
    Ok(content.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> Policy {
        Policy::new(overlay_api::routes::all().map(|route| route.info).collect())
    }

    fn loggable(body: &[u8]) -> String {
        policy().loggable(body)
    }

    #[test]
    fn secrets_are_not_logged() {
        let body = br#"{"token":"OVL1-aa-bb","manager":"10.0.0.1:2377"}"#;
        assert_eq!(loggable(body), r#"{"manager":"10.0.0.1:2377","token":"…"}"#);
        let body = br#"{"container_info":{"labels":{"password":"x"}}}"#;
        assert_eq!(loggable(body), r#"{"container_info":{"labels":"…"}}"#);
        assert_eq!(loggable(br#"{"backup":{},"content":"x"}"#), r#"{"backup":"…","content":"…"}"#);
    }

    #[test]
    fn reading_a_backup_is_logged_like_a_change() {
        assert!(policy().is_read_only(&Method::GET, "/v1/nodes"));
        assert!(!policy().is_read_only(&Method::GET, "/v1/cluster/backup"));
    }

    #[test]
    fn a_post_is_logged_like_a_change_unless_its_route_only_reads() {
        assert!(policy().is_read_only(&Method::POST, "/v1/flows"));
        for path in ["/v1/flows/flush", "/v1/nodes/{reference}", "/v1/cluster/check-init", "/v1/unknown"] {
            assert!(!policy().is_read_only(&Method::POST, path), "{path}");
        }
    }

    #[test]
    fn long_bodies_are_cut_between_characters() {
        let body = serde_json::to_vec(&"ü".repeat(1000)).unwrap();
        let loggable = loggable(&body);
        assert!(
            loggable.len() <= LOGGED_LIMIT + REDACTED.len() && loggable.ends_with(REDACTED),
            "{loggable}"
        );
    }

    #[test]
    fn a_body_that_is_not_json_is_not_logged() {
        assert_eq!(loggable(b"\xff secret"), "not JSON");
        assert_eq!(loggable(b""), "");
    }
}
