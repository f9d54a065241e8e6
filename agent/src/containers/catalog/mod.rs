//! Serves [`overlay_core::containers::catalog`] on a Unix socket, so that one proxy finds the containers of all nodes. It reads only
//! what this node knows, and so needs neither Docker nor a manager.
//!
//! | module | does |
//! |---|---|
//! | `socket` | opens the socket, and keeps it across restarts |
//! | `catalogs` | makes the catalog of the agent's state, when a client needs it |
//! | `connection` | answers the requests of one client |

mod catalogs;
mod connection;
pub(crate) mod socket;

use std::sync::Arc;

use overlay_core::config::Config;
use overlayd_cluster::limits::connections::{ConnectionLimit, PermitHolder};
use overlayd_cluster::listen::ACCEPT_RETRY_INTERVAL;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tracing::{debug, warn};

use self::catalogs::Catalogs;
use crate::node::state::AgentState;

/// How many connections may be open. Beyond that, the user with the most loses the oldest one.
const MAX_CONNECTIONS: usize = 256;

/// Starts to serve. A failure is only logged: the node's traffic must not depend on this socket.
pub fn start(config: &Config, state: watch::Receiver<Arc<AgentState>>) {
    match socket::open(config) {
        Ok(listener) => {
            tokio::spawn(serve(listener, Catalogs::new(config.label_prefixes.clone(), state)));
        }
        Err(error) => warn!(
            socket = %config.docker_api_path().display(),
            error = format!("{error:#}"),
            hint = "check the settings docker_api_socket and docker_api_group", "proxies cannot find containers on this node"
        ),
    }
}

async fn serve(listener: UnixListener, catalogs: Catalogs) {
    let limit = ConnectionLimit::new(MAX_CONNECTIONS);
    loop {
        let accepted =
            listener.accept().await.and_then(|(stream, _)| Ok((stream.peer_cred()?.uid(), stream)));
        let (user, stream) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, listener = "Docker's API", "cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
                continue;
            }
        };
        let (mut permit, served) =
            (limit.acquire(PermitHolder::User(user)), connection::serve(stream, catalogs.clone()));
        tokio::spawn(async move {
            tokio::select! {
                result = served => debug!(user, ?result, "a connection to Docker's API has ended"),
                () = permit.evicted() => debug!(user, "too many connections to Docker's API are open"),
            }
        });
    }
}
