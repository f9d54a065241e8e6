//! The options of the whole cluster.
//!
//! To add one, give it a row here, with the level of this release. The row gives it the flags of `cluster init` and `cluster
//! update`, its place in their requests, in the command and in the stored cluster, its line in `status`, and its mention in the
//! report of a recovery. Only managers may change an option. Code reads it as `intent.options().KEY()`.

mod allowed_ports;
mod table;

pub use allowed_ports::AllowedPorts;
pub use table::ClusterOption;

use self::table::cluster_options;
use super::Level;

cluster_options! {
    /// Options of the cluster. One that is left out has its default, or in a change stays as it is.
    pub struct ClusterOptions {
        /// The ports that workers may publish, for TCP and UDP. The range `1-65535` means that there is no limit.
        worker_ports: AllowedPorts = AllowedPorts::all(), ClusterOption {
            level: Level::FOURTH,
            flag: "worker-ports",
            value_name: "PORTS",
            help: "Ports that workers may publish, for TCP and UDP: ports and ranges with commas, \"all\" or \"none\". Ports that \
                are published already stay open",
            meaning: "the ports that workers may publish",
            shown_as: ("Workers", "may publish these ports"),
            example: "80,8000-8999",
        };
    }
}

#[cfg(test)]
mod tests;
