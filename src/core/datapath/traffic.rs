//! The traffic counters of services, which are summed over all nodes.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use overlay_api::model::{Ban, ServiceId};
use overlay_api::{BackendRow, Counts, NodeConnections, Outcomes};

use crate::bans::BanTables;
use crate::datapath::flows::Backend;

/// The counters of one node, or the sum of several. Counters that are 0 may be missing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// The traffic to each backend.
    pub backends: BTreeMap<Backend, Counts>,
    /// The dropped packets of each service and drop reason. The reason is text because a node with another version may
    /// have other reasons.
    pub drops: BTreeMap<(ServiceId, String), u64>,
    /// The dropped packets of each service and [ban](crate::bans::BanEntry::id).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub banned: BTreeMap<(ServiceId, u32), u64>,
    /// The attempts to connect that have arrived at each backend.
    #[serde(default)]
    pub served: BTreeMap<Backend, Outcomes>,
    /// What else one node has counted of such attempts. A sum has none of it.
    #[serde(default)]
    pub of_node: NodeConnections,
}

impl Traffic {
    /// Adds the counters of another node.
    pub fn add(&mut self, other: Self) {
        for (backend, counts) in other.backends {
            *self.backends.entry(backend).or_default() += counts;
        }
        for (backend, outcomes) in other.served {
            *self.served.entry(backend).or_default() += outcomes;
        }
        for (of, packets) in other.drops {
            *self.drops.entry(of).or_default() += packets;
        }
        for (of, packets) in other.banned {
            *self.banned.entry(of).or_default() += packets;
        }
    }

    /// The bans that have dropped packets of a service, each with their number. The largest comes first.
    pub fn bans_of<'a>(&self, service: ServiceId, tables: &'a BanTables) -> Vec<(&'a Ban, u64)> {
        let counted = self.banned.range((service, 0)..=(service, u32::MAX));
        let mut bans: Vec<_> =
            counted.filter_map(|((_, id), packets)| Some((tables.with_id(*id).next()?, *packets))).collect();
        bans.sort_by_key(|(_, packets)| std::cmp::Reverse(*packets));
        bans
    }

    /// The dropped packets of a service, by reason.
    pub fn drops_of(&self, service: ServiceId) -> BTreeMap<String, u64> {
        let drops = self.drops.iter().filter(|((of, _), _)| *of == service);
        drops.map(|((_, reason), packets)| (reason.clone(), *packets)).collect()
    }
}

/// The counters or rates of a backend. The data path counts for each of its endpoints.
pub fn sum<T: Copy + Default + AddAssign>(
    all: &BTreeMap<Backend, T>,
    service: ServiceId,
    backend: &BackendRow,
) -> T {
    let mut sum = T::default();
    of_endpoints(all, service, backend).for_each(|value| sum += value);
    sum
}

/// The open connections of a backend. Other nodes have reported the numbers, so their sum may have any size.
pub fn open(all: &BTreeMap<Backend, u64>, service: ServiceId, backend: &BackendRow) -> u64 {
    of_endpoints(all, service, backend).fold(0, u64::saturating_add)
}

fn of_endpoints<T: Copy>(
    all: &BTreeMap<Backend, T>,
    service: ServiceId,
    backend: &BackendRow,
) -> impl Iterator<Item = T> {
    backend.endpoint_ids().filter_map(move |endpoint| all.get(&Backend { service, endpoint }).copied())
}

#[cfg(test)]
mod tests {
    use overlay_api::model::EndpointId;

    use super::*;

    #[test]
    fn the_counters_of_nodes_are_summed() {
        let backend = |byte| Backend {
            service: ServiceId::from_bytes([1; 16]),
            endpoint: EndpointId::from_bytes([byte; 16]),
        };
        let counts = |n| Counts { flows: n, packets: 10 * n, bytes: 100 * n };
        let reason = |name: &str| (ServiceId::from_bytes([1; 16]), name.to_owned());
        let mut sum = Traffic {
            backends: [(backend(1), counts(1)), (backend(2), counts(2))].into(),
            drops: [(reason("too_big"), 1)].into(),
            ..Traffic::default()
        };
        sum.add(Traffic {
            backends: [(backend(2), counts(3)), (backend(3), counts(4))].into(),
            drops: [(reason("too_big"), 2), (reason("no_backend"), 3)].into(),
            ..Traffic::default()
        });
        let expected = Traffic {
            backends: [(backend(1), counts(1)), (backend(2), counts(5)), (backend(3), counts(4))].into(),
            drops: [(reason("too_big"), 3), (reason("no_backend"), 3)].into(),
            ..Traffic::default()
        };
        assert_eq!(sum, expected);
    }
}
