//! What a route of the local API is. The agent's router, its audit log, the clients and the OpenAPI description all work with
//! the same declarations, which [`routes`](crate::routes) lists. Nothing here opens a socket.

mod body;
mod call;
mod content;
mod route;

pub use body::{Extended, RequestBody, check_values, parse_body};
pub use call::{Call, CallError};
pub use content::{Content, Empty, Json, JsonLines, Pcapng, Upgrade};
pub use route::{Description, Method, Route, RouteInfo};
pub(crate) use route::{has_reference, routes};
