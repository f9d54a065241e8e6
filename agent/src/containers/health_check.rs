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
use overlayd_cluster::limits::acceptor::Acceptor;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::node::state::AgentState;

/// How long a client has for its one request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The most bytes that are buffered for a client.
const BUFFER_SIZE: usize = 8 << 10;

/// Answers each request alike, whatever its method and path.
pub(crate) async fn serve(listener: TcpListener, state: watch::Receiver<Arc<AgentState>>) {
    let serve = move |stream| {
        let state = state.clone();
        let service = service_fn(move |_| std::future::ready(Ok::<_, Infallible>(respond(&state.borrow()))));
        let mut http = http1::Builder::new();
        http.keep_alive(false).half_close(true).max_buf_size(BUFFER_SIZE);
        http.serve_connection(TokioIo::new(stream), service)
    };
    Acceptor::new("health checks", Some(TIMEOUT)).run(listener, serve).await;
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
