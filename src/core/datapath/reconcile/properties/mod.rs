//! Applies random plans to a model of the kernel.

mod planner;
mod policies;
mod policy_changes;
mod services;

use std::collections::BTreeMap;
use std::net::IpAddr;

use overlay_api::model::{MacAddr, Vip, Vni};
use proptest::prelude::*;

use crate::cluster::facts::NodeView;
use crate::cluster::model::Attachment;
use crate::config::{Config, FlowTimeouts};
use crate::datapath::reconcile::desired::{DesiredLinks, DesiredTables, Host};
use crate::datapath::reconcile::links::{
    GatewayDevice, LinkAction, Links, USUAL_GSO_MAX_SIZE, Underlay, Veth, VethSpec, Vxlan,
};
use crate::datapath::reconcile::plan::{plan_links, plan_tables};
use crate::datapath::reconcile::tables::{
    Destination, NetworkEntry, NodeEntry, Source, TableAction, Tables, VtepEntry,
};
use crate::fixtures::{World, attachment, bare_service, create, fact, netns, network, node_id};

/// Applies a step to the model, as strictly as the kernel: an existing device can't be created again, and a missing one
/// can't be changed or removed.
fn apply_links(links: &mut Links, action: LinkAction) {
    match action {
        LinkAction::CreateVxlan(vxlan) => {
            assert_eq!(links.vxlan, None, "the port is in use");
            links.vxlan = Some(Vxlan { up: true, ..vxlan });
        }
        LinkAction::CreateGateway(name) => links.gateway = Some(GatewayDevice { name, up: true }),
        LinkAction::CreateVeth(spec) => {
            let veth = Veth { mtu: spec.mtu, gso_max_size: spec.gso_max_size, up: true, flaps: 0 };
            let before = links.veths.insert(spec.host_ifname, veth);
            assert!(before.is_none_or(|before| !before.up), "it already exists");
        }
        LinkAction::SetMtu(spec) => links.veths.get_mut(&spec.host_ifname).unwrap().mtu = spec.mtu,
        LinkAction::SetGsoMaxSize(spec) => {
            links.veths.get_mut(&spec.host_ifname).unwrap().gso_max_size = spec.gso_max_size;
        }
        LinkAction::CompleteVeth(_)
        | LinkAction::RepairVeth(_)
        | LinkAction::UpdateRoutes(_)
        | LinkAction::UpdateRules(_) => {}
        LinkAction::SetUp(name) => match &mut links.vxlan {
            Some(vxlan) if vxlan.name == name => vxlan.up = true,
            _ => links.veths.get_mut(&name).unwrap().up = true,
        },
        LinkAction::Delete(name) => {
            let is_gateway = links.gateway.take_if(|gateway| gateway.name == name).is_some();
            if !is_gateway && links.vxlan.take_if(|vxlan| vxlan.name == name).is_none() {
                links.veths.remove(&name).unwrap();
            }
        }
    }
}

/// Like [`Tables::apply`], but fails if the step changes nothing, such as one that removes an entry that does not exist.
fn apply_tables(tables: &mut Tables, action: TableAction) {
    let before = tables.clone();
    tables.apply(&action);
    assert_ne!(*tables, before, "{action}: nothing changes");
}

fn vxlan() -> impl Strategy<Value = Vxlan> {
    (0u8..2, 4789u16..4791, any::<bool>()).prop_map(|(name, port, up)| Vxlan {
        name: format!("overlay{name}"),
        port,
        up,
    })
}

fn gso_max_size() -> impl Strategy<Value = u32> {
    (1u32..3).prop_map(|times| times * USUAL_GSO_MAX_SIZE)
}

fn observed_links() -> impl Strategy<Value = Links> {
    let veth = (1400u16..1402, gso_max_size(), any::<bool>()).prop_map(|(mtu, gso_max_size, up)| Veth {
        mtu,
        gso_max_size,
        up,
        flaps: 0,
    });
    let veths = prop::collection::btree_map((0u8..6).prop_map(|n| format!("ovl{n}")), veth, 0..6);
    let gateway = any::<bool>().prop_map(|up| GatewayDevice { name: "overlay-gw".to_owned(), up });
    (prop::option::of(vxlan()), prop::option::of(gateway), veths).prop_map(|(vxlan, gateway, veths)| Links {
        vxlan,
        gateway,
        veths,
        tunnel: None,
    })
}

