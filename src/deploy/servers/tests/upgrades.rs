//! Which nodes get a package, and what stops the upgrade.

use overlay_api::model::Level;
use overlay_api::{Diagnosis, Finding, ManagerState, Place, UnconfirmedNode};
use overlay_core::diagnosis::doctor::FindingKind;

use super::*;
use crate::servers::upgrade::{
    NodeUpgrade, check_level, check_majority, check_members, faults_of_upgraded, new_faults, plan,
    warning_of_labels,
};

const OLD: &str = "0.3.0+20261201090000.99.gfffffff";
const NEW: &str = "0.3.0+20261201090000.100.g0000000";

/// The plan for nodes that have these packages.
fn upgrade(installed: &[String], version: &str, allow_downgrade: bool) -> Result<Vec<NodeUpgrade>, String> {
    let with_package = |(number, package)| node(number, &[], &[&format!("package {package}")]);
    let servers = Vec::from_iter((1..).zip(installed).map(with_package));
    plan(&servers, &packages(&servers, version), allow_downgrade).map_err(|refusals| refusals[0].to_string())
}

fn finding(kind: FindingKind, node: &str) -> Finding {
    let place = Place { nodes: vec![node.to_owned()], ..Place::default() };
    Finding { summary: format!("{kind:?} on {node}"), ..kind.finding(place) }
}

fn diagnosis(findings: &[Finding], unexamined: &[&str]) -> Diagnosis {
    let unexamined =
        unexamined.iter().map(|it| UnconfirmedNode { hostname: (*it).into(), cause: "away".into() });
    Diagnosis { findings: findings.to_vec(), unexamined: unexamined.collect(), ..Diagnosis::default() }
}

#[test]
fn a_node_gets_the_package_in_its_own_format_unless_it_has_it_whole() {
    let installed = [
        format!("deb {NEW} installed"),
        format!("deb {NEW} half-configured"),
        format!("rpm {OLD} installed"),
    ];
    let steps =
        upgrade(&installed, NEW, false).unwrap().into_iter().map(|node| Some(node.step?.words().join(" ")));
    assert_eq!(
        Vec::from_iter(steps),
        [None, Some("install_agent deb".into()), Some("install_agent rpm".into())]
    );
    assert!(upgrade(&[String::new()], NEW, false).unwrap_err().contains("not known to come from a package"));
}

#[test]
fn what_a_power_cut_has_left_is_finished() {
    let lines = |changes: &[&str]| {
        let servers = [node(1, &[], changes)];
        plan(&servers, &packages(&servers, NEW), false).unwrap()[0].lines()
    };
    let [old, new] = [OLD, NEW].map(|version| format!("+package rpm {version} installed"));
    assert!(lines(&[&new]).is_empty());
    assert!(lines(&[&old, &new])[0].starts_with("install"));
    assert!(lines(&[&new, "-status"])[0].starts_with("install"));
    assert!(
        lines(&[&format!("package deb {OLD} half-installed"), "+has unfinished_dpkg"])[0]
            .starts_with("let dpkg")
    );
}

#[test]
fn a_downgrade_needs_its_flag() {
    let installed = [format!("deb {NEW} installed")];
    assert!(upgrade(&installed, OLD, false).unwrap_err().contains("--allow-downgrade"));
    assert!(upgrade(&installed, OLD, true).unwrap()[0].step.is_some());
    let archive = ["archive 0.3.0+999.level5 installed".to_owned()];
    assert!(upgrade(&archive, "0.3.0+111.level5", false).unwrap()[0].step.is_some());
    assert!(upgrade(&archive, "0.2.0+9999.level5", false).is_err());
}

#[test]
fn only_a_new_fault_stops_the_upgrade() {
    let old = finding(FindingKind::DiskFull, "n1");
    let before = diagnosis(std::slice::from_ref(&old), &["n7"]);
    assert!(new_faults(&before, &before).is_empty());
    let after = diagnosis(
        &[old, finding(FindingKind::DiskFull, "n2"), finding(FindingKind::WrongClock, "n1")],
        &["n7", "n3"],
    );
    assert_eq!(
        new_faults(&before, &after),
        ["DiskFull on n2", "WrongClock on n1", "n3 cannot be examined: away"]
    );
}

