//! The network devices that a node should have.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{EndpointId, FIRST_LABEL, PortRange, Protocol, Publish};

use super::{Host, effective_mtu};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Network};
use crate::cluster::shared::SharedMap;
use crate::datapath::reconcile::links::{
    FarEnd, GatewayDevice, USUAL_GSO_MAX_SIZE, Underlay, VethSpec, Vxlan,
};

/// The network devices that a node should have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredLinks {
    /// The VXLAN device, if the node is a member of a cluster.
    pub vxlan: Option<Vxlan>,
    /// The gateway device, under the same condition.
    pub gateway: Option<GatewayDevice>,
    /// The veth pairs of the node's endpoints, by the host end's name.
    pub veths: BTreeMap<String, VethSpec>,
}

/// Returns the devices that `host` should have. An endpoint whose network was removed gets no veth pair.
pub fn links(
    host: &Host<'_>,
    intent: &Intent,
    view: &View,
    attachments: &SharedMap<EndpointId, Attachment>,
) -> DesiredLinks {
    let vxlan = intent.cluster.is_some().then(|| Vxlan {
        name: host.config.vxlan_device.clone(),
        port: host.config.data_port,
        up: true,
    });
    let gateway =
        vxlan.is_some().then(|| GatewayDevice { name: host.config.gateway_device.clone(), up: true });
    let mut mtus = BTreeMap::new();
    let mut veths = attachments
        .values()
        .filter_map(|attachment| {
            let network = intent.networks.get(&attachment.endpoint.network)?;
            let mtu = mtus.entry(network.id).or_insert_with(|| effective_mtu(network, view, host.underlay));
            let spec = veth(host, intent, network, *mtu, attachment);
            Some((spec.host_ifname.clone(), spec))
        })
        .collect();
    count_ways_out(&mut veths);
    DesiredLinks { vxlan, gateway, veths }
}

/// Fills in [`FarEnd::ways_out`].
fn count_ways_out(veths: &mut BTreeMap<String, VethSpec>) {
    let leads_out = |spec: &VethSpec| !spec.gateways.is_empty() && spec.far_end.handover_ifname.is_none();
    let mut counts = BTreeMap::new();
    for spec in veths.values().filter(|spec| leads_out(spec)) {
        *counts.entry(spec.netns.id).or_default() += 1;
    }
    for spec in veths.values_mut().filter(|spec| leads_out(spec)) {
        spec.far_end.ways_out = counts[&spec.netns.id];
    }
}

fn veth(host: &Host<'_>, intent: &Intent, network: &Network, mtu: u16, attachment: &Attachment) -> VethSpec {
    let endpoint = &attachment.endpoint;
    let has_multicast = network.multicast.is_some() && !endpoint.is_of_host();
    VethSpec {
        host_ifname: attachment.host_ifname(&host.config.veth_prefix),
        netns: attachment.netns.clone(),
        ifname: attachment.ifname.clone(),
        has_runtime_sysctls: endpoint.labels.contains_key(FIRST_LABEL),
        mac: endpoint.mac,
        addresses: network.interface_addresses(endpoint),
        gateways: network.default_gateways(endpoint),
        default_route: attachment.default_route.clone(),
        mtu,
        gso_max_size: host.underlay.map_or(USUAL_GSO_MAX_SIZE, Underlay::gso_max_size_of_endpoints),
        far_end: FarEnd {
            handover_ifname: attachment.handover_ifname(&host.config.veth_prefix),
            udp_ports: udp_ports(intent, attachment),
            routes_multicast: has_multicast && network.options.internal && endpoint.ip4.is_some(),
            ways_out: 0,
        },
    }
}

/// The endpoint's UDP ports to which published ports lead.
fn udp_ports(intent: &Intent, Attachment { endpoint, ports, .. }: &Attachment) -> BTreeSet<PortRange> {
    let membership = endpoint.service.as_ref().filter(|membership| membership.primary.is_none());
    let service = membership.and_then(|membership| intent.service_named(&membership.service));
    let published = service.into_iter().flat_map(|service| &service.publish).chain(ports);
    published.filter(|port| port.protocol() == Protocol::Udp).map(Publish::targets).collect()
}
