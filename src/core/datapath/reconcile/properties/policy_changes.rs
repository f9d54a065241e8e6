//! Tables of policies that follow the changes are those that an agent computes at its start, and a change costs only its own entries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::{EndpointId, Policy, PolicyMode};
use proptest::prelude::*;

use super::policies::{PlainPolicy, plain_policy, real_policy};
use super::{Visits, two_networks};
use crate::cluster::model::Attachment;
use crate::config::Config;
use crate::datapath::reconcile::desired::{DesiredPolicies, Host, PolicyHost};
use crate::datapath::reconcile::links::BridgePort;
use crate::datapath::reconcile::plan::{PolicyPlanner, plan_policies};
use crate::datapath::reconcile::tables::PolicyTables;
use crate::fixtures::{World, attachment, bare_service, membership, netns, node_id};
use crate::policies::Announced;

#[derive(Debug, Clone)]
enum Event {
    /// Endpoint `n` is on a node, in a container, at an address that another one may have too.
    Attach {
        n: u8,
        node: u8,
        container: u8,
        is_blue: bool,
        address: u8,
        tag: u8,
        is_backend: bool,
    },
    Detach(u8),
    Policy(usize, Option<PlainPolicy>),
    /// The backends' service has a limit, or none.
    Limit(bool),
    /// The bits of the endpoints that lack their devices, and of those with a bridge beside them.
    Devices(u8, u8),
    /// The kernel has lost its tables, and the agent reads them again.
    Loss,
}

struct Node {
    world: World,
    without_device: u8,
    with_bridge: u8,
}

fn event() -> impl Strategy<Value = Event> {
    let attach = (0..8_u8, 1..4_u8, 0..4_u8, any::<bool>(), 2..8_u8, 0..3_u8, any::<bool>());
    prop_oneof![
        8 => attach.prop_map(|(n, node, container, is_blue, address, tag, is_backend)| {
            Event::Attach { n, node, container, is_blue, address, tag, is_backend }
        }),
        2 => (0..8_u8).prop_map(Event::Detach),
        3 => (0..3_usize, prop::option::weighted(0.8, plain_policy())).prop_map(|(n, it)| Event::Policy(n, it)),
        1 => any::<bool>().prop_map(Event::Limit),
        1 => any::<[u8; 3]>().prop_map(|[one, other, bridges]| Event::Devices(one & other, bridges)),
        1 => Just(Event::Loss),
    ]
}

impl Node {
    fn new() -> Self {
        Self { world: two_networks().0, without_device: 0, with_bridge: 0 }
    }

    fn take(&mut self, event: &Event) {
        let world = &mut self.world;
        match *event {
            Event::Attach { n, node, container, is_blue, address, tag, is_backend } => {
                let network = world.network(if is_blue { "blue" } else { "mynet" });
                let address = [10, 1 + u8::from(is_blue), 0, address];
                let mut new =
                    Attachment { netns: netns(container.into()), ..attachment(n, &network, address) };
                new.endpoint.labels.insert("overlay.tag.t0".to_owned(), format!("v{tag}"));
                new.endpoint.service = membership(1, 1).filter(|_| is_backend);
                if node != 1 && container > 0 {
                    let first = EndpointId::from_bytes([container; 16]);
                    new.endpoint.labels.insert("overlay.sibling".to_owned(), first.to_string());
                }
                detach(world, n);
                if node == 1 { world.add_local(new) } else { world.add_remote(node, new) }
            }
            Event::Detach(n) => detach(world, n),
            Event::Policy(n, ref plain) => {
                world.intent.policies.remove(&format!("p{n}").parse().unwrap());
                world
                    .intent
                    .policies
                    .extend(plain.iter().map(|it| real_policy(n, it)).map(|it| (it.name.clone(), it)));
            }
            Event::Limit(has_limit) => {
                let mut service = bare_service(1, &[&world.network("mynet")]);
                service.options.bandwidth_in.0 = has_limit.then(|| "1mbit".parse().unwrap());
                world.intent.services.insert(service.id, service);
            }
            Event::Devices(without_device, with_bridge) => {
                (self.without_device, self.with_bridge) = (without_device, with_bridge);
            }
            Event::Loss => {}
        }
    }

