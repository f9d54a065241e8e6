//! Requests to the agent and to dockerd: HTTP with JSON bodies over Unix sockets.

use std::collections::BTreeMap;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use overlay_api::http::{Call, CallError, Json};
use overlay_api::model::{ImageLabels, Labels, Name, Network, NetworkId};
use overlay_api::text::Hinted;
use overlay_api::{ApiError, ContainerStep, DockerStatus, EndpointRow, routes};
use overlay_core::diagnosis::stall;
use overlay_core::services::declared::ContainerLabels;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout_at};

use super::activation::would_start_docker;
use super::{DRIVER, SOCKET, STATUS_CALL, UPDATE_CALL};

/// Docker waits without limit for a driver, and holds locks meanwhile. After a boot, though, it starts containers before the agent is
/// ready, and does not try again.
const TIMEOUT: Duration = Duration::from_secs(10);
/// This long before the end of that time, the driver asks for the status of the agent, to tell who is late.
const STATUS_TIME: Duration = Duration::from_secs(3);
/// The pause between tries.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How long `status` waits for the driver.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a command that adds or takes networks waits for Docker.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The socket of dockerd.
pub const DOCKERD: &str = "/run/docker.sock";

/// How the agents of all releases begin their error for a route that they lack.
const NO_SUCH_PATH: &str = "the local API has no path";

/// A server on a Unix socket.
#[derive(Clone)]
struct Server {
    socket: Arc<PathBuf>,
    /// What nobody hears from if it does not answer, and what to do.
    name: &'static str,
    hint: &'static str,
    /// Whether it is stopped, although its socket accepts connections.
    is_stopped: fn() -> bool,
}

impl Server {
    /// Sends a request, and returns the response, whatever its status is.
    async fn request(&self, method: &str, path: &str, body: Vec<u8>) -> Result<Response<Incoming>> {
        let connect = || Hinted::new(format!("{} does not answer", self.name), self.hint);
        if (self.is_stopped)() {
            return Err(std::io::Error::other("it is stopped")).with_context(connect);
        }
        let stream = UnixStream::connect(&*self.socket).await.with_context(connect)?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(path).header("Host", "localhost");
        let request =
            request.header("Content-Type", "application/json").body(Full::new(Bytes::from(body)))?;
        sender.send_request(request).await.with_context(connect)
    }

    async fn open(&self, method: Method, path: &str, body: &impl Serialize) -> Result<Response<Incoming>> {
        let body = match method {
            Method::POST => serde_json::to_vec(body)?,
            _ => Vec::new(),
        };
        let response = self.request(method.as_str(), path, body).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status();
        let answer = response.into_body().collect().await?.to_bytes();
        Err(explain(status, &answer))
    }

    /// Sends a request. While the server is not there or not ready, it tries again.
    async fn send<A: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<A> {
        self.retry(|| self.exchange(&method, path, body)).await
    }

    async fn retry<A, F: Future<Output = Result<A>>>(&self, attempt: impl Fn() -> F) -> Result<A> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match timeout_at(deadline, attempt()).await {
                Ok(Err(error)) if is_transient(&error) && Instant::now() + RETRY_INTERVAL < deadline => {
                    sleep(RETRY_INTERVAL).await;
                }
                Ok(result) => return result,
                Err(_) => {
                    let name = self.name;
                    let seconds = TIMEOUT.as_secs();
                    let hint = self.hint;
                    let text =
                        Hinted::new(format!("{name} did not answer within {seconds} s"), hint).to_string();
                    bail!(std::io::Error::new(std::io::ErrorKind::TimedOut, text))
                }
            }
        }
    }

    async fn exchange<A: DeserializeOwned>(
        &self,
        method: &Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<A> {
        let answer = self.open(method.clone(), path, body).await?.into_body().collect().await?.to_bytes();
        let answer = if answer.is_empty() { b"null".as_slice() } else { &answer };
        serde_json::from_slice(answer).with_context(|| format!("{path}: an unknown answer of {}", self.name))
    }
}

/// An answer with an error.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Refused {
    status: StatusCode,
    text: String,
}

/// Whether nobody listens on the socket, or the server has ended, or cannot answer yet.
pub(crate) fn is_transient(error: &anyhow::Error) -> bool {
    error.is::<std::io::Error>() || error.is::<hyper::Error>() || is_unavailable(error)
}

