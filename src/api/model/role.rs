//! The roles of a node in the cluster.

use super::text_enum;

text_enum! {
    /// The role of a node in the cluster.
    "role",
    pub enum Role {
        /// A worker follows the managers' state.
        #[default]
        Worker = "worker",
        /// A manager stores the cluster's state, together with the other managers.
        Manager = "manager",
    }
}
