//! Faults that one node can see.

use std::time::Duration;

use overlay_api::model::Severity;
use overlay_api::{DockerStatus, FirewallProblem};

use super::{Cluster, NOW, of_agent};
use crate::cluster::facts::{Knock, Path, Report, Symptom};
use crate::diagnosis::doctor::{
    AgentObservation, Certificate, Depth, Disk, History, HostObservation, ManagerContact, Usage,
    diagnose_without_agent,
};
use crate::fixtures::{fact, node_id};

const GIB: u64 = 1 << 30;

fn of_host(host: &HostObservation) -> Vec<Symptom> {
    host.symptoms(&AgentObservation::default())
}

fn disk(free: u64, manager_error: Option<&str>) -> Vec<Symptom> {
    let space = Usage { used: 100 * GIB - free, size: 100 * GIB };
    let disk = Some(Disk { path: "/state".to_owned(), space, is_read_only: false });
    let agent =
        AgentObservation { manager_error: manager_error.map(str::to_owned), ..AgentObservation::default() };
    HostObservation { disk, ..HostObservation::default() }.symptoms(&agent)
}

fn certificate(days_left: u64, error: Option<&str>) -> Vec<Symptom> {
    let [left, lifetime] = [days_left, 90].map(|days| Duration::from_secs(days * 86_400));
    let (certificate, renewal_error) = (Some(Certificate { left, lifetime }), error.map(str::to_owned));
    of_agent(&AgentObservation { certificate, renewal_error, ..AgentObservation::default() })
}

fn lost_manager() -> AgentObservation {
    let managers = ManagerContact::Unreachable(([192, 0, 2, 1], 2377).into(), "refused".to_owned());
    AgentObservation { managers, ..AgentObservation::default() }
}

fn kinds(symptoms: Vec<Symptom>) -> Vec<(String, Severity)> {
    symptoms.into_iter().map(|symptom| (symptom.kind, symptom.severity)).collect()
}

#[test]
fn a_worker_without_managers_names_the_recovery_and_no_command_that_needs_a_manager() {
    let hint = |manager| {
        let is_down =
            |path: &mut Path| *path = Path { is_silent: true, api: Knock::Silent, ..Path::new(path.to) };
        let mut cluster = Cluster::healthy(4).without_report(2).with_paths(|_, to| to == 2, is_down);
        cluster.intent.nodes.values_mut().for_each(|node| node.manager = node.id == node_id(manager));
        cluster.findings().remove(0).hint
    };
    assert!(hint(2).contains("`overlayctl cluster recover`") && !hint(2).contains("node rm"), "{}", hint(2));
    assert!(hint(3).contains("node rm") && !hint(3).contains("recover"), "{}", hint(3));
    assert!(of_agent(&lost_manager())[0].hint.contains("`overlayctl cluster recover`"));
}

#[test]
fn a_host_has_symptoms_only_near_its_limits() {
    let healthy = HostObservation::default;
    let conntrack =
        |used| of_host(&HostObservation { conntrack: Some(Usage { used, size: 1000 }), ..healthy() });
    let resolvers = |seconds: [Option<u64>; 2]| {
        let [first, second] = seconds.map(|it| it.map(Duration::from_secs));
        let resolvers = vec![([192, 0, 2, 1].into(), first), ([192, 0, 2, 2].into(), second)];
        of_host(&HostObservation { resolvers, ..healthy() })
    };
    for fine in [disk(GIB, None), certificate(30, None), certificate(80, Some("no manager")), conntrack(900)]
    {
        assert_eq!(kinds(fine), []);
    }
    let no_driver = HostObservation { docker: Some(DockerStatus::NoDriver), ..healthy() };
    let no_docker = AgentObservation { is_docker_down: true, ..AgentObservation::default() };
    let unrecovered =
        AgentObservation { unrecovered: vec!["blue".to_owned()], ..AgentObservation::default() };
    for (symptoms, kind, severity) in [
        (disk(GIB / 20, None), "disk_full", Severity::Warning),
        (disk(0, Some("no space")), "disk_full", Severity::Error),
        (disk(GIB, Some("damaged")), "manager_stopped", Severity::Error),
        (certificate(30, Some("no manager")), "certificate_expires", Severity::Warning),
        (certificate(3, None), "certificate_expires", Severity::Warning),
        (certificate(0, None), "certificate_expires", Severity::Error),
        (no_driver.symptoms(&no_docker), "docker_down", Severity::Error),
        (conntrack(990), "table_full", Severity::Error),
        (of_host(&HostObservation { lost_flows: 1, ..healthy() }), "table_full", Severity::Error),
        (resolvers([Some(4), Some(0)]), "resolver_slow", Severity::Error),
        (resolvers([Some(1), Some(4)]), "resolver_slow", Severity::Warning),
        (resolvers([None, Some(0)]), "resolver_dead", Severity::Warning),
        (resolvers([None, None]), "resolver_dead", Severity::Error),
        (of_host(&no_driver), "docker_driver_away", Severity::Error),
        (of_host(&HostObservation { hangs: true, ..healthy() }), "agent_frozen", Severity::Error),
        (
            of_agent(&AgentObservation { is_in_no_cluster: true, ..lost_manager() }),
            "not_member",
            Severity::Error,
        ),
        (of_agent(&unrecovered), "not_recovered", Severity::Warning),
    ] {
        assert_eq!(kinds(symptoms), [(kind.to_owned(), severity)]);
    }
}

