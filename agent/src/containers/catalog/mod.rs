//! Serves [`overlay_core::containers::catalog`] on a Unix socket, so that one proxy finds the containers of all nodes. It reads only
//! what this node knows, and so needs neither Docker nor a manager.
//!
//! | module | does |
//! |---|---|
//! | `socket` | opens the socket, and keeps it across restarts |
//! | `access` | decides which clients may read |
//! | `catalogs` | makes the catalog of the agent's state, when a client needs it |
//! | `connection` | answers the requests of one client |

pub(crate) mod access;
mod catalogs;
mod connection;
pub(crate) mod socket;

use std::sync::Arc;

use overlay_core::config::Config;
use overlayd_cluster::limits::acceptor::Acceptor;
use overlayd_kernel::process::tasks;
use tokio::sync::watch;
use tracing::warn;

use self::catalogs::Catalogs;
use crate::node::state::AgentState;

/// Starts to serve. A failure is only logged: the node's traffic must not depend on this socket.
pub fn start(config: &Config, state: watch::Receiver<Arc<AgentState>>) {
    match socket::open(config) {
        Ok(listener) => {
            let catalogs = Catalogs::new(config.label_prefixes.clone(), state);
            // With a group, the socket's mode keeps the others out.
            let guarded = config.docker_api_group.is_none().then(|| config.docker_api_path());
            let serve = move |stream| connection::serve(stream, catalogs.clone(), guarded.clone());
            tasks::spawn("catalog", Acceptor::new("Docker's API", None).run(listener, serve));
        }
        Err(error) => warn!(
            socket = %config.docker_api_path().display(),
            error = format!("{error:#}"),
            hint = "check the settings docker_api_socket and docker_api_group", "proxies cannot find containers on this node"
        ),
    }
}