#[test]
fn a_second_run_does_not_spread_the_fault_that_stopped_the_first() {
    let faults =
        diagnosis(&[finding(FindingKind::AgentAway, "n1"), finding(FindingKind::DiskFull, "n2")], &[]);
    let stop = |versions: [&str; 2]| {
        faults_of_upgraded(
            &upgrade(&versions.map(|it| format!("deb {it} installed")), NEW, false).unwrap(),
            &faults,
        )
    };
    assert_eq!(stop([NEW, OLD]), ["AgentAway on n1"]);
    let cut_off = [format!("deb {NEW} unpacked"), format!("deb {OLD} installed")];
    assert!(faults_of_upgraded(&upgrade(&cut_off, NEW, false).unwrap(), &faults).is_empty());
    assert!(stop([OLD, OLD]).is_empty() && stop([NEW, NEW]).is_empty());
}

#[test]
fn no_manager_restarts_while_the_majority_depends_on_it() {
    // The first node is away, and the nodes with these numbers get the package.
    let is_allowed = |managers: u8, upgraded: &[u8]| {
        let mut rows = Vec::from_iter((1..=6).map(|number| row(number, number <= managers)));
        rows[0].manager = Some(ManagerState::Unreachable);
        let package =
            |number| format!("deb {} installed", if upgraded.contains(&number) { OLD } else { NEW });
        check_majority(&upgrade(&Vec::from_iter((1..=6).map(package)), NEW, false).unwrap(), &rows).is_ok()
    };
    assert!(!is_allowed(3, &[2]));
    assert!(is_allowed(3, &[4]) && is_allowed(3, &[1, 2]) && is_allowed(5, &[2]));
}

#[test]
fn an_overloaded_program_stops_no_upgrade() {
    let after = diagnosis(&[finding(FindingKind::KernelDrops, "n1")], &[]);
    assert!(new_faults(&diagnosis(&[], &[]), &after).is_empty());
}

#[test]
fn clear_text_that_only_the_new_agents_report_stops_no_upgrade() {
    let after = diagnosis(&[finding(FindingKind::ClearText, "n1")], &[]);
    assert!(new_faults(&diagnosis(&[], &[]), &after).is_empty());
}

#[test]
fn releases_that_the_former_manager_takes_for_mixed_stop_no_upgrade() {
    let after = diagnosis(&[finding(FindingKind::ReleasesMixed, "n2")], &[]);
    assert!(new_faults(&diagnosis(&[], &[]), &after).is_empty());
}

#[test]
fn fewer_dead_nodes_are_no_new_fault() {
    let down = |nodes: &[&str]| {
        let place = Place { nodes: nodes.iter().map(ToString::to_string).collect(), ..Place::default() };
        diagnosis(&[FindingKind::NodeDown.finding(place)], &[])
    };
    assert!(new_faults(&down(&["w1", "w2"]), &down(&["w2"])).is_empty());
    assert_eq!(new_faults(&down(&["w1", "w2"]), &down(&["n1", "w2"])).len(), 1);
}

#[test]
fn no_node_goes_back_to_a_release_below_the_clusters_level() {
    for (version, level, is_allowed) in [
        ("0.5.0", 6, false),
        ("0.6.0-1", 2, true),
        ("0.6.0", 7, true),
        ("0.6.0", 8, false),
        ("0.7.0", 8, true),
        ("1.0.0", 8, true),
    ] {
        let upgrades = upgrade(&["deb 0.5.1 installed".to_owned()], version, true).unwrap();
        assert_eq!(check_level(&upgrades, Level(level)).is_ok(), is_allowed, "{version} at {level}");
    }
}

#[test]
fn a_member_that_is_older_than_the_last_release_stops_the_upgrade() {
    let row = |hostname: &str, version: &str| {
        serde_json::from_value(serde_json::json!({
            "id": "2b".repeat(16), "hostname": hostname, "this": false, "status": "down", "availability": "active",
            "manager": null, "addr": "192.0.2.1", "version": version,
        }))
        .unwrap()
    };
    let nodes = [
        row("n1", "0.7.0+1a2b3c4.level8"),
        row("n2", "0.6.0+eb28f16.level7"),
        row("n3", "0.5.0+ce2c40d.level6"),
    ];
    check_members(&nodes[..2]).unwrap();
    let refusal = check_members(&nodes).unwrap_err();
    assert!(refusal.cause.ends_with(": n3") && refusal.hint.contains("to 0.6.0 first"), "{refusal:#}");
}

#[test]
fn labels_that_begin_to_count_are_named() {
    let warning = |key: &str| warning_of_labels("service", "web", &[(key.to_owned(), "x".to_owned())].into());
    assert!(warning("overlay.vip").unwrap().contains("overlay.vip of the service web"));
    assert_eq!(warning("overlay.colour"), None);
}