/// Whether the server runs, and has said that something else keeps it from the request for now.
pub(crate) fn is_unavailable(error: &anyhow::Error) -> bool {
    has_status(error, StatusCode::SERVICE_UNAVAILABLE)
}

fn is_timeout(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == std::io::ErrorKind::TimedOut)
}

/// Whether the server has no such thing.
pub(crate) fn is_missing(error: &anyhow::Error) -> bool {
    has_status(error, StatusCode::NOT_FOUND)
}

fn has_status(error: &anyhow::Error, status: StatusCode) -> bool {
    error.downcast_ref::<Refused>().is_some_and(|refused| refused.status == status)
}

/// The error in an answer of dockerd.
fn explain(status: StatusCode, answer: &[u8]) -> anyhow::Error {
    let answer: Value = serde_json::from_slice(answer).unwrap_or_default();
    let text = answer["message"].as_str().unwrap_or("an error without a text");
    anyhow!(Refused { status, text: text.to_owned() })
}

/// The error in an answer of the agent. An agent that is older than this driver counts as one that is not ready: that happens if
/// the driver restarts in the middle of an upgrade, and the agent follows within seconds.
fn refusal(status: StatusCode, ApiError { error, hint, .. }: ApiError) -> anyhow::Error {
    if status == StatusCode::NOT_FOUND && error.starts_with(NO_SUCH_PATH) {
        let hint = "run `systemctl restart overlayd overlayd-docker`; if the agent runs in a container, copy the driver from its image";
        let text = Hinted::new("the agent is older than Docker's driver", hint).to_string();
        return anyhow!(Refused { status: StatusCode::SERVICE_UNAVAILABLE, text });
    }
    let text = hint.map(|hint| Hinted::new(error.clone(), hint).to_string()).unwrap_or(error);
    anyhow!(Refused { status, text })
}

/// The agent of this host.
#[derive(Clone)]
pub struct Agent(Server);

impl Agent {
    /// A client of the agent at this socket.
    pub fn new(socket: &Path) -> Self {
        let hint = "start it with `systemctl start overlayd`";
        Self(Server {
            socket: Arc::new(socket.to_owned()),
            name: "Overlay's agent",
            hint,
            is_stopped: || false,
        })
    }

    /// The cluster's networks, as far as this node knows them.
    pub(crate) async fn networks(&self) -> Result<Vec<Network>> {
        self.call(routes::LIST_LOCAL_NETWORKS.request()).await
    }

    pub(crate) async fn endpoints(&self) -> Result<Vec<EndpointRow>> {
        self.call(routes::LIST_LOCAL_ENDPOINTS.request()).await
    }

    /// What the labels of images count for in the cluster.
    pub(crate) async fn image_labels(&self) -> Result<ImageLabels> {
        Ok(self.call(routes::CLUSTER_OPTIONS.request()).await?.image_labels())
    }

    pub(crate) async fn step(&self, step: &ContainerStep) -> Result<Option<EndpointRow>> {
        self.call(routes::TAKE_CONTAINER_STEP.request(step)).await
    }

    pub(crate) async fn remove_unused_network(&self, network: NetworkId) -> Result<()> {
        self.call(routes::REMOVE_UNUSED_NETWORK.request(&network.to_string())).await.map(drop)
    }

    /// Sends a request. While the agent is not there or not ready, it tries again.
    ///
    /// # Errors
    /// The agent refuses, or does not answer within ten seconds.
    pub async fn call<T: DeserializeOwned, InAgent>(&self, call: Call<Json<T, InAgent>>) -> Result<T> {
        let mut status = None;
        let ask_for_status = async {
            sleep(TIMEOUT - STATUS_TIME).await;
            status = self.exchange(&routes::STATUS.request()).await.ok();
            pending().await
        };
        let result = tokio::select! {
            result = self.0.retry(|| self.exchange(&call)) => result,
            never = ask_for_status => never,
        };
        match (result, status) {
            // An agent that has given its status is not the part that hangs.
            (Err(error), Some(status)) if is_timeout(&error) => {
                let text = stall::explain(TIMEOUT, status.manager.as_ref()).to_string();
                bail!(Refused { status: StatusCode::SERVICE_UNAVAILABLE, text })
            }
            (result, _) => result,
        }
    }

