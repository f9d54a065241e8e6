//! Makes the gateways the resolvers of the endpoints' network namespaces.

use std::net::IpAddr;

use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::{Attachment, NetnsId};
use overlay_core::config::Config;
use overlay_core::policies::PerContainer;
use overlayd_kernel::docker_dns::{self, DockerDns};

use crate::node::attachments::Attachments;
use crate::node::resolv_conf::{NetnsFiles, gateways};

/// The `resolv.conf` of each named namespace, and the way past Docker's resolver in each container.
pub(crate) struct Resolvers {
    files: NetnsFiles,
    docker_dns: DockerDns,
    /// The containers whose routes `docker_dns` has.
    routed: PerContainer<NetnsId>,
}

impl Resolvers {
    pub(super) fn start() -> Self {
        Self { files: NetnsFiles::default(), docker_dns: DockerDns::start(), routed: PerContainer::default() }
    }

    /// Waits until a namespace finds names.
    pub(crate) fn wait_for(&self, netns: NetnsId) -> impl Future<Output = ()> + use<> {
        self.docker_dns.wait_for(netns)
    }

    pub(crate) fn update(&mut self, attachments: &Attachments, intent: &Intent, config: &Config) {
        let (present, missing) = (&**attachments.present(), &**attachments.missing());
        self.files.update([present, missing], intent, config);

        let route = |Attachment { endpoint, netns, ifname, .. }: &Attachment| {
            let IpAddr::V4(gateway) = gateways(endpoint, intent).find(IpAddr::is_ipv4)? else { return None };
            let (address, ifname) = (endpoint.ip4?, ifname.clone());
            Some((netns.id, docker_dns::Route { netns: netns.clone(), ifname, address, gateway }))
        };
        let mut routes = docker_dns::Routes::new();
        let outdated = self.routed.update(present, intent, |all| {
            // Any gateway of a container answers for all of its networks.
            let mut ready = all.iter().copied().filter(|it| !it.awaits_handover && !it.endpoint.is_of_host());
            routes.extend(ready.find_map(route));
            all[0].netns.id
        });
        self.docker_dns.update(Some(&outdated.into_iter().flatten().collect()), routes);
    }
}
