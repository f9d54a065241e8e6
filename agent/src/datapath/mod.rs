//! Keeps the kernel as the core plans it, and listens to the BPF programs.
//!
//! | module | content |
//! |---|---|
//! | [`reconciler`] | applies the core's plans to the kernel |
//! | [`encryption`] | keeps the tunnel's key, and turns encryption on and off |
//! | [`reachability`] | checks which peers VXLAN packets reach |
//! | `connectivity` | finds the underlay, and decides from when the node serves |
//! | [`events`] | collects drops, flows, DNS queries and changes for those who ask |
//! | `firewall` | asks what the nodes' firewalls do to published ports |
//! | [`connections`] | follows what becomes of clients' connections, and ejects backends |
//! | [`sweeper`] | deletes the flows of connections whose sockets are gone |

pub mod connections;
pub(crate) mod connectivity;
pub mod encryption;
pub mod events;
pub(crate) mod firewall;
pub mod reachability;
pub mod reconciler;
pub mod sweeper;
