use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::model::{Ban, BanTarget, Level, Name, Seconds};
use overlay_api::{ApiError, BanAdd, BanRemove, ErrorCode};
use proptest::prelude::*;

use super::*;
use crate::cluster::facts::{FactStore, MAX_LOCAL_BANS, NodeFact, View};
use crate::cluster::intent::{BanCommand, Command, Intent, IntentDelta, IntentError, MAX_LISTED, ban_key};
use crate::fixtures::{World, apply, create_service, fact, node_id, publish, service, set_zone, zone_a};

mod lists;

const NOW: u64 = 1_000_000;
const DAY: u64 = 24 * 3600;

fn net(text: &str) -> IpNet {
    text.parse::<overlay_api::model::Prefix>().unwrap().net()
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// A cluster with the published services `web` and `api`.
fn intent() -> Intent {
    let mut intent = World::new().intent;
    for (n, name, port) in [(1, "web", "80"), (2, "api", "81")] {
        service(&mut intent, create_service(n, name, &[1], &[publish(port, 80)])).unwrap();
    }
    intent
}

/// The node `n`, which has a backend of `web`.
fn asker<'a>(n: u8, intent: &'a Intent, local: &'a LocalBans) -> Asker<'a> {
    let (served, of_hosts) = ([name("web")].into(), vec![net("172.17.0.0/16")]);
    Asker {
        me: node_id(n),
        intent,
        local,
        served,
        with_docker_ports: [].into(),
        of_hosts,
        user: "root",
        now: NOW,
    }
}

fn request(clients: &str, services: &[&str]) -> BanAdd {
    let mut request = BanAdd::default();
    request.clients = vec![clients.to_owned()];
    request.services = services.iter().map(ToString::to_string).collect();
    request.duration = Some(Seconds(600));
    request
}

fn removal(target: &str, author: Option<&str>) -> BanRemove {
    let mut request = BanRemove::default();
    (request.target, request.author) = (target.to_owned(), author.map(name));
    request
}

fn execute(intent: &mut Intent, decide: impl FnOnce(&Intent) -> Result<Decision, ApiError>) {
    let (before, command) = (intent.clone(), decide(intent).unwrap().command.unwrap());
    apply(intent, &Command::Ban(command)).unwrap();
    let mut replica = before.clone();
    IntentDelta::between(&before, intent).apply_to(&mut replica).unwrap();
    assert_eq!(replica, *intent);
}

fn tables(intent: &Intent, sources: BanSources, now: u64) -> BanTables {
    BanTables::default()
        .updated(intent, &Arc::new(sources), Duration::from_secs(now), Duration::ZERO)
        .unwrap()
}

fn ban(prefix: &str, services: &[&str], until: Option<u64>) -> Ban {
    let mut ban = Ban::new(BanTarget::Prefix(net(prefix)), "root@host-2", NOW);
    (ban.services, ban.until) = (services.iter().map(|it| name(it)).collect(), until);
    ban
}

fn keep_api_from_node_2(intent: &mut Intent) {
    intent.cluster.as_mut().unwrap().level = Level::SUPPORTED;
    let api = intent.service_named(&name("api")).unwrap().id;
    intent.services.get_mut(&api).unwrap().options.constraints = zone_a();
    set_zone(intent, 2, "b");
}

/// The view of a node that has heard these bans from node 2.
fn announced(bans: Vec<Ban>) -> View {
    heard(&NodeFact { bans, ..fact(2, 1500) })
}

fn heard(fact: &NodeFact) -> View {
    let [mut owner, mut other] = [2, 1].map(|n| FactStore::new(node_id(n), 1));
    other.merge(owner.announce(fact, &[]).unwrap());
    let mut view = View::default();
    view.node_view_mut(node_id(2)).fact = other.node_fact(node_id(2)).cloned();
    view
}

#[test]
fn a_ban_that_would_shut_out_everybody_needs_force() {
    let (mut intent, local) = (intent(), LocalBans::default());
    let api = intent.service_named(&name("api")).unwrap().id;
    let mut change = crate::cluster::intent::ServiceChange::default();
    change.options.allow_from = Some("198.51.100.8,198.51.100.9".parse().unwrap());
    apply(&mut intent, &Command::UpdateService { id: api, change }).unwrap();
    let mut manager = asker(1, &intent, &local);
    manager.of_hosts.push(net("2001:db8:2::2"));
    let protected = [
        ("2001:db8:2::2", "of a node"),
        ("2001:db8:2::/64", "of a node"),
        ("192.0.2.2", "the node host-2"),
        ("192.0.0.0/8", "the node host-3"),
        ("::/0", "of a node"),
        ("127.0.0.1", "of a node"),
        ("240.0.0.7", "of a node"),
        ("172.17.0.2", "of a node"),
        ("10.1.0.9", "the network mynet"),
        ("198.51.100.8/31", "--allow-from of the service api"),
    ];
    for (client, what) in protected {
        let mut request = request(client, &[]);
        let error = manager.add(&request).unwrap_err();
        assert!(
            error.error.contains(what) && error.hint.unwrap().contains("--force"),
            "{client}: {}",
            error.error
        );
        request.force = true;
        assert_eq!(manager.add(&request).unwrap().change.bans.len(), 1);
    }
    manager.add(&request("198.51.100.8/31", &["web"])).unwrap();
    manager.add(&request("192.0.2.4 198.51.100.8 10.2.0.0/16", &[])).unwrap();
}

#[test]
fn a_neighbour_of_the_servers_is_banned_in_both_families() {
    let (mut intent, local) = (intent(), LocalBans::default());
    let mut node = intent.nodes[&node_id(2)].clone();
    node.underlay = ["192.0.2.0/24", "2001:db8:2::/64"].map(net).into();
    apply(&mut intent, &Command::PutNode(node)).unwrap();
    let change = asker(1, &intent, &local).add(&request("192.0.2.9 2001:db8:2::9", &[])).unwrap().change;
    assert_eq!(change.bans.len(), 2);
}

#[test]
fn a_subnet_with_host_bits_is_refused_even_with_force() {
    let (intent, local, mut request) = (intent(), LocalBans::default(), request("198.51.100.77/24", &[]));
    request.force = true;
    let error = asker(1, &intent, &local).add(&request).unwrap_err();
    assert_eq!(error.error, "198.51.100.77/24 is a subnet with host bits");
    assert!(error.hint.unwrap().contains("198.51.100.0/24"));
}

#[test]
fn a_worker_bans_for_a_named_service_before_its_backend_is_there() {
    let (mut intent, local) = (intent(), LocalBans::default());
    let add = |intent: &Intent| asker(2, intent, &local).add_locally(&request("203.0.113.7", &["api"]));
    assert_eq!(add(&intent).unwrap().own.unwrap(), [ban("203.0.113.7", &["api"], Some(NOW + 601))]);
    keep_api_from_node_2(&mut intent);
    assert!(add(&intent).unwrap_err().error.contains("constraints keep api from this node"));
}

#[test]
fn a_worker_bans_only_few_and_narrow_prefixes_for_its_own_services() {
    let (intent, mut local) = (intent(), LocalBans::default());
    let refusal = |local: &LocalBans, request: BanAdd| {
        let error = asker(2, &intent, local).add_locally(&request).unwrap_err();
        assert_eq!(error.code, ErrorCode::Forbidden, "{error:?}");
        error.error
    };
    assert!(refusal(&local, request("203.0.112.0/23", &[])).contains("wider than the /24"));
    assert!(refusal(&local, request("2001:db8::/47", &[])).contains("wider than the /48"));
    let mut forced = request("192.0.2.1", &[]);
    forced.force = true;
    assert!(refusal(&local, forced).contains("cannot force"));

    let mut endless = request("203.0.113.0/24", &[]);
    endless.duration = None;
    let Decision { command, own, change } = asker(2, &intent, &local).add_locally(&endless).unwrap();
    assert_eq!((command, own), (None, Some(vec![ban("203.0.113.0/24", &["web"], Some(NOW + 30 * DAY))])));
    assert!(change.warnings[0].contains("30 days"));

    let full = |until| {
        (0..MAX_LOCAL_BANS).map(move |n| ban(&format!("2001:db8::{n:x}"), &["web"], Some(until))).collect()
    };
    local.set(node_id(2), full(NOW + 1));
    assert!(refusal(&local, request("203.0.113.7", &[])).contains("at most 1024"));
    asker(2, &intent, &local).add_locally(&request("2001:db8::7", &[])).unwrap();
    local.set(node_id(2), full(NOW));
    assert_eq!(
        asker(2, &intent, &local).add_locally(&request("203.0.113.7", &[])).unwrap().own.unwrap().len(),
        1
    );
}

#[test]
fn nodes_ignore_what_a_worker_may_not_ban() {
    let mut intent = intent();
    keep_api_from_node_2(&mut intent);
    let (end, mut in_other_name) = (Some(NOW + 600), ban("203.0.113.1", &["web", "api"], Some(NOW + 600)));
    in_other_name.author = "root@host-1".to_owned();
    let view = announced(vec![
        in_other_name,
        ban("203.0.113.2", &["api"], end),
        ban("203.0.113.3", &[], end),
        ban("203.0.113.4", &["web"], None),
        ban("203.0.113.5", &["web"], Some(NOW + 32 * DAY)),
        ban("0.0.0.0/1", &["web"], end),
        ban("192.0.2.0/24", &["web"], end),
    ]);
    let mut local = LocalBans::default();
    assert!(local.follow(node_id(1), &[node_id(2)], &intent, &view, NOW));
    assert_eq!(local.of(node_id(2)), [ban("203.0.113.1", &["web"], end)]);
}

#[test]
fn a_worker_that_returns_keeps_its_bans_while_it_catches_up_with_its_own_expiry() {
    let (me, intent, mut local) = (node_id(2), intent(), LocalBans::default());
    local.set(me, vec![ban("203.0.113.7", &["web"], Some(NOW + 600))]);
    let mut expired = intent.clone();
    expired.nodes.remove(&me);
    for intent in [&expired, &intent] {
        assert!(!local.follow(me, &[me], intent, &announced(Vec::new()), NOW));
    }
    assert_eq!(local.in_force(&intent, NOW).count(), 1);
}

#[test]
fn a_workers_ban_outlasts_its_absence_and_ends_when_a_manager_says_so() {
    let (mut intent, mut local, made) =
        (intent(), LocalBans::default(), ban("203.0.113.7", &["web"], Some(NOW + 600)));
    let view = announced(vec![made]);
    let count = |local: &mut LocalBans, intent: &Intent, view: &View, now| {
        local.follow(node_id(1), &[node_id(2)], intent, view, now);
        local.in_force(intent, now).count()
    };
    assert_eq!(count(&mut local, &intent, &view, NOW), 1);
    let mut expired = intent.clone();
    expired.nodes.remove(&node_id(2));
    assert_eq!(count(&mut local, &intent, &View::default(), NOW), 1);
    assert_eq!(count(&mut local.clone(), &intent, &View::default(), NOW + 600), 0);
    assert_eq!(count(&mut local.clone(), &expired, &view, NOW), 0, "the worker has expired");
    expired.removed.insert(node_id(2));
    assert_eq!(count(&mut local.clone(), &expired, &view, NOW), 0);

    let error = asker(3, &intent, &local).remove(&removal("203.0.113.7", None)).unwrap_err();
    assert_eq!(error.error, "a worker cannot end the ban of 203.0.113.7 by root@host-2");
    execute(&mut intent, |intent| asker(1, intent, &local).remove(&removal("203.0.113.7", None)));
    assert_eq!(count(&mut local, &intent, &view, NOW), 0);
    let again = asker(2, &intent, &local).add_locally(&request("203.0.113.7", &["web"])).unwrap();
    assert_eq!(count(&mut local, &intent, &announced(again.own.unwrap()), NOW), 1);
}

#[test]
fn a_program_neither_shortens_nor_ends_an_operators_ban() {
    let (mut intent, local) = (intent(), LocalBans::default());
    let (mut of_operator, mut of_program) = (request("203.0.113.7", &[]), request("::ffff:203.0.113.7", &[]));
    (of_operator.duration, of_program.author) = (None, Some(name("fail2ban")));
    for request in [&of_operator, &of_program] {
        execute(&mut intent, |intent| asker(1, intent, &local).add(request));
    }
    let author = |intent: &Intent| {
        Some(tables(intent, BanSources::default(), NOW).find([203, 0, 113, 7].into(), None)?.author.clone())
    };
    assert_eq!(author(&intent).unwrap(), "root@host-1");
    execute(&mut intent, |intent| asker(1, intent, &local).remove(&removal("203.0.113.7", Some("fail2ban"))));
    assert_eq!(author(&intent).unwrap(), "root@host-1");
    assert!(
        asker(1, &intent, &local)
            .remove(&removal("203.0.113.7", Some("fail2ban")))
            .unwrap()
            .command
            .is_none()
    );
    execute(&mut intent, |intent| asker(1, intent, &local).remove(&removal("203.0.113.7", None)));
    assert_eq!(author(&intent), None);
    assert_eq!(
        asker(1, &intent, &local).remove(&removal("203.0.113.7", None)).unwrap_err().code,
        ErrorCode::NotFound
    );
}

#[test]
fn the_intent_forgets_ended_bans_and_has_room_for_so_many_prefixes() {
    let mut intent = intent();
    let mut add = |ban, now| {
        apply(&mut intent, &Command::Ban(BanCommand { add: vec![ban], now, ..BanCommand::default() }))
    };
    add(ban("203.0.113.7", &[], Some(NOW + 1)), NOW).unwrap();
    let target = BanTarget::List { name: name("all"), prefixes: MAX_LISTED / 2 + 1, digest: String::new() };
    let mut list = Ban::new(target, "root@host-1", NOW);
    add(list.clone(), NOW + 1).unwrap();
    add(list.clone(), NOW + 1).unwrap();
    list.services = [name("web"), name("api")].into();
    assert!(matches!(add(list, NOW + 1), Err(IntentError::TooManyBans { .. })));
    assert_eq!(intent.bans.keys().collect::<Vec<_>>(), ["all"]);
}

#[test]
fn a_ban_follows_its_services_name_and_the_clock() {
    let (mut intent, sources) = (intent(), Arc::<BanSources>::default());
    execute(&mut intent, |intent| {
        asker(1, intent, &LocalBans::default()).add(&request("203.0.113.7", &["web"]))
    });
    let at = |tables: &BanTables, intent: &Intent, now, uptime| {
        tables.updated(intent, &sources, Duration::from_secs(now), Duration::from_secs(uptime))
    };
    let is_banned = |tables: &BanTables, intent: &Intent, service| {
        tables.find([203, 0, 113, 7].into(), intent.service_named(&name(service)).map(|it| it.id)).is_some()
    };
    let first = at(&BanTables::default(), &intent, NOW, 100).unwrap();
    assert!(is_banned(&first, &intent, "web") && !is_banned(&first, &intent, "api"));
    assert!(matches!(
        first.singles.steps_from(&BanTable::default())[..],
        [Step::Put(_, BanEntry { until: 701, .. })]
    ));
    assert!(at(&first, &intent, NOW + 51, 150).is_none());
    assert!(at(&first, &intent, NOW + 601, 701).unwrap().singles.is_empty());
    let ahead = at(&first, &intent, NOW + 65 * DAY, 110).unwrap();
    assert!(
        ahead.singles.is_empty() && is_banned(&at(&ahead, &intent, NOW + 20, 120).unwrap(), &intent, "web")
    );

    let id = intent.service_named(&name("web")).unwrap().id;
    apply(&mut intent, &Command::RemoveService { id }).unwrap();
    service(&mut intent, create_service(9, "web", &[1], &[publish("80", 80)])).unwrap();
    assert!(is_banned(&at(&first, &intent, NOW, 100).unwrap(), &intent, "web"));
}

#[test]
fn the_longer_one_of_a_workers_two_bans_with_one_key_holds() {
    let mut local = LocalBans::default();
    local.set(node_id(2), [60, 1].map(|time| ban("203.0.113.7", &["web"], Some(NOW + time))).into());
    let tables = tables(&intent(), BanSources { local: Arc::new(local), ..BanSources::default() }, NOW);
    assert!(matches!(tables.singles.entries(), [(_, BanEntry { until: 60, .. })]));
}

#[test]
fn one_request_ends_the_bans_of_all_its_targets_or_of_none() {
    let (mut intent, local) = (intent(), LocalBans::default());
    let clients = "203.0.113.7 203.0.113.8 203.0.113.9";
    execute(&mut intent, |intent| asker(1, intent, &local).add(&request(clients, &[])));
    let mut request = removal("203.0.113.7", None);
    request.more_targets = ["203.0.113.9", "203.0.113.7/32", "drop"].map(str::to_owned).into();
    let refusal = asker(1, &intent, &local).remove(&request).unwrap_err();
    assert!(refusal.error.contains("no ban of \"drop\""), "{refusal:?}");

    request.more_targets.pop();
    execute(&mut intent, |intent| asker(1, intent, &local).remove(&request));
    assert_eq!(Vec::from_iter(intent.bans.values().filter_map(Ban::prefix)), [net("203.0.113.8")]);
}

/// Bans of nested prefixes in 203.0.113.0/28, with their ends.
fn nested() -> impl Strategy<Value = Vec<(IpNet, u64)>> {
    let prefix = |(last, length, end)| (IpNet::new([203, 0, 113, last].into(), length).unwrap().trunc(), end);
    prop::collection::vec((0..16u8, 28..=32u8, 1..6u64).prop_map(prefix), 0..8)
}

proptest! {
    #[test]
    fn tables_that_follow_changes_equal_new_ones(versions in prop::collection::vec(nested(), 1..6)) {
        let (mut intent, mut followed) = (intent(), BanTables::default());
        for (now, bans) in (NOW..).zip(versions) {
            // Some bans stay, some are replaced, and some go.
            intent.bans.retain(|_, ban| ban.until.is_some_and(|until| until % 2 == now % 2));
            for (prefix, end) in bans {
                let ban = ban(&prefix.to_string(), &["web", "api"][..end as usize % 3], Some(NOW + end));
                intent.bans.insert(ban_key(&ban), ban);
            }
            let (time, uptime) = (Duration::from_secs(now), Duration::from_secs(now - NOW));
            let [next, new] = [&followed, &BanTables::default()].map(|it| it.updated(&intent, &Arc::default(), time, uptime).unwrap());
            prop_assert_eq!(&next.singles, &new.singles);
            prop_assert!(intent.bans.values().all(|ban| next.has(ban) != ban.has_ended(now)));
            followed = next;
        }
    }

    /// The kernel finds the longest prefix only, and the agent may be away when a ban ends.
    #[test]
    fn the_kernel_bans_exactly_while_some_ban_lasts_also_in_the_middle_of_a_change(before in nested(), after in nested()) {
        let table = |bans: &[(IpNet, u64)]| {
            let mut intent = Intent::default();
            for (n, (prefix, end)) in bans.iter().enumerate() {
                intent.bans.insert(n.to_string(), ban(&prefix.to_string(), &[], Some(NOW + end)));
            }
            tables(&intent, BanSources::default(), NOW).singles
        };
        let is_meant = |bans: &[(IpNet, u64)], client, now| bans.iter().any(|(prefix, end)| prefix.contains(&client) && now < *end);
        let is_dropped = |kernel: &BTreeMap<BanKey, BanEntry>, client: IpAddr, now: u64| {
            let matching = kernel.iter().filter(|(key, _)| key.prefix.contains(&client));
            matching.max_by_key(|(key, _)| key.prefix.prefix_len()).is_some_and(|(_, entry)| now < entry.until.into())
        };
        let clients = || (0..16).map(|last| IpAddr::from([203, 0, 113, last]));
        let (mut kernel, first) = (BTreeMap::new(), table(&before));
        let steps = [first.steps_from(&BanTable::default()), table(&after).steps_from(&first)];
        for (index, step) in steps.concat().into_iter().enumerate() {
            match step {
                Step::Put(key, entry) => kernel.insert(key, entry),
                Step::Delete(key) => kernel.remove(&key),
            };
            for client in clients().filter(|it| index >= steps[0].len() && is_meant(&before, *it, 0) && is_meant(&after, *it, 0)) {
                prop_assert!(is_dropped(&kernel, client, 0));
            }
        }
        for (client, now) in clients().flat_map(|client| (0..6).map(move |now| (client, now))) {
            prop_assert_eq!(is_dropped(&kernel, client, now), is_meant(&after, client, now));
        }
    }
}
