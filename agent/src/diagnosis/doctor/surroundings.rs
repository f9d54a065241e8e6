//! Observes what others do to the host. Questions to its links cost a broadcast each, so a routine asks only with a suspicion.

use std::net::IpAddr;

use futures_util::future::join_all;
use overlay_api::model::{MacAddr, NetworkId, NodeId};
use overlay_core::cluster::facts::{Path, Report};
use overlay_core::cluster::model::Node;
use overlay_core::cluster::reachability::Liveness;
use overlay_core::datapath::attempts::{FailingTarget, Way};
use overlay_core::diagnosis::doctor::{DeadEnd, Depth, FindingKind, SubnetUse, Surroundings};
use overlayd_kernel::netlink::{Netlink, OUTSIDE};
use overlayd_kernel::{bpf, repairs};

use super::neighbours::Neighbours;
use super::routes::Routes;
use crate::containers::calico;
use crate::node::state::AgentState;

/// The number of peers whose addresses are checked in one examination.
const MAX_PEERS: usize = 4;

/// Observes the host's surroundings.
#[derive(Default)]
pub(super) struct SurroundingsObserver {
    /// Whether the host has had a default route, for IPv4 and for IPv6. One that never had any may be meant to have none.
    had_route: [bool; 2],
    neighbours: Neighbours,
    routes: Routes,
}

impl SurroundingsObserver {
    pub(super) async fn observe(
        &mut self,
        state: &AgentState,
        before: &Report,
        failures: &[FailingTarget],
        outsiders: Vec<(NetworkId, IpAddr)>,
        depth: Depth,
    ) -> Surroundings {
        let mut found = Surroundings { repairs: repairs::ages(), ..Surroundings::default() };
        let (Some(member), Some(underlay), Ok(netlink)) =
            (&state.member, &state.local.underlay, Netlink::open())
        else {
            return found;
        };
        let intent = member.intent();
        let netlink = &netlink;
        let had = |kind: FindingKind| before.symptoms.iter().any(|symptom| kind.is(&symptom.kind));
        let is_missed =
            |(_, liveness): &(&NodeId, &Liveness)| matches!(liveness, Liveness::Silent | Liveness::Lost);
        let silent =
            Vec::from_iter(state.local.reachability.liveness.iter().filter(is_missed).map(|(node, _)| *node));
        let faulty = before.paths.iter().filter(|path| Path::is_faulty(path) && !silent.contains(&path.to));
        let suspects =
            Vec::from_iter(silent.iter().copied().chain(faulty.map(|path| path.to)).take(MAX_PEERS));

        let fails_outside = OUTSIDE.map(|family| {
            let is_of_family = |it: &FailingTarget| it.failures.latest.client.is_ipv4() == family.is_ipv4();
            failures
                .iter()
                .any(|it| it.target.way != Way::Served && it.target.way != Way::Inside && is_of_family(it))
        });
        let dead_ends = join_all(OUTSIDE.into_iter().zip(fails_outside).map(|(target, fails)| {
            netlink.dead_end(target, fails || depth == Depth::Thorough || had(FindingKind::NoWayOut))
        }));
        let conflict = |node: NodeId, address, machines: Vec<MacAddr>, own: Option<&str>| {
            (node, address, machines.iter().map(ToString::to_string).chain(own.map(str::to_owned)).collect())
        };
        let own = async {
            (depth == Depth::Thorough || !suspects.is_empty() || had(FindingKind::AddressConflict))
                .then_some(())?;
            let address = member.address.borrow().addresses.listen;
            let conflicting_macs = Netlink::conflicts_for_own(address, underlay.ifindex).await?;
            Some(conflict(member.node, address, conflicting_macs, Some("the node itself")))
        };
        let peers =
            join_all(suspects.iter().filter_map(|node| intent.nodes.get(node)).map(|node| async move {
                Some(conflict(node.id, node.addr, netlink.conflicts_for_neighbour(node.addr).await?, None))
            }));
        let failing = Vec::from_iter(failures.iter().filter_map(other_machine));
        let neighbours = self.neighbours.observe(netlink, &intent, &suspects, &failing, depth);
        let subnets =
            SubnetUse::all(member.node, &intent, &member.snapshot().view, &state.attachments, &outsiders);
        let routes = self.routes.observe(netlink, &subnets, depth);
        let (dead_ends, own, peers, neighbours, routes) =
            tokio::join!(dead_ends, own, peers, neighbours, routes);
        found.neighbours = neighbours.unwrap_or_default();
        found.routes = routes;

        let is_open = |network| intent.networks.get(network).is_some_and(|it| !it.options.internal);
        let needs_way_out = state.attachments.values().any(|it| is_open(&it.endpoint.network))
            || intent.services.values().any(|service| !service.publish.is_empty());
        for (family, dead_end) in dead_ends.into_iter().enumerate() {
            self.had_route[family] |= dead_end != Some(DeadEnd::NoRoute);
            found.dead_ends[family] =
                dead_end.filter(|_| needs_way_out && (self.had_route[family] || fails_outside[family]));
        }
        found.conflicts = own.into_iter().chain(peers.into_iter().flatten()).collect();
        if !silent.is_empty() {
            found.foreign_programs = bpf::foreign_programs(&underlay.device);
        }
        found.offered_to_calico = offered_to_calico(state, intent.nodes.get(&member.node)).await;
        found
    }
}

/// Returns the host's addresses in exposed networks, and its address behind NAT, as far as Calico would take them.
async fn offered_to_calico(state: &AgentState, own: Option<&Node>) -> Vec<IpAddr> {
    let exposed = state.attachments.values().filter(|attachment| attachment.netns.is_host());
    let behind_nat = own.filter(|own| own.nat().is_some()).map(|own| own.addr);
    let mut addresses: Vec<_> = exposed.flat_map(|it| it.endpoint.addresses()).chain(behind_nat).collect();
    if !addresses.is_empty() {
        let first_found = calico::first_found().await;
        addresses.retain(|address| first_found.takes(*address));
    }
    addresses
}

/// The machine outside the cluster with which connections fail.
fn other_machine(FailingTarget { target, failures, .. }: &FailingTarget) -> Option<IpAddr> {
    match target.way {
        Way::Outside => Some(failures.latest.server.ip()),
        Way::Ingress | Way::Published => Some(failures.latest.client),
        Way::Served | Way::Inside => None,
    }
}