#[test]
fn only_a_certificate_that_has_ended_explains_that_it_is_refused() {
    let mut cluster = Cluster::healthy(3).with_paths(|_, to| to == 2, |path| path.api = Knock::Untrusted);
    cluster.report(2).symptoms = certificate(3, None);
    assert_eq!(cluster.named(), ["certificate_refused 2", "certificate_expires 2"]);
    cluster.report(2).symptoms = certificate(0, None);
    assert_eq!(cluster.named(), ["certificate_expires 2"]);
}

#[test]
fn a_kind_of_a_newer_node_is_announced_and_shown() {
    let symptom = Symptom { kind: "later".to_owned(), severity: Severity::Error, ..Symptom::default() };
    let mut history = History::default();
    history.record(Report { symptoms: vec![symptom], paths: Vec::new() }, Depth::Thorough, NOW);
    let mut cluster = Cluster::healthy(3).without_report(2);
    cluster.view.node_view_mut(node_id(2)).fact.as_mut().unwrap().report = history.announced();
    assert_eq!(cluster.named(), ["later 2"]);
}

#[test]
fn what_the_agent_knows_counts_at_once_and_each_rule_of_a_firewall_keeps_its_cure() {
    let rules = |names: &[&str]| {
        let problem =
            |name: &&str| FirewallProblem { cause: format!("{name} drops"), hint: format!("mend {name}") };
        of_agent(&AgentObservation { firewall: names.iter().map(problem).collect(), ..lost_manager() })
    };
    let mut history = History::default();
    history.record(Report { symptoms: rules(&["gone", "old"]), paths: Vec::new() }, Depth::Routine, NOW - 9);
    let mut cluster = Cluster::healthy(2);
    *cluster.report(1) = history.own(rules(&["old", "new"]));
    // The loss of a manager counts only once it has lasted.
    let found: Vec<_> = cluster.findings().into_iter().map(|it| (it.hint, it.seconds)).collect();
    assert_eq!(found, [("mend new".to_owned(), None), ("mend old".to_owned(), Some(9))]);
}

#[test]
fn the_same_symptom_on_several_nodes_is_one_finding() {
    let mut cluster = Cluster::healthy(4);
    cluster.report(2).symptoms = disk(0, None);
    cluster.report(4).symptoms = disk(5, None);
    cluster.report(3).symptoms = certificate(3, None);
    assert_eq!(cluster.named(), ["disk_full 2,4", "certificate_expires 3"]);
}

#[test]
fn a_lost_manager_is_one_finding_and_not_one_for_each_worker() {
    let mut cluster = Cluster::healthy(3);
    [2, 3].into_iter().for_each(|n| cluster.report(n).symptoms = of_agent(&lost_manager()));
    assert_eq!(cluster.named(), ["no_manager 2,3"]);
    let cluster = cluster.with_paths(|_, to| to == 1, |path| path.api = Knock::Silent);
    assert_eq!(cluster.named(), ["api_port_blocked 1"]);
    assert!(cluster.findings()[0].affected.contains("changes to networks and services do not arrive"));
}

