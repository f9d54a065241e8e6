//! The options of the whole cluster.
//!
//! To add one, give it a row here, with the level of this release. The row gives it the flags of `cluster init` and `cluster
//! update`, its place in their requests, in the command and in the stored cluster, its line in `status`, and its mention in the
//! report of a recovery. Only managers may change an option. Code reads it as `intent.options().KEY()`.

mod address_pool;
mod allowed_ports;
mod table;

pub use address_pool::AddressPool;
pub use allowed_ports::AllowedPorts;
pub use table::ClusterOption;

use self::table::cluster_options;
use super::{Level, text_enum};

cluster_options! {
    /// Options of the cluster. One that is left out has its default, or in a change stays as it is.
    pub struct ClusterOptions {
        /// The ports that workers may publish, for TCP and UDP. The range `1-65535` means that there is no limit.
        worker_ports: AllowedPorts = AllowedPorts::all(), ClusterOption {
            level: Level::SEVENTH,
            flag: "worker-ports",
            value_name: "PORTS",
            help: "Ports that workers may publish, for TCP and UDP: ports and ranges with commas, \"all\" or \"none\". Ports that \
                are published already stay open",
            meaning: "the ports that workers may publish",
            shown_as: ("Workers", "may publish these ports"),
            example: "80,8000-8999",
        };
        /// What the labels of a Docker container's image count for.
        image_labels: ImageLabels = ImageLabels::Warn, ClusterOption {
            level: Level::SEVENTH,
            flag: "image-labels",
            value_name: "WHAT",
            help: "Whether labels such as overlay.publish count if a container has them from its image: \"ignore\", as in a new \
                cluster; \"use\"; or \"warn\", which uses and reports them",
            meaning: "what the labels of images count for",
            shown_as: ("Labels", "of images"),
            example: "ignore",
        };
        /// Between which addresses packets may travel while the cluster does not encrypt.
        clear_text: ClearText = ClearText::Private, ClusterOption {
            level: Level::EIGHTH,
            flag: "clear-text",
            value_name: "WHERE",
            help: "Between which addresses packets may travel in clear: \"private\" ones; or \"any\", which --no-encrypt and \
                \"cluster encryption off\" choose",
            meaning: "between which addresses packets may travel in clear",
            shown_as: ("Packets", "may travel in clear between these addresses"),
            example: "any",
        };
        /// The ranges from which a new network gets its IPv4 subnet if it names none.
        default_addr_pool: AddressPool = AddressPool::default(), ClusterOption {
            level: Level::EIGHTH,
            flag: "default-addr-pool",
            value_name: "SUBNETS",
            help: "IPv4 ranges, with commas, from which a new network without a subnet gets a /20, or a sixteenth of a range below \
                /16, and at least a /24; or \"auto\", which begins at 10.72.0.0/13",
            meaning: "the ranges from which new networks get their subnets",
            shown_as: ("Networks", "get their subnets from"),
            example: "10.20.0.0/16",
        };
    }
}

impl ClusterOptions {
    /// The options in which a new cluster differs from one that an earlier release has made.
    pub fn of_new_cluster() -> Self {
        Self { image_labels: Some(ImageLabels::Ignore), ..Self::default() }
    }
}

impl From<ClearText> for ClusterOptions {
    fn from(clear_text: ClearText) -> Self {
        Self { clear_text: Some(clear_text), ..Self::default() }
    }
}

text_enum! {
    /// Between which addresses of nodes packets may travel without encryption.
    "choice for clear text",
    pub enum ClearText {
        /// Only between addresses that the Internet does not route.
        #[default]
        Private = "private",
        /// Between all addresses, because an operator has asked for that.
        Any = "any",
    }
}

text_enum! {
    /// What Overlay's labels count for if a container has them from its image.
    "choice for the labels of images",
    pub enum ImageLabels {
        /// They count, and a finding says so.
        #[default]
        Warn = "warn",
        /// They count.
        Use = "use",
        /// They do not count, and a finding says so.
        Ignore = "ignore",
    }
}

#[cfg(test)]
mod tests;