fn desired_links() -> impl Strategy<Value = DesiredLinks> {
    let spec = (0u8..6, 1400u16..1402, gso_max_size()).prop_map(|(n, mtu, gso_max_size)| VethSpec {
        has_runtime_sysctls: false,
        gso_max_size,
        host_ifname: format!("ovl{n}"),
        netns: netns(n.into()),
        ifname: "eth0".to_owned(),
        mac: mac(n),
        addresses: Vec::new(),
        gateways: Vec::new(),
        mtu,
        default_route: Default::default(),
        far_end: Default::default(),
    });
    let vxlan = prop::option::of(vxlan().prop_map(|vxlan| Vxlan { up: true, ..vxlan }));
    (vxlan, any::<bool>(), prop::collection::vec(spec, 0..6)).prop_map(|(vxlan, gateway, specs)| {
        DesiredLinks {
            vxlan,
            gateway: gateway.then(|| GatewayDevice { name: "overlay-gw".to_owned(), up: true }),
            veths: specs.into_iter().map(|spec| (spec.host_ifname.clone(), spec)).collect(),
        }
    })
}

fn mac(n: u8) -> MacAddr {
    MacAddr::locally_administered([2, 0, 0, 0, 0, n])
}

fn vni() -> impl Strategy<Value = Vni> {
    (1u32..4).prop_map(|vni| Vni::new(vni).unwrap())
}

fn address() -> impl Strategy<Value = IpAddr> {
    (0u8..4).prop_map(|n| IpAddr::from([10, 0, 0, n]))
}

fn tables() -> impl Strategy<Value = Tables> {
    let node = prop::option::of((1u32..3, address()).prop_map(|(underlay_ifindex, vtep)| NodeEntry {
        underlay_ifindex,
        uplinks: [0; 4],
        vxlan_ifindex: None,
        gateway_ifindex: None,
        vtep,
        data_port: 4789,
        mark: 1,
        xdp_tx: false,
        xdp_vlan: None,
        ipsec: false,
        direct_routing: false,
        idle: FlowTimeouts::default(),
        tunnel: None,
    }));
    let network = (1400u16..1402).prop_map(|mtu| NetworkEntry {
        mtu,
        gateway4: None,
        gateway6: None,
        internal: false,
        metadata: false,
    });
    let to = prop_oneof![
        (1u32..4).prop_map(|ifindex| Destination::Local { ifindex }),
        (address(), any::<bool>()).prop_map(|(vtep, forward)| Destination::Remote { vtep, forward }),
    ];
    let macs = || (0u8..4).prop_map(mac);
    let vtep = (1400u16..1402).prop_map(|mtu| VtepEntry { mtu, vpn: None, may_route_directly: false });
    let source = (vni(), macs(), any::<bool>(), any::<bool>()).prop_map(|(vni, mac, forward, serves)| {
        Source { vni, mac, ip4: None, ip6: None, forward, serves, is_host: false }
    });
    (
        node,
        prop::collection::btree_map(vni(), network, 0..4),
        prop::collection::btree_map((vni(), macs()), to, 0..8),
        prop::collection::btree_map((vni(), address()), macs(), 0..8),
        prop::collection::btree_map(address(), vtep, 0..4),
        prop::collection::btree_map(1u32..5, source, 0..4),
    )
        .prop_map(|(node, networks, fdb, neighbours, vteps, sources)| {
            #[allow(
                clippy::needless_update,
                reason = "all tables are compared alike, so a new one may stay empty"
            )]
            Tables { node, networks, fdb, neighbours, vteps, sources, ..Tables::default() }
        })
}

/// Whether `whole` has all keys of `part` that `relevant` selects.
fn keeps<K: Ord, V>(
    part: &BTreeMap<K, V>,
    whole: &BTreeMap<K, V>,
    relevant: impl Fn(&K, &V) -> bool,
) -> bool {
    part.iter().filter(|(key, value)| relevant(key, value)).all(|(key, _)| whole.contains_key(key))
}

/// Whether `tables` has all entries of `desired`, with the same values.
fn holds<K: Ord, V: PartialEq>(tables: &BTreeMap<K, V>, desired: &BTreeMap<K, V>) -> bool {
    desired.iter().all(|(key, value)| tables.get(key) == Some(value))
}

/// An endpoint: its number, whether it is in the network `blue`, and the last bytes of its MAC and IP addresses.
type Claim = (u8, bool, u8, u8);

