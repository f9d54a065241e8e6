//! The read-only part of Docker's API that proxies and monitoring use, for the containers of all nodes. It never shows
//! more of a container than travels between the nodes.
//!
//! | module | does |
//! |---|---|
//! | `catalog` | makes containers of endpoints, and leaves out those that must get no clients |
//! | `error` | the errors that a client gets |
//! | `filters` | the parameter `filters` |
//! | `json` | containers and networks as Docker shows them |
//! | `events` | the difference between two catalogs, as Docker's events |
//! | `query` | the requests that have one answer |
//! | `request` | the routes |

mod containers;
mod error;
mod events;
mod filters;
mod json;
mod query;
mod request;
#[cfg(test)]
mod tests;

pub use containers::{Catalog, CatalogInput};
pub use error::DockerApiError;
pub use events::Subscription;
pub use json::{API_VERSION, version};
pub use query::{Answer, Query};
pub use request::Request;
