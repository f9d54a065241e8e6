//! What the kernel should hold, and what its tables mean.
//!
//! | module | content |
//! |---|---|
//! | [`reconcile`] | the desired state of the kernel, and the steps from the observed state to it |
//! | [`tunnel`] | the WireGuard device of an encrypted cluster: its peers, and where they are |
//! | [`firewall`] | what the host's firewall does to endpoints' packets, and where the agent's rules belong |
//! | [`egress`] | what becomes of connections to the outside when their way changes |
//! | [`flows`] | the entries of a node's flow table: their backends, and filters |
//! | [`moves`] | what becomes of clients' connections when a floating address moves or is removed |
//! | [`traffic`] | the traffic counters of services |
//! | [`attempts`] | what becomes of attempts to connect: figures, lasting harm, and the backends to eject |
//! | [`direct_routing`] | the peers to which TCP may go without VXLAN |

pub mod attempts;
pub mod direct_routing;
pub mod egress;
pub mod firewall;
pub mod flows;
pub mod moves;
pub mod reconcile;
pub mod traffic;
pub mod tunnel;
