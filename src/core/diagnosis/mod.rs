//! What is wrong, and where. This wing only explains: no decision of the other wings depends on it.
//!
//! | module | content |
//! |---|---|
//! | [`doctor`] | findings, from what the nodes observe |
//! | [`trace`] | the way of one packet, and why it ends where it does |
//! | [`events`] | drops, flows, DNS queries and changes of the cluster, with names |
//! | [`denial`], [`check`] | what policies do with a connection, and why |
//! | [`vrrp`] | the policies that keep the routers of VRRP from hearing each other |
//! | [`sockets`] | the ends of open connections, as rules name them |
//! | `roster` | who has which address |
//! | [`dashboard`] | the history of traffic, and the sums over all nodes that the dashboard shows |
//! | [`stall`] | what a request waits for, if the agent itself answers |
//! | [`redact`] | what an archive for a bug report must not have |

pub mod check;
pub mod dashboard;
pub mod denial;
pub mod doctor;
pub mod events;
pub mod redact;
mod roster;
pub mod sockets;
pub mod stall;
pub mod trace;
pub mod vrrp;
