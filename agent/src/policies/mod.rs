//! Finds out who talks to whom. The reconciler enforces the policies, and the gateway applies them to DNS.
//!
//! | module | does |
//! |---|---|
//! | `recorder` | gives names to the connections that the data path has counted, and stores them |
//! | `talks` | collects the records of all nodes |

pub(crate) mod recorder;
pub(crate) mod talks;