/// A change between two updates.
#[derive(Debug, Clone)]
enum Change {
    /// The endpoints of this node.
    Local(Vec<Claim>),
    /// The number of another node, the last byte of its VTEP address, and its endpoints. Without endpoints, the node is
    /// removed.
    Remote(u8, u8, Vec<Claim>),
    /// The last byte of this node's VTEP address.
    Underlay(u8),
    /// The last byte of a service's virtual address, or no virtual address.
    Vip(Option<u8>),
}

fn claims() -> impl Strategy<Value = Vec<Claim>> {
    prop::collection::vec((1u8..6, any::<bool>(), 0u8..3, 0u8..4), 0..4)
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        claims().prop_map(Change::Local),
        (2u8..5, 2u8..5, claims()).prop_map(|(node, vtep, claims)| Change::Remote(node, vtep, claims)),
        (1u8..4).prop_map(Change::Underlay),
        prop::option::of(0u8..4).prop_map(Change::Vip),
    ]
}

impl Change {
    fn apply(self, world: &mut World, underlay: &mut Underlay) {
        let claims = |world: &World, claims: Vec<Claim>| -> Vec<Attachment> {
            let claim = |(n, blue, with_mac, at): Claim| {
                let network = world.network(if blue { "blue" } else { "mynet" });
                let mut claim = attachment(n, &network, [10, if blue { 2 } else { 1 }, 0, at]);
                claim.endpoint.mac = mac(with_mac);
                claim
            };
            claims.into_iter().map(claim).collect()
        };
        match self {
            Self::Local(endpoints) => {
                world.attachments.clear();
                claims(world, endpoints).into_iter().for_each(|claim| world.add_local(claim));
            }
            Self::Remote(node, vtep, endpoints) => {
                let attachments = claims(world, endpoints);
                let node_view = world.view.node_view_mut(node_id(node));
                *node_view = NodeView::default();
                node_view.fact = (!attachments.is_empty()).then(|| fact(vtep, 1500));
                node_view.endpoints =
                    attachments.into_iter().map(|it| (it.endpoint.id, it.endpoint)).collect();
            }
            Self::Underlay(n) => underlay.vtep = IpAddr::from([192, 0, 2, n]),
            Self::Vip(n) => {
                let network = world.network("mynet");
                let mut service = bare_service(1, &[&network]);
                let vip = |n| Vip { network: network.id, address: IpAddr::from([10, 1, 0, n]) };
                service.vips.extend(n.map(vip));
                world.intent.services.insert(service.id, service);
            }
        }
    }
}

/// A node with the networks `mynet` and `blue`, and its underlay.
fn two_networks() -> (World, Underlay) {
    let mut world = World::new();
    network(&mut world.intent, create(2, "blue", &["10.2.0.0/24"])).unwrap();
    let underlay = Underlay {
        device: "eth0".to_owned(),
        ifindex: 2,
        others: vec![],
        vpns: vec![],
        kind: None,
        driver: None,
        bond: None,
        is_bridged: false,
        has_vlans: false,
        vlan: None,
        has_multi_buffer_xdp: false,
        has_striding_rq: None,
        vtep: IpAddr::from([192, 0, 2, 1]),
        advertised: IpAddr::from([192, 0, 2, 1]),
        mtu: 1500,
        gso_max_size: USUAL_GSO_MAX_SIZE,
        ipsec: false,
        tunnel: overlay_api::model::TunnelStage::Off,
    };
    (world, underlay)
}

