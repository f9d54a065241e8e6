//! What the agent does for encryption, beside the reconciler's steps for the tunnel.
//!
//! | module | does |
//! |---|---|
//! | [`keys`] | keeps this node's private key |
//! | `host` | finds out whether this host can have a tunnel |
//! | `announcement` | tells the managers this node's public key |
//! | `readiness` | answers whether this node has reached a stage, and asks the others |
//! | `steward` | on the leader: begins the next step of a change, and records where the nodes behind NAT are |

mod announcement;
mod host;
pub mod keys;
mod readiness;
mod steward;

use std::sync::Arc;

use overlay_core::config::Config;
use tokio::sync::watch;

pub use self::announcement::request as announcement;
pub use self::host::{check_host, first_tunnel};
pub use self::readiness::Readiness;
use overlayd_cluster::store::Store;
use overlayd_kernel::bpf::EchoClient;

use crate::node::state::AgentState;

/// Starts the tasks. They do nothing while the cluster has no tunnel. `mark` is the mark of the data path's own packets.
pub fn start(
    readiness: &Arc<Readiness>,
    (config, store): (&Config, &Store),
    state: watch::Receiver<Arc<AgentState>>,
    echo: EchoClient,
    mark: u32,
) {
    readiness.start(state.clone(), echo, mark);
    tokio::spawn(announcement::run(config.tunnel_port, store.clone(), state.clone()));
    tokio::spawn(steward::advance(Arc::clone(readiness), state.clone()));
    tokio::spawn(steward::locate(state));
}