    /// Returns how many containers it has visited, unless all.
    fn update(&self, desired: &mut DesiredPolicies, visits: &mut Visits) -> Option<usize> {
        let devices = |_, n: u8| {
            usize::from((self.without_device >> (n % 8) & 1) * 2 + (self.with_bridge >> (n % 8) & 1))
        };
        let changed = visits.next(&self.world, None, devices);
        let (World { me, intent, view, attachments, .. }, config) = (&self.world, Config::default());
        let is_among = |bits: u8, n: u32| bits >> (n % 8) & 1 == 1;
        let devices = attachments
            .values()
            .map(|it| (it.host_ifname(&config.veth_prefix), it.endpoint.id.as_bytes()[0].into()));
        let ifindexes = devices.filter(|(_, n)| !is_among(self.without_device, *n)).collect();
        let bridge = |n| BridgePort { name: format!("veth{n}"), ifindex: 1000 + n, far_index: 2 };
        let found = PolicyHost {
            ifindexes: &ifindexes,
            addresses: [[192, 168, 0, 1].into()].into(),
            bridge_subnets: Vec::new(),
            bridges_beside: &|n| Vec::from_iter(is_among(self.with_bridge, n).then(|| bridge(n))),
        };
        let host = Host { me: *me, config: &config, underlay: None, path_mtus: &BTreeMap::new(), mark: 1 };
        desired.update(&host, intent, view, attachments, found, changed.as_ref());
        changed.map(|it| it.containers.len())
    }
}

fn detach(world: &mut World, n: u8) {
    let id = EndpointId::from_bytes([n; 16]);
    world.attachments.remove(&id);
    for node in [2, 3].map(node_id) {
        if world.view.endpoints_of(node).any(|it| it.id == id) {
            world.view.node_view_mut(node).endpoints.remove(&id);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// A plan ends after so many steps, as if one had failed.
    #[test]
    fn kept_tables_and_small_plans_equal_those_from_scratch(
        passes in prop::collection::vec((event(), prop::bool::weighted(0.8), prop_oneof![3 => Just(usize::MAX), 1 => 0..5_usize]), 1..40),
    ) {
        let (mut node, mut visits) = (Node::new(), Visits::default());
        let (mut desired, mut planner, mut kernel) = (DesiredPolicies::default(), PolicyPlanner::default(), PolicyTables::default());
        node.update(&mut desired, &mut visits);
        let mut announced = Announced::default();
        for (event, complete, steps) in passes {
            let attachments = node.world.attachments.clone();
            node.take(&event);
            if matches!(event, Event::Loss) {
                kernel = PolicyTables::default();
                planner.compare_all();
            }
            let is_remote = matches!(event, Event::Attach { .. } | Event::Detach(_)) && attachments == node.world.attachments;
            if !is_remote || !desired.update_endpoints(&node.world.intent, &node.world.view) {
                node.update(&mut desired, &mut visits);
            }

            let (own, intent) = (&node.world.attachments, &node.world.intent);
            prop_assert_eq!(announced.update(own, intent), Announced::default().update(own, intent));

            let mut fresh = DesiredPolicies::default();
            node.update(&mut fresh, &mut Visits::default());
            let security_identities = BTreeSet::from_iter(fresh.tables().security_identities.values().map(|security_identity| security_identity.id));
            let mut kept = desired.tables().clone();
            // The rules of security identities that nobody has any more stay.
            kept.rules.retain(|rule, ()| security_identities.contains(&rule.peer) || fresh.tables().rules.contains_key(rule));
            prop_assert_eq!(&kept, fresh.tables());
            prop_assert_eq!(desired.containers(), fresh.containers());

            let is_spared = |_, address| address == IpAddr::from([10, 1, 0, 2]);
            let plan = planner.plan(&mut desired, &kernel, complete, is_spared);
            prop_assert_eq!(&plan, &plan_policies(desired.tables(), &kernel, complete, is_spared));
            plan.iter().take(steps).for_each(|step| kernel.apply(step));
        }
    }
}

#[test]
fn one_more_endpoint_leaves_the_other_containers_and_security_identities_alone() {
    let attach = |n, node| Event::Attach {
        n,
        node,
        container: n,
        is_blue: false,
        address: n,
        tag: 1,
        is_backend: false,
    };
    let (mut node, mut desired) = (Node::new(), DesiredPolicies::default());
    let mut visits = Visits::default();
    let mut policy = Policy::new("p".parse().unwrap(), "all".parse().unwrap(), PolicyMode::Enforce);
    policy.incoming = Some(vec!["tag.t0=v1 port 80".parse().unwrap()]);
    node.world.intent.policies.insert(policy.name.clone(), policy);
    (2..100).for_each(|n| node.take(&attach(n, 1 + n % 3)));
    node.update(&mut desired, &mut visits);
    desired.take_changes();
    for (event, local) in
        [(attach(100, 1), 1), (attach(101, 2), 0), (Event::Detach(101), 0), (Event::Detach(100), 1)]
    {
        let before = desired.containers().clone();
        node.take(&event);
        assert_eq!(node.update(&mut desired, &mut visits), Some(local));
        assert!(
            before.len() > 30
                && before.values().zip(desired.containers().values()).all(|(old, new)| Arc::ptr_eq(old, new))
        );
        let changes = desired.take_changes().unwrap();
        assert_eq!(changes.guards.len(), local);
        assert_eq!((changes.security_identities.len(), changes.rules.len()), (1, 0), "{event:?}");
    }
}
