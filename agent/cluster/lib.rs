//! How the agents of a cluster know each other, agree and talk. Nothing here changes the data path.
//!
//! | module | content |
//! |---|---|
//! | [`identity`] | the cluster's CA, the node's certificate, the join token and TLS settings |
//! | [`store`] | what must survive a restart, and the migration of what earlier releases stored |
//! | [`gossip`] | spreads facts between the nodes |
//! | [`granted`] | filters the announced facts by what the intent grants each node |
//! | [`peers`] | the API between nodes: the table of requests, the client and the server |
//! | [`follower`] | follows a manager, and keeps the replica of the intent that the rest of the agent reads |
//! | [`managers`] | the Raft log, the admission of nodes, recovery |
//! | `hollow` | members without hosts, for tests and benchmarks of large clusters; only with the feature `scaffolding` |
//! | [`limits`] | what unauthenticated peers may cost: connections, log lines, guesses of a join token |
//! | [`listen`] | opens sockets at the advertised address, which may not exist yet, and removes unused Unix sockets |
//! | [`version`] | the version of this build |

pub mod follower;
pub mod gossip;
pub mod granted;
#[cfg(any(test, feature = "scaffolding"))]
pub mod hollow;
pub mod identity;
pub mod limits;
pub mod listen;
pub mod managers;
pub mod peers;
pub mod store;
pub mod version;