    async fn exchange<T: DeserializeOwned, InAgent>(&self, call: &Call<Json<T, InAgent>>) -> Result<T> {
        let response = self.0.request(call.method.as_str(), &call.target, call.body.clone()).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        call.read(status.as_u16(), &body).map_err(|error| match error {
            CallError::Refused(error) => refusal(status, error),
            CallError::Invalid(cause) => {
                anyhow!("{}: an unknown answer of {}: {cause}", call.target, self.0.name)
            }
        })
    }
}

/// Docker's daemon. Only requests that take none of its locks may be sent while it waits for the driver.
#[derive(Clone)]
pub(crate) struct Dockerd(Server);

impl Dockerd {
    pub(crate) fn new() -> Self {
        let hint = "start it with `systemctl start docker`";
        let is_stopped = || would_start_docker(DOCKERD);
        Self(Server { socket: Arc::new(on_host(DOCKERD)), name: "Docker", hint, is_stopped })
    }

    /// The daemon, if this host has one.
    pub(crate) fn find() -> Option<Self> {
        on_host(DOCKERD).exists().then(Self::new)
    }

    /// The containers whose id or name the filter selects, running or not. This takes no lock.
    pub(crate) async fn containers<A: DeserializeOwned>(&self, filters: &Value) -> Result<A> {
        self.0.send(Method::GET, &format!("/containers/json?all=1&filters={}", encode(filters)), &()).await
    }

    /// A container with all details. Docker answers only when no other request changes the container, so a call of Docker must not
    /// wait for this.
    pub(crate) async fn inspect<A: DeserializeOwned>(&self, id: &str) -> Result<A> {
        self.0.send(Method::GET, &format!("/containers/{id}/json"), &()).await
    }

    /// The labels of a container that has `all` of these, and the image with this id. The image may be gone.
    pub(crate) async fn labels<'a>(&self, all: &'a Labels, image: &str) -> Result<ContainerLabels<'a>> {
        if !ContainerLabels::matter(all) {
            return Ok(ContainerLabels::new(all, &Labels::new()));
        }
        let mut image: Value = self.0.send(Method::GET, &format!("/images/{image}/json"), &()).await?;
        let of_image = image.pointer_mut("/Config/Labels").map(Value::take).unwrap_or_default();
        let of_image = serde_json::from_value::<Option<Labels>>(of_image)?.unwrap_or_default();
        Ok(ContainerLabels::new(all, &of_image).on(image["Architecture"].as_str().unwrap_or_default()))
    }

    pub(crate) async fn start(&self, id: &str) -> Result<()> {
        self.0.send::<Value>(Method::POST, &format!("/containers/{id}/start"), &()).await.map(drop)
    }

    /// Sends `start` or `stop` once, and waits without a limit: a container may take minutes to stop.
    pub(crate) async fn switch(&self, id: &str, verb: &str) -> Result<()> {
        match self.0.exchange::<Value>(&Method::POST, &format!("/containers/{id}/{verb}"), &()).await {
            Err(error) if !has_status(&error, StatusCode::NOT_MODIFIED) => Err(error),
            _ => Ok(()),
        }
    }

    /// What happens to containers and networks from now on, if it is one of these actions.
    pub(crate) async fn events(&self, actions: &[&str]) -> Result<Incoming> {
        let path = format!(
            "/events?filters={}",
            encode(&json!({"type": ["container", "network"], "event": actions}))
        );
        Ok(self.0.open(Method::GET, &path, &()).await?.into_body())
    }

    /// The networks of this driver.
    pub(crate) async fn networks<A: DeserializeOwned>(&self) -> Result<A> {
        let filters = json!({"driver": [DRIVER]});
        self.0.send(Method::GET, &format!("/networks?filters={}", encode(&filters)), &()).await
    }

    /// The network with this name, of any driver.
    pub(crate) async fn network<A: DeserializeOwned>(&self, name: &Name) -> Result<A> {
        self.0.send(Method::GET, &format!("/networks/{name}"), &()).await
    }

    pub(crate) async fn create_network<A: DeserializeOwned>(&self, request: &Value) -> Result<A> {
        self.0.send(Method::POST, "/networks/create", request).await
    }

    pub(crate) async fn connect(&self, network: &str, request: &Value) -> Result<()> {
        self.0.send::<Value>(Method::POST, &format!("/networks/{network}/connect"), request).await.map(drop)
    }

    /// Prunes the networks with a label that none has. Docker refuses that while another prune runs. There is only one try: a later
    /// one would say nothing about this moment.
    pub(crate) async fn prune_nothing(&self) -> Result<()> {
        let filters = json!({"label": [format!("{DRIVER}.nothing={:032x}", rand::random::<u128>())]});
        let path = format!("/networks/prune?filters={}", encode(&filters));
        self.0.exchange::<Value>(&Method::POST, &path, &json!({})).await.map(drop)
    }

    pub(crate) async fn remove_network(&self, id: &str) -> Result<()> {
        self.0.send::<Value>(Method::DELETE, &format!("/networks/{id}"), &()).await.map(drop)
    }
}