proptest! {
    #[test]
    fn updated_tables_equal_tables_computed_from_scratch(changes in prop::collection::vec(change(), 1..12)) {
        let ((mut world, mut underlay), config) = (two_networks(), Config::default());
        let mut updated = DesiredTables::default();
        for change in changes {
            change.apply(&mut world, &mut underlay);
            let path_mtus = &BTreeMap::new();
            let host = Host { me: world.me, config: &config, underlay: Some(&underlay), path_mtus, mark: 7 };
            // The first endpoint has no interface index, because its device does not exist yet.
            let names = world.attachments.values().map(|here| here.host_ifname("ovl")).skip(1);
            let ifindexes = names.zip(100..).collect();
            let update = |tables: &mut DesiredTables| {
                tables.update(&host, &world.intent, &world.view, &world.attachments, &ifindexes, None).clone()
            };
            prop_assert_eq!(update(&mut updated), update(&mut DesiredTables::default()));
        }
    }

    #[test]
    fn a_plan_for_devices_reaches_the_desired_state(desired in desired_links(), observed in observed_links()) {
        let mut links = observed;
        for action in plan_links(&desired, &links, true) {
            apply_links(&mut links, action);
        }
        prop_assert_eq!(&links.vxlan, &desired.vxlan);
        let wanted: BTreeMap<String, Veth> = desired
            .veths
            .iter()
            .map(|(name, spec)| (name.clone(), Veth { mtu: spec.mtu, gso_max_size: spec.gso_max_size, up: true, flaps: 0 }))
            .collect();
        prop_assert_eq!(&links.veths, &wanted);
        prop_assert_eq!(plan_links(&desired, &links, true), []);
    }

    #[test]
    fn no_mtu_changes_while_facts_are_incomplete(desired in desired_links(), observed in observed_links()) {
        let plan = plan_links(&desired, &observed, false);
        prop_assert!(!plan.iter().any(|action| matches!(action, LinkAction::SetMtu(_))));
    }

    #[test]
    fn a_plan_for_tables_reaches_the_desired_state(desired in tables(), observed in tables()) {
        let mut tables = observed.clone();
        for action in plan_tables(&desired, &tables, true) {
            apply_tables(&mut tables, action);
        }
        let node = desired.node.or(observed.node);
        prop_assert_eq!(&tables, &Tables { node, ..desired.clone() });
        prop_assert_eq!(plan_tables(&desired, &tables, true), []);
    }

    #[test]
    fn no_remote_entry_is_removed_while_facts_are_incomplete(desired in tables(), observed in tables()) {
        let mut tables = observed.clone();
        for action in plan_tables(&desired, &tables, false) {
            apply_tables(&mut tables, action);
        }
        let remote = |to: &Destination| matches!(to, Destination::Remote { .. });
        // Endpoints that have moved to this node are no longer remote.
        let is_remote = |key: &(Vni, MacAddr)| {
            observed.fdb.get(key).is_some_and(remote) && desired.fdb.get(key).is_none_or(remote)
        };
        prop_assert!(keeps(&observed.fdb, &tables.fdb, |_, to| remote(to)));
        prop_assert!(keeps(&observed.neighbours, &tables.neighbours, |(vni, _), mac| is_remote(&(*vni, *mac))));
        prop_assert!(keeps(&observed.vteps, &tables.vteps, |_, _| true));
        let in_use = |vni: &Vni| observed.fdb.keys().any(|key| key.0 == *vni && is_remote(key));
        prop_assert!(keeps(&observed.networks, &tables.networks, |vni, _| in_use(vni)));
        prop_assert!(holds(&tables.fdb, &desired.fdb) && holds(&tables.neighbours, &desired.neighbours));
        prop_assert!(holds(&tables.vteps, &desired.vteps) && holds(&tables.networks, &desired.networks));
        prop_assert_eq!(&tables.sources, &desired.sources);
        prop_assert!(tables.fdb.iter().all(|(key, to)| remote(to) || desired.fdb.contains_key(key)));
        prop_assert_eq!(plan_tables(&desired, &tables, false), []);
    }

    #[test]
    fn entries_that_stay_exist_at_every_step_of_a_plan(desired in tables(), observed in tables()) {
        // An entry that exists before and after the plan must exist at every step.
        let mut tables = observed.clone();
        for action in plan_tables(&desired, &observed, true) {
            apply_tables(&mut tables, action);
            prop_assert!(keeps(&observed.fdb, &tables.fdb, |key, _| desired.fdb.contains_key(key)));
            let stays = |key: &(Vni, IpAddr), _: &MacAddr| desired.neighbours.contains_key(key);
            prop_assert!(keeps(&observed.neighbours, &tables.neighbours, stays));
        }
    }
}

/// Tells each pass which containers to visit, as the agent does.
#[derive(Default)]
struct Visits {
    tracker: super::scope::ChangeTracker,
    devices: Vec<(overlay_api::model::EndpointId, usize)>,
}

impl Visits {
    /// `device` gets an endpoint's position and its number, and returns a value that changes when its devices do.
    fn next(
        &mut self,
        world: &World,
        underlay: Option<&Underlay>,
        device: impl Fn(usize, u8) -> usize,
    ) -> Option<super::scope::Changed> {
        let World { intent, view, attachments, .. } = world;
        let now = attachments.keys().enumerate().map(|(at, id)| (*id, device(at, id.as_bytes()[0])));
        let before = std::mem::replace(&mut self.devices, now.collect());
        let touched = before.iter().filter(|it| !self.devices.contains(it));
        let touched = touched.filter_map(|(id, _)| Some(attachments.get(id)?.netns.id));
        self.tracker.next((intent, view, underlay), attachments, "ovl", touched)
    }
}
