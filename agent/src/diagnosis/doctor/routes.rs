//! Asks the kernel where it leads the addresses of the networks. A host may have a million routes, so only a thorough examination
//! reads them all.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use overlay_core::cluster::facts::Symptom;
use overlay_core::diagnosis::doctor::{Depth, SubnetUse};
use overlayd_kernel::netlink::Netlink;

/// The destinations of the routes that lay within a network at the last thorough examination.
#[derive(Default)]
pub(super) struct Routes(BTreeSet<IpNet>);

impl Routes {
    /// The destinations of the routes that are a fault, with their symptoms.
    pub(super) async fn observe(
        &mut self,
        netlink: &Netlink,
        subnets: &[SubnetUse],
        depth: Depth,
    ) -> Vec<(IpNet, Symptom)> {
        if depth == Depth::Thorough
            && !subnets.is_empty()
            && let Ok(within) = Netlink::routes_within(subnets.iter().map(|it| it.net).collect()).await
        {
            self.0 = within;
        }
        let mut faults = Vec::new();
        for subnet in subnets {
            let mut taken = BTreeMap::new();
            for address in subnet.to_check(&self.0) {
                if let Some(route) = netlink.route_taken(address).await {
                    taken.insert(address, route);
                }
            }
            faults.extend(subnet.faults(&taken));
        }
        faults
    }
}
