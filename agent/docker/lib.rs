//! Docker's network driver "overlayd", so that `docker run --network mynet` works on every host.
//!
//! This is a process of its own, a client of the agent and of dockerd. Docker needs its drivers all the time: without an answer,
//! containers neither start nor stop. So it keeps running while the agent is replaced, and systemd holds its socket.
//!
//! | module | does |
//! |---|---|
//! | `api` | requests to the agent and to dockerd |
//! | `ipam` | gives containers their addresses |
//! | `driver` | attaches containers to networks |
//! | `containers` | finds the container behind a request, and its labels |
//! | `details` | a container as `docker inspect` shows it |
//! | `names` | the names of a container |
//! | `hosts` | corrects a container's own addresses in its `/etc/hosts` |
//! | `labels` | the service that a container declares |
//! | `follower` | tells the agent of changes to containers |
//! | `way_out` | who gives a container its interface and its default route |
//! | `networks` | creates and removes Docker's networks as the cluster's come and go |
//! | `removal` | tells `docker network rm` from a prune, and finds the containers that need a network |
//! | `restarts` | starts containers that Docker could not restart while the agent was away |
//!
//! Docker tells a driver nothing about the container that it starts (`daemon/libnetwork/docs/remote.md`). Its process exists by
//! then, and its control group has the container's id.

#[expect(missing_docs, reason = "the names are those of Docker's API")]
pub mod api;
#[expect(missing_docs, reason = "the names are those of Docker's API")]
pub mod containers;
#[expect(missing_docs, reason = "the names are those of Docker's API")]
pub mod details;
mod driver;
mod follower;
mod hosts;
mod ipam;
mod labels;
mod names;
mod networks;
pub mod removal;
mod restarts;
mod way_out;

use std::os::fd::FromRawFd as _;
use std::os::unix::net::UnixListener as StdUnixListener;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use overlay_core::config::Config;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tracing::{info, warn};

pub use api::status;
use api::{Agent, Dockerd};
use driver::Driver;
use follower::Follower;

/// The name of the driver. Docker's own driver for Swarm has the name "overlay".
pub const DRIVER: &str = "overlayd";

/// The option of Docker's networks that has the id of the cluster's network.
const NETWORK_OPTION: &str = "overlay.network";

/// The labels and options that the driver reads or writes. `tests/interface` records them.
pub const LABELS: &[&str] =
    &[NETWORK_OPTION, labels::SERVICE, labels::PUBLISH, driver::STATIC_LABEL, way_out::FIRST_LABEL];

/// Where Docker looks for the sockets of plugins.
const SOCKET: &str = "/run/docker/plugins/overlayd.sock";

/// The call by which the agent asks the driver for its status.
const STATUS_CALL: &str = "Overlay.Status";

/// The first descriptor that systemd hands over (sd_listen_fds(3)).
const FIRST_DESCRIPTOR: i32 = 3;

/// Serves Docker's requests, and keeps Docker's networks equal to those of the cluster.
///
/// # Errors
/// The socket cannot be bound.
pub async fn run(config: &Config) -> Result<()> {
    let listener = listener()?;
    let (agent, dockerd) = (Agent::new(&config.socket), Dockerd::new());
    let follower = Follower::new(agent.clone(), dockerd.clone());
    let driver = Arc::new(Driver::new(agent.clone(), dockerd.clone(), Arc::clone(&follower)));
    info!(socket = SOCKET, "serving Docker");
    tokio::spawn(follower.run());
    tokio::spawn(networks::follow(agent, dockerd, Arc::clone(&driver)));
    axum::serve(listener, router(driver)).await.context("serving Docker")
}

/// The socket that systemd has opened, or a new one.
fn listener() -> Result<UnixListener> {
    let is_activated = std::env::var("LISTEN_PID").is_ok_and(|pid| pid == std::process::id().to_string());
    let listener = if is_activated {
        // SAFETY: systemd has opened this descriptor for this process, and nothing else uses it.
        unsafe { StdUnixListener::from_raw_fd(FIRST_DESCRIPTOR) }
    } else {
        let socket = Path::new(SOCKET);
        std::fs::create_dir_all(socket.parent().unwrap_or(socket))?;
        drop(std::fs::remove_file(socket));
        StdUnixListener::bind(socket).with_context(|| format!("cannot bind {SOCKET}"))?
    };
    listener.set_nonblocking(true)?;
    Ok(UnixListener::from_std(listener)?)
}

fn router(driver: Arc<Driver>) -> Router {
    Router::new()
        .route(
            "/Plugin.Activate",
            post(async || answer(json!({"Implements": ["NetworkDriver", "IpamDriver"]}))),
        )
        .fallback(dispatch)
        .with_state(driver)
}

/// Handles a call of either driver. Docker expects an answer with status 200 and the error in it.
async fn dispatch(State(driver): State<Arc<Driver>>, uri: axum::http::Uri, body: Bytes) -> Response {
    let call = uri.path().trim_start_matches('/');
    let result = match call {
        "NetworkDriver.GetCapabilities" => Ok(json!({"Scope": "local", "ConnectivityScope": "global"})),
        "NetworkDriver.CreateNetwork" => run_call(&body, |request| driver.create_network(request)).await,
        "NetworkDriver.CreateEndpoint" => run_call(&body, |request| driver.create_endpoint(request)).await,
        "NetworkDriver.Join" => run_call(&body, |request| driver.join(request)).await,
        "NetworkDriver.EndpointOperInfo" => run_call(&body, |request| driver.complete(request)).await,
        "NetworkDriver.Leave" => run_call(&body, async |request| Ok(driver.leave(&request))).await,
        "NetworkDriver.DeleteEndpoint" => run_call(&body, |request| driver.delete_endpoint(request)).await,
        "NetworkDriver.DeleteNetwork" => {
            run_call(&body, |request| driver.removals.delete_network(&driver.dockerd, request)).await
        }
        "NetworkDriver.ProgramExternalConnectivity"
        | "NetworkDriver.RevokeExternalConnectivity"
        | "NetworkDriver.DiscoverNew"
        | "NetworkDriver.DiscoverDelete" => Ok(json!({})),
        "IpamDriver.GetCapabilities" => Ok(json!({"RequiresMACAddress": false})),
        "IpamDriver.GetDefaultAddressSpaces" => {
            Ok(json!({"LocalDefaultAddressSpace": DRIVER, "GlobalDefaultAddressSpace": DRIVER}))
        }
        "IpamDriver.RequestPool" => run_call(&body, |request| driver.request_pool(request)).await,
        "IpamDriver.RequestAddress" => run_call(&body, |request| driver.request_address(request)).await,
        "IpamDriver.ReleaseAddress" => {
            run_call(&body, async |request| driver.release_address(&request)).await
        }
        "IpamDriver.ReleasePool" => Ok(json!({})),
        STATUS_CALL => Ok(json!(driver.status())),
        _ => return StatusCode::NOT_FOUND.into_response(),
    };
    answer(result.unwrap_or_else(|error| {
        let error = restarts::describe(&error);
        warn!(call, error, "a call of Docker failed");
        // Each kind of driver has its own name for the field.
        json!({"Err": error, "Error": error})
    }))
}

async fn run_call<Q, F>(body: &Bytes, call: impl FnOnce(Q) -> F) -> Result<Value>
where
    Q: DeserializeOwned,
    F: Future<Output = Result<Value>>,
{
    call(serde_json::from_slice(body).context("an unknown request of Docker")?).await
}

fn answer(value: Value) -> Response {
    axum::Json(value).into_response()
}
