//! What this node is and has.
//!
//! | module | content |
//! |---|---|
//! | [`member`] | runs this node's membership in a cluster: identity, intent and gossip together |
//! | [`attachments`] | keeps this node's endpoints, and checks whether their network namespaces exist |
//! | [`resolv_conf`] | tells the programs in those namespaces to use the gateways as resolvers |
//! | [`address_moves`] | hands users' requests to move floating addresses to the event loop |
//! | `announcer` | announces this node's facts to the other nodes |
//! | [`state`] | what the event loop publishes for all other modules |

pub mod address_moves;
pub(crate) mod announcer;
pub mod attachments;
pub mod member;
pub mod resolv_conf;
pub mod state;
