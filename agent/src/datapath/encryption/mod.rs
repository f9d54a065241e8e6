//! What the agent does for encryption, beside the reconciler's steps for the tunnel.
//!
//! | module | does |
//! |---|---|
//! | [`keys`] | keeps this node's private key |
//! | `host` | finds out whether this host can have a tunnel |
//! | `announcement` | tells the managers this node's public key |
//! | `lockout` | replaces the key if the other nodes ignore this node's handshakes |
//! | `readiness` | answers whether this node has reached a stage, and asks the others |
//! | `steward` | on the leader: begins the next step of a change, and records where the nodes behind NAT are |

mod announcement;
mod host;
pub mod keys;
mod lockout;
mod readiness;
mod steward;

use std::sync::Arc;

use overlay_core::config::Config;
use overlayd_kernel::process::tasks;
use tokio::sync::watch;

pub use self::announcement::replace_key;
pub use self::host::{check_host, first_tunnel};
pub use self::readiness::{Readiness, laggards};
use overlayd_cluster::store::Store;

use crate::node::state::AgentState;

/// Starts the tasks. They do nothing while the cluster has no tunnel.
pub fn start(config: &Config, store: &Store, state: watch::Receiver<Arc<AgentState>>) {
    tasks::spawn("tunnel announcement", announcement::run(config.tunnel_port, store.clone(), state.clone()));
    tasks::spawn("tunnel lockout", lockout::run(config.tunnel_port, store.clone(), state.clone()));
    tasks::spawn("tunnel stages", steward::advance(state.clone()));
    tasks::spawn("nodes behind NAT", steward::locate(state));
}
