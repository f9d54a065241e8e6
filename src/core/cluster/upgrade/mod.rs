//! What is needed only while the cluster may have nodes of 0.6.0, which is below level 8. The next release replaces all of it.
//!
//! | module | writes |
//! |---|---|
//! | [`nodes`] | commands about nodes, in the form that 0.6.0 applies |
//! | [`options`] | some options of services, as their labels |
//! | [`projects`] | changes of projects, as labels of nodes |

pub mod nodes;
pub mod options;
pub mod projects;
