//! What should run, and what does. `web` runs on all three nodes and needs `db`, which runs on node 2, as `worker` does.

use overlay_api::LockAction;
use overlay_api::model::{CONTAINER_LABEL, IDENTITY_LABEL};
use serde_json::json;

use super::{AgentObservation, Cluster, NOW, of_agent};
use crate::cluster::facts::{Knock, NodeView, Presence, SpareState};
use crate::cluster::model::release::RELEASE_LABEL;
use crate::fixtures::{attachment, create, network, node_id};
use crate::projects::tests::{lock, remove, set_footprint, update, wanted};
use crate::projects::{Lifetime, WantedService, wanted_backends};
use crate::spares::Assignment;

const DB_IS_DOWN: &str = "The service db of the project shop is down";

fn shop() -> Cluster {
    let mut cluster = Cluster::healthy(3);
    network(&mut cluster.intent, create(1, "blue", &["10.1.0.0/24"])).unwrap();
    for n in [1, 3] {
        set_footprint(&mut cluster.intent, n, &json!({"services": ["web"]}));
        run(&mut cluster, n, &["web"]);
    }
    set_footprint(
        &mut cluster.intent,
        2,
        &json!({"services": ["web", "db", "worker"], "data": {"db": ["shop_data"]}}),
    );
    run(&mut cluster, 2, &["web", "db", "worker"]);
    let web = WantedService {
        needs: ["db".to_owned()].into(),
        front: "shop_web".parse().ok(),
        ..wanted(&[(1, 1), (2, 1), (3, 1)])
    };
    let services = [("web", web), ("db", wanted(&[(2, 1)])), ("worker", wanted(&[(2, 1)]))];
    update(&mut cluster.intent, |it| it.services = services.map(|(name, it)| (name.to_owned(), it)).into());
    assert_eq!(cluster.findings(), []);
    cluster
}

/// Gives a node these containers, each with two endpoints.
fn run(cluster: &mut Cluster, n: u8, services: &[&str]) {
    let node = cluster.view.node_view_mut(node_id(n));
    *node = NodeView { fact: node.fact.take(), ..NodeView::default() };
    for (number, service) in (n * 10..).zip(services.iter().chain(services)) {
        let mut endpoint =
            attachment(number, cluster.intent.network("blue").unwrap(), [10, 1, 0, number]).endpoint;
        endpoint
            .labels
            .extend([IDENTITY_LABEL, CONTAINER_LABEL].map(|key| (key.to_owned(), format!("shop/{service}"))));
        node.endpoints.insert(endpoint.id, endpoint);
    }
}

fn without_host(cluster: Cluster, n: u8) -> Cluster {
    let mut cluster = cluster.without_report(n);
    cluster.reports.values_mut().for_each(|it| it.paths.retain(|path| path.to != node_id(n)));
    cluster.alive.remove(&node_id(n));
    *cluster.view.node_view_mut(node_id(n)) = NodeView::default();
    cluster
}

fn change(cluster: &mut Cluster, service: &str, change: impl FnOnce(&mut WantedService)) {
    update(&mut cluster.intent, |it| change(it.services.get_mut(service).unwrap()));
}

#[test]
fn the_database_of_a_lost_host_comes_first_also_after_the_removal() {
    let mut cluster = without_host(shop(), 2);
    assert_eq!(cluster.named(), ["service_down 2", "service_down 2", "node_down 2", "replicas_missing 2"]);
    let [db, _, host, web] = cluster.findings().try_into().unwrap();
    assert_eq!(db.summary, DB_IS_DOWN);
    assert_eq!(db.evidence, ["host-2, which has its data in shop_data, is down or cut off"]);
    assert!(
        db.affected.ends_with(": web")
            && db.hint.starts_with("bring host-2 back")
            && host.hint.contains("--force")
    );
    assert_eq!(web.summary, "The service web of the project shop runs 2 of 3 containers");
    assert_eq!(Vec::from_iter(wanted_backends(&cluster.intent, NOW).into_values()), [3]);

    lock(&mut cluster.intent, LockAction::Take, NOW);
    remove(&mut cluster.intent, 2);
    assert!(cluster.findings()[0].evidence[0].ends_with("shop_data, has been removed from the cluster"));
}

#[test]
fn a_dead_docker_takes_down_only_the_containers_that_are_gone() {
    let mut cluster = shop();
    change(&mut cluster, "db", |db| db.lifetime = Lifetime::MayFinish);
    cluster.view.node_view_mut(node_id(2)).fact.as_mut().unwrap().spares.is_docker_down = true;
    cluster.report(2).symptoms =
        of_agent(&AgentObservation { is_docker_down: true, ..AgentObservation::default() });
    assert_eq!(cluster.named(), ["docker_down 2"]);
    run(&mut cluster, 2, &["web", "worker"]);
    assert_eq!(cluster.named(), ["service_down 2", "docker_down 2"]);
    assert!(cluster.findings()[0].hint.starts_with("start Docker on host-2"));
}

#[test]
fn spares_count_and_are_one_finding() {
    let mut cluster = without_host(shop(), 2);
    change(&mut cluster, "web", |it| *it = wanted(&[(1, 1), (2, 1)]));
    run(&mut cluster, 3, &["web", "worker"]);
    for service in ["shop/web", "shop/worker"] {
        let assignment = Assignment { homes: [(node_id(2), 1)].into(), ..Assignment::default() };
        crate::fixtures::assign(&mut cluster.intent, node_id(3), service, assignment);
        let fact = cluster.view.node_view_mut(node_id(3)).fact.as_mut().unwrap();
        fact.spares.states.insert(service.to_owned(), SpareState::Serving);
    }
    assert_eq!(cluster.named(), ["service_down 2", "node_down 2", "spare_stands_in 3"]);
}

