//! The API between nodes: HTTP/1.1 over TLS 1.3. Every node serves it and calls it.
//!
//! | module | is |
//! |---|---|
//! | [`table`] | every request, with its path, its types, who may ask, and its time limit |
//! | [`wire`] | the bodies of requests and answers |
//! | `route` | what a row of the table consists of |
//! | `error` | why a node has no answer |
//! | `exclusion` | why a manager rejects this node altogether |
//! | `access` | who sends a request, and whether that sender may |
//! | `answer` | [`Answers`]: the handlers, and the way of a request to its handler |
//! | `server` | the listener: TLS, deadlines, limits on connections |
//! | `client` | a connection to another node, and the reasons for which a request fails |
//! | `ask` | [`Peers`]: asks one node or many |
//! | `knock` | tries whether a node's ports lead to its agent |
//! | `common` | the answers about ports, the applied version and the time |
//!
//! The server has the handlers that its caller gives it. Those that need the managers' role are in `managers`.

pub(crate) mod access;
mod answer;
mod ask;
pub(crate) mod client;
mod common;
mod error;
mod exclusion;
mod knock;
mod route;
mod server;
pub mod table;
#[cfg(test)]
mod tests;
pub mod wire;

pub use access::Asker;
pub use answer::Answers;
pub(crate) use answer::Shutdown;
pub use ask::{MAX_CONCURRENT, Peers};
pub use client::{ClientError, Connection};
pub use common::{add_common_answers, bound_ports, ports_in_use, translated_ports, wait_until_applied};
pub use error::{AnswerError, HttpError, PeerError};
pub use exclusion::Exclusion;
pub use route::Route;
pub use server::Server;
pub use wire::{PortInUse, RaftGroupStatus, Sight};
