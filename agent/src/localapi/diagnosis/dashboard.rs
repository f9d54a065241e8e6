//! Gives the dashboard and the metrics what the other routes of the local API show, and lets `overlayctl dashboard` reach them.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::Extension;
use axum::http::request::Parts;
use axum::http::{Request, header};
use futures_util::future::BoxFuture;
use overlay_api::{
    ApiError, BackendRow, DASHBOARD_PROTOCOL, Dashboard, EndpointRow, ErrorCode, NodeRow, Status,
};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Service;
use overlayd_kernel::process::tasks;
use tokio::net::TcpListener;

use super::status;
use crate::diagnosis::dashboard::{LocalViews, Server, Sources};
use crate::localapi::Context;
use crate::localapi::cluster::nodes;
use crate::localapi::containers::endpoints;
use crate::localapi::services::backends;
use crate::node::state::MemberHandle;

pub(crate) async fn address(context: Context) -> Result<Dashboard, ApiError> {
    let url = context.config.dashboard_listen.map(|listen| {
        let own = context.member().ok().map(|member| member.address.borrow().addresses.listen);
        let own = own.filter(|own| own.is_ipv4() || listen.is_ipv6()).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let ip = if listen.ip().is_unspecified() { own } else { listen.ip() };
        format!("http://{}/", SocketAddr::new(ip, listen.port()))
    });
    Ok(Dashboard { url })
}

pub(crate) async fn connect(
    (Extension(server), head): (Extension<Arc<Server>>, Parts),
) -> Result<&'static str, ApiError> {
    if head.headers.get(header::UPGRADE).is_none_or(|protocol| protocol != DASHBOARD_PROTOCOL) {
        let error = ApiError::new(
            ErrorCode::Invalid,
            format!("the header `Upgrade: {DASHBOARD_PROTOCOL}` is missing"),
        );
        return Err(error.hint("run `overlayctl dashboard`"));
    }
    tasks::detach(async move {
        if let Ok(stream) = hyper::upgrade::on(Request::from_parts(head, ())).await {
            server.serve_local(stream);
        }
    });
    Ok(DASHBOARD_PROTOCOL)
}

/// Begins to keep this node's history, and serves the clients of `listener`.
pub(crate) fn start(context: &Context, listener: Option<TcpListener>) -> Arc<Server> {
    let Context { config, store, state, connections, events, meter, .. } = context.clone();
    Server::start(
        Sources::new(config, store, state, connections, events, meter, Box::new(context.clone())),
        listener,
    )
}

impl LocalViews for Context {
    fn status(&self) -> BoxFuture<'_, Result<Status, ApiError>> {
        Box::pin(status::status(self.clone()))
    }

    fn nodes(&self, member: &MemberHandle) -> Vec<NodeRow> {
        nodes::rows(self, member)
    }

    fn endpoints(&self, member: &MemberHandle) -> Vec<EndpointRow> {
        endpoints::rows(self, member)
    }

    fn backends(
        &self,
        intent: &Intent,
        view: &View,
        endpoints: &[EndpointRow],
        service: &Service,
    ) -> Vec<BackendRow> {
        backends::rows(intent, view, endpoints, service)
    }
}
