//! Holds the compiled tables of policies against an evaluator that shares no code with the compiler, also halfway through a change.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Direction, Policy, PolicyMode};
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::config::Config;
use crate::datapath::reconcile::desired::{DesiredPolicies, Host, PolicyHost};
use crate::datapath::reconcile::plan::plan_policies;
use crate::datapath::reconcile::tables::PolicyTables;
use crate::fixtures::{World, attachment};
use crate::policies::Id;

/// The containers 2 and 3 are on this node, and the others on another one.
const CONTAINERS: std::ops::Range<u8> = 2..7;
const HOST: [u8; 4] = [192, 168, 0, 1];
const STRANGERS: [[u8; 4]; 4] = [HOST, [192, 168, 0, 9], [192, 168, 1, 9], [8, 8, 8, 8]];
const SUBNETS: [&str; 6] =
    ["0.0.0.0/0", "10.1.0.0/30", "10.1.0.4/31", "192.168.0.0/16", "192.168.0.0/24", "192.168.0.8/29"];
const PORTS: [u16; 6] = [1, 79, 80, 1023, 1024, 65535];

/// The values of the tags `t0` and `t1`. 0 is none.
type Tags = [u8; 2];
/// The tag, whether the condition is negated, and the values as bits. Without values, it is about any.
type Condition = (usize, bool, u8);

#[derive(Debug, Clone)]
enum Other {
    Any,
    Host,
    Outside,
    Selector(Vec<Condition>),
    Subnet(IpNet, Option<IpNet>),
}

/// The other end, and whether the ports are UDP's, with the first and the last.
type PlainRule = (Other, Option<(bool, u16, u16)>);

#[derive(Debug, Clone)]
pub(super) struct PlainPolicy {
    selector: Vec<Condition>,
    audits: bool,
    /// Out, and then in.
    rules: [Option<Vec<PlainRule>>; 2],
}

/// The container, the place of the direction in [`PlainPolicy::rules`], the other end, whether it is UDP, and the port.
type Attempt = (u8, usize, IpAddr, bool, u16);

fn selector() -> impl Strategy<Value = Vec<Condition>> {
    prop::collection::vec((0..2_usize, any::<bool>(), 0..4_u8), 0..3)
}

pub(super) fn plain_policy() -> impl Strategy<Value = PlainPolicy> {
    let subnet = || select(&SUBNETS[..]).prop_map(|text| text.parse::<IpNet>().unwrap());
    let other = prop_oneof![
        1 => select(vec![Other::Any, Other::Host, Other::Outside]),
        2 => selector().prop_map(Other::Selector),
        1 => (subnet(), subnet()).prop_map(|(net, hole)| Other::Subnet(net, Some(hole).filter(|it| *it != net && net.contains(it)))),
    ];
    let ports = (any::<bool>(), select(&PORTS[..]), select(&PORTS[..]))
        .prop_map(|(udp, a, b)| (udp, a.min(b), a.max(b)));
    let rules = prop::option::weighted(0.7, prop::collection::vec((other, prop::option::of(ports)), 0..4));
    (selector(), prop::bool::weighted(0.2), [rules.clone(), rules])
        .prop_map(|(selector, audits, rules)| PlainPolicy { selector, audits, rules })
}

fn selector_text(conditions: &[Condition]) -> String {
    let text = |(tag, is_negated, values): &Condition| {
        format!(
            "tag.t{tag}{}{}",
            if *is_negated { "!=" } else { "=" },
            ["*", "v1", "v2", "v1|v2"][usize::from(*values)]
        )
    };
    conditions
        .iter()
        .map(text)
        .reduce(|all, next| format!("{all},{next}"))
        .unwrap_or_else(|| "all".to_owned())
}

pub(super) fn real_policy(number: usize, plain: &PlainPolicy) -> Policy {
    let mode = if plain.audits { PolicyMode::Audit } else { PolicyMode::Enforce };
    let mut policy = Policy::new(
        format!("p{number}").parse().unwrap(),
        selector_text(&plain.selector).parse().unwrap(),
        mode,
    );
    let rule = |(other, ports): &PlainRule| {
        let peer = match other {
            Other::Selector(conditions) => selector_text(conditions),
            Other::Subnet(net, hole) => {
                format!("{net}{}", hole.map(|hole| format!(" except {hole}")).unwrap_or_default())
            }
            word => format!("{word:?}").to_lowercase(),
        };
        let ports = ports
            .map(|(udp, first, last)| format!(" port {first}-{last}/{}", if udp { "udp" } else { "tcp" }));
        format!("{peer}{}", ports.unwrap_or_default()).parse().unwrap()
    };
    [policy.outgoing, policy.incoming] =
        plain.rules.each_ref().map(|rules| Some(rules.as_ref()?.iter().map(rule).collect()));
    policy
}

fn matches(conditions: &[Condition], tags: Tags) -> bool {
    conditions.iter().all(|&(tag, is_negated, values)| {
        (tags[tag] != 0 && (values == 0 || values & tags[tag] != 0)) != is_negated
    })
}

