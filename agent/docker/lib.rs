//! Docker's network driver "overlayd", so that `docker run --network mynet` works on every host.
//!
//! This is a process of its own, a client of the agent and of dockerd. Docker needs its drivers all the time: without an answer,
//! containers neither start nor stop. So it keeps running while the agent is replaced, and systemd holds its socket.
//!
//! The driver decides nothing about a container: it translates each call into a step of [`overlay_core::containers::life`].
//!
//! | module | does |
//! |---|---|
//! | `calls` | the bodies of Docker's calls |
//! | `driver` | answers the calls about containers |
//! | `pools` | answers the calls that create a network |
//! | `follower` | tells the agent of changes to containers |
//! | `networks` | creates and removes Docker's networks as the cluster's come and go |
//! | `removal` | tells `docker network rm` from a prune, and finds the containers that need a network |
//! | `restarts` | starts containers that Docker could not restart while the agent was away |
//! | `processes` | finds the container behind a call |
//! | `hosts` | corrects a container's own addresses in its `/etc/hosts` |
//! | `containers`, `details` | a container as `docker ps` and as `docker inspect` show it |
//! | `names` | the names of a container |
//! | `api` | requests to the agent and to dockerd |
//! | `activation` | keeps these requests from starting a stopped Docker |
//! | `events` | follows Docker's events, for the driver and for the agent |
//! | `inspection` | what the agent asks Docker about containers |
//! | `restricted` | follows the containers with a list of clients for the agent |
//! | `spares` | lists, starts and stops spares for the agent |

mod activation;
mod api;
mod calls;
mod containers;
mod details;
mod driver;
mod events;
mod follower;
mod hosts;
mod inspection;
mod names;
mod networks;
mod pools;
mod processes;
mod removal;
mod restarts;
mod restricted;
mod spares;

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
use overlay_api::model::{Bandwidth, Direction, EGRESS_LABEL, IDENTITY_LABEL, TAG_LABEL};
use overlay_api::model::{
    FIRST_LABEL, IFNAME_PREFIX_LABEL, IFNAME_PREFIX_OPTION, INHERITED_LABEL, STATIC_LABEL,
};
use overlay_core::config::Config;
use overlay_core::containers::own_data::PER_HOST;
use overlay_core::services::declared::{
    EMPTY_LABEL, HOST_BITS_LABEL, IMAGE_LABELS_LABEL, MISSPELLED_LABEL, PUBLISH_LABEL, SERVICE_LABEL,
};
use overlay_core::spares::SPARE_LABEL;
use overlayd_kernel::process::tasks;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tracing::{info, warn};

use api::{Dockerd, is_transient};
use driver::Driver;
use follower::Follower;

pub use api::{Agent, DOCKERD, is_answering, is_installed, status, update_networks};
pub use events::{ContainerEvent, EventHandler, follow};
pub use inspection::{Inspection, RunningContainer, identity_labels, inspect, running_containers};
pub use removal::containers_in;
pub use restricted::Restricted;
pub use spares::{SpareContainer, failed_services, stop};

/// The name of the driver. Docker's own driver for Swarm has the name "overlay".
pub const DRIVER: &str = "overlayd";

/// The option of Docker's networks that has the id of the cluster's network.
const NETWORK_OPTION: &str = "overlay.network";

/// The labels and options that the driver reads or writes, besides those of a service's options. `tests/interface` records them.
pub const LABELS: &[&str] = &[
    NETWORK_OPTION,
    SERVICE_LABEL,
    PUBLISH_LABEL,
    IMAGE_LABELS_LABEL,
    INHERITED_LABEL,
    MISSPELLED_LABEL,
    EMPTY_LABEL,
    HOST_BITS_LABEL,
    IDENTITY_LABEL,
    TAG_LABEL,
    Bandwidth::label(Direction::In),
    Bandwidth::label(Direction::Out),
    EGRESS_LABEL,
    STATIC_LABEL,
    FIRST_LABEL,
    IFNAME_PREFIX_OPTION,
    IFNAME_PREFIX_LABEL,
    PER_HOST.0,
    SPARE_LABEL,
    overlay_core::services::declared::DOCKER_PORTS_LABEL,
    overlay_core::services::families::LABEL,
];

/// Where Docker looks for the sockets of plugins.
const SOCKET: &str = "/run/docker/plugins/overlayd.sock";

/// The call by which the agent asks the driver for its status.
const STATUS_CALL: &str = "Overlay.Status";

/// The call by which the agent waits until Docker has the networks that the agent knows now.
const UPDATE_CALL: &str = "Overlay.UpdateNetworks";

/// The first descriptor that systemd hands over (sd_listen_fds(3)).
const FIRST_DESCRIPTOR: i32 = 3;

/// Serves Docker's requests, and keeps Docker's networks equal to those of the cluster.
///
/// # Errors
/// The socket cannot be bound.
pub async fn run(config: &Config) -> Result<()> {
    let listener = listener()?;
    let agent = Agent::new(&config.socket);
    let dockerd = Dockerd::new();
    let follower = Follower::new(agent.clone(), dockerd.clone());
    let driver = Arc::new(Driver::new(agent, dockerd, Arc::clone(&follower)));
    info!(socket = SOCKET, "serving Docker");
    tasks::spawn("Docker events", follow(follower));
    tasks::spawn("Docker networks", networks::follow(Arc::clone(&driver)));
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
        "NetworkDriver.EndpointOperInfo" => run_call(&body, |request| driver.hand_over(request)).await,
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
        // A container that stops keeps its addresses, and a start that fails has given them back.
        "IpamDriver.ReleaseAddress" | "IpamDriver.ReleasePool" => Ok(json!({})),
        STATUS_CALL => Ok(json!(driver.status())),
        UPDATE_CALL => {
            driver.update_networks().await;
            Ok(Value::Null)
        }
        _ => return StatusCode::NOT_FOUND.into_response(),
    };
    answer(result.unwrap_or_else(|error| {
        driver.memory.lock().has_resumed &= !is_transient(&error);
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
