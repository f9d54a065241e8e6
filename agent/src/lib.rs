//! `overlayd`, the agent. It passes events to the pure core and carries out the core's decisions.
//!
//! It is built on three packages: `overlayd-kernel`, `overlayd-cluster` and `overlayd-docker`. Each module imports only from
//! those above it in this table.
//!
//! | module | content |
//! |---|---|
//! | [`error`] | how the agent prints errors, and the errors that several requests share |
//! | `files` | reads the files of other programs, up to a limit |
//! | [`node`] | what this node is and has: its membership, its endpoints, and the state that all modules read |
//! | [`bans`] | keeps the bans of workers and the lists of bans |
//! | [`datapath`] | keeps the kernel as the core plans it, and listens to the BPF programs |
//! | `addresses` | decides with the other nodes who announces the floating addresses |
//! | `multicast` | finds the groups that containers have joined |
//! | [`requests`] | what the other modules can ask of the event loop |
//! | `policies` | decides which policies a pass enforces, and records who talks to whom |
//! | [`containers`] | what the agent does for containers and their clients: DNS, checks, Docker's API |
//! | `spares` | starts and stops the containers that stand in for those of other hosts |
//! | [`eventloop`] | handles requests and events one after the other, and publishes the state |
//! | `cover` | lets other nodes take a node's work over before it is drained or shuts down |
//! | [`diagnosis`] | observes this node, and serves the metrics and the dashboard |
//! | `answers` | names the handler of each request of other nodes |
//! | [`localapi`] | serves the local API on a Unix socket |
//! | [`cleanup`] | removes everything that the agent made |
//! | [`cni_installer`] | installs the CNI plugin on a node of Kubernetes |
//! | [`agent`] | runs one agent from start to end |

mod addresses;
pub mod agent;
mod answers;
pub mod bans;
pub mod cleanup;
pub mod cni_installer;
pub mod containers;
mod cover;
pub mod datapath;
pub mod diagnosis;
pub mod error;
pub mod eventloop;
mod files;
pub mod localapi;
mod multicast;
pub mod node;
mod policies;
pub mod requests;
mod spares;