#[test]
fn a_member_of_an_old_release_is_named_with_the_way_out() {
    let mut cluster = Cluster::healthy(3);
    "0.5.0+ce2c40d.level6".clone_into(&mut cluster.intent.nodes.get_mut(&node_id(2)).unwrap().version);
    assert_eq!(cluster.named(), ["agent_too_old 2"]);
    assert!(cluster.findings()[0].hint.contains("node rm --force"));
}

#[test]
fn a_device_is_small_if_most_nodes_have_a_larger_one() {
    let with_mtu = |mtu| {
        let mut cluster = Cluster::healthy(3);
        cluster.view.node_view_mut(node_id(2)).fact = Some(fact(2, mtu));
        cluster.named()
    };
    assert_eq!(with_mtu(1400), ["small_mtu 2"]);
    assert_eq!(with_mtu(9000), [""; 0]);
}

#[test]
fn what_another_node_says_stays_one_short_line_about_that_node() {
    let text = "\x1b[2J\nerror: ".repeat(1000);
    let symptom = Symptom {
        kind: text.clone(),
        evidence: vec![text.clone(); 100],
        hint: text.clone(),
        text,
        ..Symptom::default()
    };
    let mut cluster = Cluster::healthy(3);
    cluster.report(2).symptoms = vec![symptom];
    cluster.report(2).paths.push(Path { is_silent: true, ..Path::new(node_id(99)) });
    let [finding] = &cluster.findings()[..] else { panic!("{:?}", cluster.named()) };
    assert_eq!(finding.place.nodes, [cluster.intent.hostname(node_id(2))]);
    assert!(finding.evidence.len() < 10);
    for text in [&finding.kind, &finding.summary, &finding.hint, &finding.evidence[0]] {
        assert!(text.len() < 1000 && !text.contains(char::is_control), "{text:?}");
    }
}

#[test]
fn a_fault_is_announced_once_it_has_lasted_and_not_again_for_each_measurement() {
    let found = |free, loss| Report {
        symptoms: disk(free, None),
        paths: vec![Path { loss_percent: Some(loss), ..Path::new(node_id(2)) }],
    };
    let mut history = History::default();
    history.record(found(50 << 20, 9), Depth::Routine, NOW);
    assert_eq!(
        (history.announced(), history.own(disk(50 << 20, None)).symptoms.len()),
        (Report::default(), 1)
    );
    history.record(found(40 << 20, 12), Depth::Routine, NOW + 5);
    let announced = history.announced();
    assert_eq!([announced.symptoms[0].since, announced.paths[0].since], [Some(NOW); 2]);
    history.record(found(30 << 20, 8), Depth::Thorough, NOW + 10);
    assert_eq!(history.announced(), announced);
    assert_eq!(history.latest().paths[0].loss_percent, Some(8));
    history.record(Report::default(), Depth::Routine, NOW + 15);
    assert_eq!(history, History::default());
}

#[test]
fn a_node_without_its_agent_names_that_and_the_faults_of_the_others() {
    let named = |cluster: &Cluster, is_frozen| -> Vec<_> {
        let findings = diagnose_without_agent(node_id(1), is_frozen, &cluster.intent, &cluster.reports, NOW);
        findings.into_iter().map(|it| format!("{} {}", it.kind, it.place.nodes.join(","))).collect()
    };
    let mut cluster = Cluster::healthy(4).without_report(1);
    assert_eq!(named(&cluster, true), ["agent_frozen host-1"]);

    cluster.report(2).symptoms = disk(0, None);
    cluster.report(3).symptoms = of_agent(&lost_manager());
    let silent = |path: &mut Path| {
        (path.api, path.gossip_tcp, path.gossip_udp) = (Knock::Silent, Knock::Silent, Knock::Silent);
        path.is_silent = true;
    };
    let mut cluster = cluster.without_report(4).with_paths(|_, to| to == 4, silent);
    assert_eq!(named(&cluster, false), ["node_down host-4", "agent_away host-1", "disk_full host-2"]);

    // A node that nobody has probed is unknown, and not down.
    cluster.reports.clear();
    assert_eq!(named(&cluster, false), ["agent_away host-1"]);
}
