//! Answers the HTTP health checks of load balancers that stand before the hosts.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use overlay_api::model::Availability;
use overlayd_cluster::limits::connections::{ConnectionLimit, PermitHolder};
use overlayd_cluster::listen;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::node::state::AgentState;

const MAX_CONNECTIONS: usize = 256;

/// How long a client has for its one request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The most bytes that are buffered for a client.
const BUFFER_SIZE: usize = 8 << 10;

/// Answers each request alike, whatever its method and path.
pub(crate) async fn serve(listener: TcpListener, state: watch::Receiver<Arc<AgentState>>) {
    let limit = ConnectionLimit::new(MAX_CONNECTIONS);
    loop {
        let (stream, from) = listen::accept(&listener, "health checks").await;
        let (mut permit, state) =
            (limit.acquire(PermitHolder::Unauthenticated(from.ip().into())), state.clone());
        let service = service_fn(move |_| std::future::ready(Ok::<_, Infallible>(respond(&state.borrow()))));
        let mut http = http1::Builder::new();
        http.keep_alive(false).half_close(true).max_buf_size(BUFFER_SIZE);
        let connection = http.serve_connection(TokioIo::new(stream), service);
        tokio::spawn(async move {
            tokio::select! {
                _ = timeout(TIMEOUT, connection) => {}
                () = permit.evicted() => {}
            }
        });
    }
}

fn respond(state: &AgentState) -> Response {
    match obstacle(state) {
        None => "ok\n".into_response(),
        Some(obstacle) => (StatusCode::SERVICE_UNAVAILABLE, format!("{obstacle}\n")).into_response(),
    }
}

/// Why this host should get no clients. The loss of managers or of other nodes is no reason: all hosts would fail together.
fn obstacle(AgentState { member, local, .. }: &AgentState) -> Option<&'static str> {
    let member = member.as_ref().filter(|member| member.manager.borrow().excluded.is_none());
    let availability = member.and_then(|member| Some(member.intent().nodes.get(&member.node)?.availability));
    match availability {
        None => Some("in no cluster"),
        Some(_) if local.shuts_down => Some("shutting down"),
        Some(Availability::Drain) => Some("drained"),
        Some(_) if !local.is_serving => Some("starting"),
        Some(_) => None,
    }
}