/// Whether the attempt passes, by the words of the manual.
fn evaluate(policies: &[PlainPolicy], tags: &[Tags], (own, way, address, is_udp, port): Attempt) -> bool {
    let tags_of = |n: u8| tags[usize::from(n - CONTAINERS.start)];
    let container = CONTAINERS.clone().find(|n| address == IpAddr::from([10, 1, 0, *n]));
    let allows = |(other, ports): &PlainRule| {
        ports.is_none_or(|(udp, first, last)| udp == is_udp && (first..=last).contains(&port))
            && match other {
                Other::Any => true,
                Other::Host => address == IpAddr::from(HOST),
                Other::Outside => container.is_none() && (way == 1 || address != IpAddr::from(HOST)),
                Other::Selector(conditions) => container.is_some_and(|n| matches(conditions, tags_of(n))),
                Other::Subnet(net, hole) => {
                    net.contains(&address) && !hole.is_some_and(|hole| hole.contains(&address))
                }
            }
    };
    let selecting = policies.iter().filter(|it| !it.audits && matches(&it.selector, tags_of(own)));
    let lists = Vec::from_iter(selecting.filter_map(|it| it.rules[way].as_ref()));
    lists.is_empty() || lists.into_iter().flatten().any(allows)
}

/// Whether the attempt passes, by the lookups of the data path.
fn look_up(tables: &PolicyTables, (own, way, address, is_udp, port): Attempt) -> bool {
    let guard = tables
        .guards
        .get(&own.into())
        .filter(|it| tables.is_on && it.modes[way] == Some(PolicyMode::Enforce));
    let Some(guard) = guard else { return true };
    let vni = guard.vni.filter(|_| !STRANGERS.map(IpAddr::from).contains(&address));
    let security_identities = tables
        .security_identities
        .iter()
        .filter(|((epoch, of, net), _)| (*epoch, *of) == (guard.epoch, vni) && net.contains(&address));
    let security_identity = security_identities
        .max_by_key(|((.., net), _)| net.prefix_len())
        .map(|(_, security_identity)| security_identity.id);
    let bits = |protocol: u8, port: u16| u32::from(protocol) << 16 | u32::from(port);
    tables.rules.keys().any(|rule| {
        (rule.policy_set, rule.direction) == (guard.policy_set, [Direction::Out, Direction::In][way])
            && (rule.peer == Id::ANYBODY || Some(rule.peer) == security_identity)
            && (bits(rule.ports.protocol, rule.ports.port) ^ bits(if is_udp { 17 } else { 6 }, port))
                >> (24 - rule.ports.bits)
                == 0
    })
}

fn attempts() -> Vec<Attempt> {
    let others = CONTAINERS.map(|n| [10, 1, 0, n]).chain(STRANGERS).map(IpAddr::from);
    let ends = others.flat_map(|other| [(2, 0, other), (2, 1, other), (3, 0, other), (3, 1, other)]);
    let services = PORTS.map(|port| (false, port)).into_iter().chain([(true, 80), (false, 512)]);
    ends.flat_map(|(own, way, other)| {
        services.clone().map(move |(is_udp, port)| (own, way, other, is_udp, port))
    })
    .collect()
}

fn compile(desired: &mut DesiredPolicies, policies: &[PlainPolicy], tags: &[Tags]) {
    let (mut world, config, mut ifindexes) = (World::new(), Config::default(), BTreeMap::new());
    world.intent.policies = policies
        .iter()
        .enumerate()
        .map(|(n, it)| real_policy(n, it))
        .map(|it| (it.name.clone(), it))
        .collect();
    for (n, tags) in CONTAINERS.zip(tags) {
        let mut it = attachment(n, &world.network("mynet"), [10, 1, 0, n]);
        let set = tags.iter().enumerate().filter(|(_, value)| **value != 0);
        it.endpoint.labels =
            set.map(|(tag, value)| (format!("overlay.tag.t{tag}"), format!("v{value}"))).collect();
        ifindexes.insert(it.host_ifname(&config.veth_prefix), u32::from(n));
        if n < 4 { world.add_local(it) } else { world.add_remote(2, it) }
    }
    let host = Host { me: world.me, config: &config, underlay: None, path_mtus: &BTreeMap::new(), mark: 1 };
    let found = PolicyHost {
        ifindexes: &ifindexes,
        addresses: [HOST.into()].into(),
        bridge_subnets: Vec::new(),
        bridges_beside: &|_| Vec::new(),
    };
    desired.update(&host, &world.intent, &world.view, &world.attachments, found, None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_tables_give_the_former_verdicts_or_the_new_ones_and_at_last_the_new_ones(
        tags in prop::collection::vec([0..3_u8, 0..3_u8], CONTAINERS.len()),
        rounds in prop::collection::vec((prop::collection::vec(plain_policy(), 0..5), any::<Index>()), 1..4),
    ) {
        let (mut desired, mut tables, mut before) = (DesiredPolicies::default(), PolicyTables::default(), Vec::new());
        for (policies, pause) in rounds {
            compile(&mut desired, &policies, &tags);
            let plan = plan_policies(desired.tables(), &tables, true, |_, _| false);
            let (first, rest) = plan.split_at(pause.index(plan.len() + 1));
            first.iter().for_each(|step| tables.apply(step));
            for attempt in attempts() {
                let either = [&before, &policies].map(|it| evaluate(it, &tags, attempt));
                prop_assert!(either.contains(&look_up(&tables, attempt)), "halfway: {attempt:?}");
            }
            rest.iter().for_each(|step| tables.apply(step));
            for attempt in attempts() {
                prop_assert_eq!(look_up(&tables, attempt), evaluate(&policies, &tags, attempt), "{:?}", attempt);
            }
            // An agent that starts has nothing to change.
            let mut fresh = DesiredPolicies::default();
            compile(&mut fresh, &policies, &tags);
            prop_assert_eq!(plan_policies(fresh.tables(), &tables, true, |_, _| false), []);
            before = policies;
        }
    }
}
