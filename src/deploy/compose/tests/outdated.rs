//! The marks of hosts that were away during a deployment.

use super::*;

type Decision = fn(&str, &ClusterSurvey, &ServicePlan<'_>) -> Vec<(usize, HostChange)>;

/// A container of `web` on each host, with the image `one`. The host `arm` has another architecture.
fn deployed(arm: Option<usize>) -> Stage {
    let mut stage = Stage::new(json!({"web": {"deploy": {"mode": "global"}}}));
    (1..=3).for_each(|n| set_image(&mut stage, n, "one"));
    if let Some(n) = arm {
        stage.host(n).engine = serde_json::from_value(json!({"Architecture": "aarch64"})).unwrap();
        stage.host(n).images.insert("app".to_owned(), image("arm", json!({"Architecture": "arm64"})));
    }
    succeed(&mut stage);
    stage
}

fn set_image(stage: &mut Stage, n: usize, layer: &str) {
    stage.host(n).images.insert("app".to_owned(), image(layer, json!({})));
}

fn decide(stage: &Stage, decision: Decision) -> Vec<(usize, HostChange)> {
    stage.with_plan(|_, plan| decision("shop", &stage.cluster, &plan.services[0])).unwrap()
}

fn apply(stage: &mut Stage, changes: Vec<(usize, HostChange)>) {
    for (host, change) in changes {
        stage.cluster.hosts[host].change(change);
    }
}

fn succeed(stage: &mut Stage) {
    let changes = decide(stage, marks_after);
    stage.up();
    apply(stage, changes);
}

/// Runs `work` while the third host is off.
fn without_third(stage: &mut Stage, work: impl FnOnce(&mut Stage)) {
    let access = stage.cluster.hosts[2].access.clone();
    stage.lose(3, false);
    work(stage);
    stage.cluster.hosts[2].access = access;
}

/// Whether each container of the third host is outdated.
fn outdated(stage: &Stage) -> Vec<bool> {
    let host = &stage.cluster.hosts[2];
    let architecture = host.survey().unwrap().engine.image_architecture();
    host.containers().iter().map(|it| is_outdated(host, "shop", it, architecture)).collect()
}

fn change_settings(stage: &mut Stage) {
    stage.set("web", "environment", json!({"VERSION": "2"}));
    succeed(stage);
}

fn change_image(stage: &mut Stage) {
    (1..=2).for_each(|n| set_image(stage, n, "two"));
    succeed(stage);
}

#[test]
fn only_a_run_with_changes_outdates_the_containers_of_a_host_that_is_off() {
    for arm in [None, Some(3)] {
        for change in [change_settings, change_image] {
            let mut stage = deployed(arm);
            without_third(&mut stage, succeed);
            assert_eq!(outdated(&stage), [false], "{arm:?}");
            without_third(&mut stage, change);
            assert_eq!(outdated(&stage), [true], "{arm:?}");
            without_third(&mut stage, |stage| assert_eq!(decide(stage, marks_after), []));
        }
    }
}

#[test]
fn going_back_to_its_release_makes_a_container_current_again() {
    let mut stage = deployed(None);
    without_third(&mut stage, change_image);
    without_third(&mut stage, |stage| {
        (1..=2).for_each(|n| set_image(stage, n, "one"));
        succeed(stage);
    });
    assert_eq!(outdated(&stage), [false]);
}

#[test]
fn a_host_that_is_back_has_current_new_containers_at_once_and_no_mark_in_the_end() {
    let mut stage = deployed(None);
    without_third(&mut stage, change_settings);
    stage.set("web", "environment", json!({"VERSION": "3"}));
    let changes = decide(&stage, marks_before);
    apply(&mut stage, changes);
    // The run ends when the third host has an old and a new container.
    stage.up_until(5);
    assert_eq!(outdated(&stage), [true, false]);
    succeed(&mut stage);
    assert!(stage.cluster.hosts.iter().all(|host| host.projects.projects.is_empty()));
}

#[test]
fn a_mark_goes_with_the_containers_of_its_service() {
    let mut stage = deployed(None);
    without_third(&mut stage, change_settings);
    let obsolete = |stage: &Stage, project| {
        let host = &stage.cluster.hosts[2];
        obsolete_marks(project, host, &host.footprint)
    };
    assert!(obsolete(&stage, "shop").is_empty());
    stage.down();
    assert_eq!(obsolete(&stage, "shop"), [HostChange::Current("web".into(), None)]);
    assert!(obsolete(&stage, "sho").is_empty());
}

#[test]
fn a_mark_has_the_current_ports_and_a_removed_service_outdates_all_until_it_is_back() {
    let mut stage = deployed(None);
    without_third(&mut stage, |stage| {
        stage.set("web", "ports", json!([port(8080, 80)]));
        succeed(stage);
    });
    assert!(stage.cluster.hosts[2].project("shop").current["web"].ends_with(" 8080:80/tcp"));

    let mut stage = deployed(None);
    without_third(&mut stage, |stage| {
        assert_eq!(marks_of_removal("shop", &stage.cluster.hosts, |service| service == "db"), []);
        let changes = marks_of_removal("shop", &stage.cluster.hosts, |service| service == "web");
        assert_eq!(changes.len(), 1);
        apply(stage, changes);
    });
    assert_eq!(outdated(&stage), [true]);
    without_third(&mut stage, succeed);
    assert_eq!(outdated(&stage), [false]);
}