/// Whether this host has Docker's socket.
pub fn is_installed() -> bool {
    Dockerd::find().is_some()
}

/// Whether this host's Docker answers within this time. The request takes none of its locks.
pub async fn is_answering(limit: Duration) -> bool {
    let Dockerd(server) = Dockerd::new();
    let ping = server.retry(|| server.request("GET", "/_ping", Vec::new()));
    timeout_at(Instant::now() + limit, ping).await.is_ok_and(|response| response.is_ok())
}

/// What the network driver says about this host's Docker, if there is one.
pub async fn status() -> Option<DockerStatus> {
    Dockerd::find()?;
    Some(call_driver(STATUS_CALL, DRIVER_TIMEOUT).await.unwrap_or(DockerStatus::NoDriver))
}

/// Waits until this host's Docker, if it runs, has the cluster's networks. [`status`] tells why it lacks one.
pub async fn update_networks() {
    call_driver::<()>(UPDATE_CALL, UPDATE_TIMEOUT).await;
}

async fn call_driver<A: DeserializeOwned>(call: &str, limit: Duration) -> Option<A> {
    let driver =
        Server { socket: Arc::new(on_host(SOCKET)), name: "the driver", hint: "", is_stopped: || false };
    let path = format!("/{call}");
    timeout_at(Instant::now() + limit, driver.exchange(&Method::POST, &path, &())).await.ok()?.ok()
}

/// The path of a socket of the host, also if this program runs in a container.
fn on_host(socket: &str) -> PathBuf {
    let [here, outside] = [socket.to_owned(), format!("/proc/1/root{socket}")].map(PathBuf::from);
    if !here.exists() && outside.exists() { outside } else { here }
}

/// A network as Docker shows it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct DockerNetwork {
    pub(crate) id: String,
    #[serde(default)]
    pub(crate) options: BTreeMap<String, String>,
    #[serde(default)]
    pub(crate) labels: Option<Labels>,
}

/// Percent-encodes all but letters and digits.
fn encode(value: &Value) -> String {
    utf8_percent_encode(&value.to_string(), NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use overlay_api::ErrorCode;

    use super::*;

    #[test]
    fn the_driver_waits_for_an_agent_that_lacks_its_route() {
        let not_found = |text| refusal(StatusCode::NOT_FOUND, ApiError::new(ErrorCode::NotFound, text));
        let older = not_found("the local API has no path POST /v1/local/container-steps");
        assert!(is_transient(&older) && older.to_string().contains("systemctl restart overlayd"), "{older}");
        assert!(!is_transient(&not_found("the cluster does not have this network")));
    }

    #[tokio::test]
    async fn a_request_that_waits_for_a_manager_is_not_blamed_on_the_agent() {
        let status = axum::Json(json!({
            "version": "0.2.0", "hostname": "n2", "ready": false, "waiting_for": [], "intent_version": 0,
            "manager": {"addr": "10.0.0.1:2377", "reachable": false}, "nodes_alive": 1, "nodes_total": 2, "networks": 0,
            "endpoints_local": 0, "endpoints_total": 0, "failures": [], "drops": {},
        }));
        let router = axum::Router::new()
            .route(routes::STATUS.info.path, axum::routing::get(|| async { status }))
            .fallback(pending::<()>);
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("agent.sock");
        tokio::spawn(axum::serve(tokio::net::UnixListener::bind(&socket).unwrap(), router).into_future());
        let error = Agent::new(&socket).networks().await.unwrap_err();
        let told = crate::restarts::describe(&error);
        assert!(
            is_transient(&error) && told.starts_with("Overlay is not ready: the manager at 10.0.0.1:2377"),
            "{told}"
        );
    }
}