#[test]
fn a_container_that_is_gone_is_a_finding_unless_that_is_wanted_or_unknown() {
    let excuses: [fn(&mut Cluster); 8] = [
        |it| change(it, "db", |db| db.may_be_stopped = true),
        |it| change(it, "db", |db| db.stopped = true),
        |it| change(it, "db", |db| db.lifetime = Lifetime::Job),
        |it| change(it, "db", |db| db.lifetime = Lifetime::MayFinish),
        |it| change(it, "db", |db| db.network = None),
        |it| assert!(lock(&mut it.intent, LockAction::Take, NOW)),
        |it| set_footprint(&mut it.intent, 1, &json!({"services": ["web"]})),
        |it| it.view.node_view_mut(node_id(2)).fact = None,
    ];
    for (number, excuse) in excuses.into_iter().enumerate() {
        let mut cluster = shop();
        run(&mut cluster, 2, &["web", "worker"]);
        assert_eq!(cluster.named(), ["service_down 2"]);
        excuse(&mut cluster);
        assert_eq!(cluster.findings(), [], "{number}");
    }
}

#[test]
fn a_service_is_down_only_if_its_host_is_known_to_pass_no_packets() {
    let mut cluster = shop().without_report(2).with_paths(
        |_, to| to == 2,
        |it| {
            (it.api, it.gossip_tcp, it.gossip_udp) = (Knock::Refused, Knock::Refused, Knock::Refused);
        },
    );
    run(&mut cluster, 2, &[]);
    assert_eq!(cluster.named(), ["agent_away 2"]);
    cluster.view.set_presence(node_id(2), Presence::Lost);
    assert_eq!(cluster.findings()[0].summary, DB_IS_DOWN);
    assert_eq!(without_host(without_host(shop(), 2), 3).named(), ["node_cut_off 1"]);
}

#[test]
fn a_project_without_numbers_is_judged_by_its_hosts() {
    let mut cluster = without_host(shop(), 2);
    set_footprint(&mut cluster.intent, 1, &json!({"services": ["web", "worker"]}));
    assert_eq!(cluster.named(), ["service_down 2", "node_down 2"]);
    assert_eq!(cluster.findings()[0].summary, DB_IS_DOWN);
}

#[test]
fn a_host_that_was_left_out_returns_with_a_second_worker() {
    let mut cluster = shop();
    set_footprint(&mut cluster.intent, 1, &json!({"services": ["web", "worker"], "recorded": true}));
    change(&mut cluster, "worker", |it| *it = wanted(&[(1, 1)]));
    run(&mut cluster, 1, &["web", "worker"]);
    assert_eq!(cluster.named(), ["replicas_surplus 2"]);
    assert!(cluster.findings()[0].summary.ends_with("2 instead of 1"));
}

#[test]
fn a_global_service_lacks_no_container_after_the_removal_of_a_node() {
    for (is_global, findings, backends) in [(false, &["replicas_missing"][..], 3), (true, &[], 2)] {
        let mut cluster = without_host(shop(), 3);
        change(&mut cluster, "web", |web| web.is_global = is_global);
        remove(&mut cluster.intent, 3);
        assert_eq!(Vec::from_iter(cluster.findings().into_iter().map(|it| it.kind)), findings);
        assert_eq!(Vec::from_iter(wanted_backends(&cluster.intent, NOW).into_values()), [backends]);
    }
}

#[test]
fn a_deployment_that_has_stopped_half_way_is_a_finding() {
    let with = |releases: [&str; 3]| {
        let mut cluster = shop();
        for (n, release) in (1..).zip(releases) {
            let node = cluster.view.node_view_mut(node_id(n));
            for mut endpoint in Vec::from_iter(node.endpoints.values().cloned()) {
                endpoint.labels.insert(RELEASE_LABEL.to_owned(), release.to_owned());
                node.endpoints.insert(endpoint.id, endpoint);
            }
        }
        cluster
    };
    assert_eq!(with(["r1/amd64/a", "r1/arm64/b", ""]).findings(), []);
    for new in ["r2/amd64/a", "r1/amd64/b"] {
        let mut cluster = with(["r1/amd64/a", "r1/amd64/a", new]);
        let [finding] = cluster.findings().try_into().unwrap();
        assert_eq!(finding.summary, "The service web of the project shop runs 2 releases");
        assert!(finding.evidence[1].ends_with("on host-3") && finding.hint.contains("rollback"));
        lock(&mut cluster.intent, LockAction::Take, NOW);
        assert_eq!(cluster.findings(), []);
    }
}

#[test]
fn a_container_that_may_finish_is_down_only_after_an_exit_with_an_error() {
    let mut cluster = shop();
    change(&mut cluster, "worker", |worker| worker.lifetime = Lifetime::MayFinish);
    run(&mut cluster, 2, &["web", "db"]);
    assert_eq!(cluster.findings(), []);
    cluster
        .view
        .node_view_mut(node_id(2))
        .fact
        .as_mut()
        .unwrap()
        .spares
        .failed
        .insert("shop/worker".to_owned());
    assert_eq!(cluster.named(), ["service_down 2"]);
}
