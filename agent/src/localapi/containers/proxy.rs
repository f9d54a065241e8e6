//! Connects clients of the local API to containers, for `overlayctl proxy`.
//!
//! The agent connects from an endpoint of its own, in a namespace of its own. So the host needs no route, subnets may overlap, and
//! policies judge the connection as any other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{Request, header};
use hyper_util::rt::TokioIo;
use overlay_api::model::{EndpointId, NetworkId, Protocol};
use overlay_api::{ApiError, ErrorCode, PROXY_PROTOCOL, ProxyTarget};
use overlay_core::cluster::facts::NodeView;
use overlay_core::cluster::model::Network;
use overlay_core::containers::exposure;
use overlay_core::containers::names::Directory;
use overlay_core::diagnosis::trace::{Host, Target};
use overlayd_kernel::netns::{self, OwnNamespace};
use overlayd_kernel::process::tasks;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{sleep, timeout};

use super::endpoints;
use crate::error::internal;
use crate::localapi::Context;

/// How long an endpoint stays after its last connection.
const LINGER: Duration = Duration::from_secs(60);
/// How long each address of a target may take to answer, and how many are tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_ADDRESSES: usize = 3;
/// The pause after which an idle connection is probed, so that its flows stay and a container that has gone is noticed.
const KEEPALIVE: Duration = Duration::from_secs(60);
const MAX_CONNECTIONS: usize = 256;

static CONNECTIONS: Semaphore = Semaphore::const_new(MAX_CONNECTIONS);

/// The agent's endpoints, by their networks.
pub(crate) type Visitors = Mutex<BTreeMap<NetworkId, Weak<Visitor>>>;

/// An endpoint of the agent. It is withdrawn when its namespace is gone.
pub(crate) struct Visitor {
    namespace: OwnNamespace,
    endpoint: EndpointId,
}

pub(crate) async fn prepare(context: Context, target: String) -> Result<ProxyTarget, ApiError> {
    let (network, addresses) = find(&context, &target)?;
    tasks::detach(linger(visit(&context, &network).await?));
    Ok(ProxyTarget::new(network.name, addresses))
}

pub(crate) async fn connect(
    (context, head): (Context, Parts),
    target: String,
) -> Result<&'static str, ApiError> {
    if head.headers.get(header::UPGRADE).is_none_or(|protocol| protocol != PROXY_PROTOCOL) {
        let error =
            ApiError::new(ErrorCode::Invalid, format!("the header `Upgrade: {PROXY_PROTOCOL}` is missing"));
        return Err(error.hint("run `overlayctl proxy`"));
    }
    let (network, addresses) = find(&context, &target)?;
    let permit = CONNECTIONS.try_acquire().map_err(|_| {
        ApiError::new(
            ErrorCode::Unavailable,
            format!("this node carries {MAX_CONNECTIONS} connections of proxies already"),
        )
        .hint("close some, or use `overlayctl network expose` for so many")
    })?;
    let visitor = visit(&context, &network).await?;
    let server = visitor.connect(&target, &addresses).await;
    let mut server = server.inspect_err(|_| drop(tasks::detach(linger(Arc::clone(&visitor)))))?;
    tasks::detach(async move {
        if let Ok(client) = hyper::upgrade::on(Request::from_parts(head, ())).await {
            tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut server).await.ok();
        }
        drop((server, permit));
        linger(visitor).await;
    });
    Ok(PROXY_PROTOCOL)
}

/// Each connection looks the target up anew, so it finds a container that was replaced.
fn find(context: &Context, target: &str) -> Result<(Network, Vec<SocketAddr>), ApiError> {
    let (state, member) = (context.state(), context.member()?);
    let intent = member.intent();
    if !intent.is_manager(member.node) {
        let manager = intent.managers().next().map_or("MANAGER", |node| &node.hostname);
        return Err(ApiError::new(
            ErrorCode::Forbidden,
            "this node is a worker, and only a manager connects to containers",
        )
        .hint(format!("run `overlayctl -H ssh://{manager} proxy {target}`")));
    }
    let (host, port) = match target.parse() {
        Ok(Target { host: Host::Name(name), port: Some((Protocol::Tcp, port)) }) => (name, port),
        Ok(Target { host: Host::Address(ip), port: Some((Protocol::Tcp, port)) }) => (ip.to_string(), port),
        _ => {
            let error =
                ApiError::new(ErrorCode::Invalid, format!("{target:?} is not a name with a port of TCP"));
            return Err(error.hint("write it as db:5432, db.shop:5432 or 10.1.0.5:80"));
        }
    };
    let endpoints = state.attachments.iter().map(|(id, it)| (*id, it.endpoint.clone())).collect();
    let (mut directory, own) =
        (Directory::default(), Arc::new(NodeView { endpoints, ..NodeView::default() }));
    directory.update(&intent, &member.snapshot().view, member.node, &own);
    let zone = format!(".{}", context.config.dns_zone.trim_end_matches('.'));
    let (network, addresses) = directory.locate(host.trim_end_matches('.').trim_end_matches(&zone))?;
    Ok((network.clone(), addresses.into_iter().take(MAX_ADDRESSES).map(|ip| (ip, port).into()).collect()))
}

/// The agent's endpoint in a network. It is attached if there is none.
async fn visit(context: &Context, network: &Network) -> Result<Arc<Visitor>, ApiError> {
    let (member, mut visitors) = (context.member()?, context.visitors.lock().await);
    visitors.retain(|_, it| {
        it.upgrade().is_some_and(|it| context.state().attachments.contains_key(&it.endpoint))
    });
    if let Some(visitor) = visitors.get(&network.id).and_then(Weak::upgrade) {
        return Ok(visitor);
    }
    let namespace = OwnNamespace::new().await.map_err(internal)?;
    let request = exposure::request_of_proxy(network, &member.intent().hostname(member.node));
    let row = endpoints::attach_to(context, &member, &request, namespace.netns.clone()).await?;
    let visitor = Arc::new(Visitor { namespace, endpoint: row.endpoint.id });
    visitors.insert(network.id, Arc::downgrade(&visitor));
    Ok(visitor)
}

async fn linger(_visitor: Arc<Visitor>) {
    sleep(LINGER).await;
}

impl Visitor {
    async fn connect(&self, target: &str, addresses: &[SocketAddr]) -> Result<TcpStream, ApiError> {
        let mut cause = String::new();
        for &address in addresses {
            let open = move || Ok(if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?);
            let socket = netns::run_in(&self.namespace.netns, open).await.map_err(internal)?;
            SockRef::from(&socket)
                .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))
                .map_err(internal)?;
            socket.set_nodelay(true).map_err(internal)?;
            match timeout(CONNECT_TIMEOUT, socket.connect(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => cause = format!("{address}: {error}"),
                Err(_) => cause = format!("{address} does not answer"),
            }
        }
        Err(ApiError::new(ErrorCode::Unavailable, format!("cannot connect to {target}: {cause}")).hint(format!(
            "see that its program listens there; `overlayctl policy check host {target}` tells whether a policy denies it"
        )))
    }
}
