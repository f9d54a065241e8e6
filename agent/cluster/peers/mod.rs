//! The API between nodes: HTTP/1.1 over TLS 1.3. Every node serves it and calls it.
//!
//! | module | is |
//! |---|---|
//! | `wire` | the paths of all requests, their bodies, sizes and timeouts |
//! | `client` | a connection to another node, and the reasons for which a request fails |
//! | `exclusion` | why a manager rejects this node altogether |
//! | `server` | the listener: TLS, deadlines, limits on connections |
//! | `access` | who sends a request, and which routes are open to members only |
//! | `body` | decodes request bodies and encodes responses |
//! | `route` | makes the route for an answer to any member |
//! | `questions` | what any node may ask any other node |
//! | `examination` | what nodes ask each other to find faults |
//!
//! The server serves the routes that its caller hands it. It knows nothing of Raft: the routes that need the managers'
//! role are in `managers`.

pub(crate) mod access;
pub(crate) mod body;
pub(crate) mod client;
mod examination;
mod exclusion;
pub(crate) mod questions;
mod route;
pub(crate) mod server;
pub(crate) mod wire;

pub use access::Requester;
pub use body::HttpError;
pub use client::{ClientError, Connection};
pub use examination::{Examine, ExamineRequest, Examined, examination_route};
pub use exclusion::Exclusion;
pub use questions::{MAX_CONCURRENT, OLDER_AGENT, Peers, common_routes, ports_in_use, wait_until_applied};
pub use route::{blocking_route, route};
pub use server::{ListenError, Server};
pub use wire::{NEED, NeedRequest, PortInUse, REPORT, RaftGroupStatus, Sight, TRAFFIC, TUNNEL};
