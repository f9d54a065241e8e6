//! What the names and addresses that a container looks up lead to.
//!
//! A name is relative to the cluster's zone, without its dot at the end: `web`, `web.mynet`, `tasks.shop`. It belongs to a
//! service, to endpoints, or to nothing. If two nodes have given one name to two endpoints at the same moment, it
//! leads to both, and [`shared_names`] lists it.
//!
//! | module | has |
//! |---|---|
//! | `asker` | the container that looks a name up, and the order of its networks |
//! | `directory` | the indexes of all names and addresses |
//! | `knowledge` | all that a node knows about names, and the updates for a copy of it |
//! | `lookup` | the rules by which a name leads to addresses |
//! | `resolv_conf` | the host's settings for all other names |
//! | `target` | what a name leads to from outside the networks |

mod asker;
mod directory;
mod knowledge;
mod lookup;
mod resolv_conf;
mod target;

use std::collections::{BTreeMap, BTreeSet};

pub use self::asker::{Asker, DockerConnection, DockerContainer, DockerContainers};
pub use self::directory::Directory;
pub use self::knowledge::{Knowledge, Update};
pub use self::lookup::{Owners, ServicePort};
pub use self::resolv_conf::{NameServer, ResolvConf};
use overlay_api::model::{Endpoint, NetworkId, NodeId};

/// A name that several endpoints of a network have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedName {
    /// The network.
    pub network: NetworkId,
    /// The name in lower case.
    pub name: String,
    /// The endpoints' nodes.
    pub nodes: Vec<NodeId>,
}

/// Returns the names that several of these endpoints have, though one has it as its own name. Endpoints may share aliases.
pub fn shared_names<'a>(endpoints: impl Iterator<Item = (NodeId, &'a Endpoint)>) -> Vec<SharedName> {
    let mut nodes: BTreeMap<(NetworkId, String), (bool, Vec<NodeId>)> = BTreeMap::new();
    for (node, endpoint) in endpoints {
        // Compose makes a container's own name an alias, too.
        let names: BTreeSet<_> = endpoint.names().map(|name| name.as_str().to_ascii_lowercase()).collect();
        for name in names {
            let is_its_name = name.eq_ignore_ascii_case(endpoint.name.as_str());
            let (is_own, nodes) = nodes.entry((endpoint.network, name)).or_default();
            *is_own |= is_its_name;
            nodes.push(node);
        }
    }
    let shared = nodes.into_iter().filter(|(_, (is_own, nodes))| *is_own && nodes.len() > 1);
    shared.map(|((network, name), (_, nodes))| SharedName { network, name, nodes }).collect()
}

#[cfg(test)]
mod tests;
