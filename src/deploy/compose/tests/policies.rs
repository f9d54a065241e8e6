//! The policies of a file.

use overlay_api::model::{Policy, PolicyMode};

use super::*;

fn stage(policies: Value) -> Stage {
    let mut stage = Stage::new(json!({"web": {}, "db": {}}));
    stage.document[POLICIES_KEY] = policies;
    stage
}

fn planned(stage: &Stage) -> PolicyPlan {
    stage.with_plan(|_, plan| plan.policies.clone()).unwrap()
}

/// Gives the cluster what the plan says.
fn carry_out(stage: &mut Stage) {
    let PolicyPlan { before, after, removed, .. } = planned(stage);
    for policies in [before, after] {
        let stays =
            |it: &Policy| !removed.contains(&it.name) && policies.iter().all(|new| new.name != it.name);
        stage.cluster.policies.retain(stays);
        stage.cluster.policies.extend(policies);
    }
    assert!(!planned(stage).has_changes());
}

fn texts(policies: &[Policy]) -> Vec<String> {
    let text = |policy: &Policy| {
        let rules = policy.all_rules().map(|(direction, rule)| format!("; {direction} {rule}"));
        format!("{} for {}{}", policy.name, policy.selector, Vec::from_iter(rules).concat())
    };
    policies.iter().map(text).collect()
}

#[test]
fn the_files_names_become_the_clusters() {
    let mut stage = stage(json!({
        "shop": {"for": "all", "in": [], "out": null},
        "db": {"for": "service=db", "in": [{"from": ["service=web", "project=blog,service=web"], "ports": [5432]}]},
        "shopping": {"for": "network=default", "out": ["network=default|other", "service=typo", "tag.a=b"]},
    }));
    assert_eq!(
        texts(&planned(&stage).before),
        [
            "shop-db for project=shop,service=db; in project=shop,service=web port 5432; in project=blog,service=web port 5432",
            "shop for project=shop",
            "shop-shopping for project=shop,network=shop_default; out network=other|shop_default; out project=shop,service=typo; out tag.a=b",
        ]
    );
    carry_out(&mut stage);
    assert!(stage.rendered("web").get(POLICIES_KEY).is_none());
}

#[test]
fn a_pasted_suggestion_replaces_the_policy_that_has_learned_it() {
    let mut stage = stage(json!({"name": "shop-policies", "policies": {
        "shop": {"for": "project=shop", "in": [], "out": []},
        "shop-web": {"for": "project=shop,service=web", "in": ["service=proxy"], "out": ["service=db"]},
    }}));
    let learner = Policy::new("shop".parse().unwrap(), "project=shop".parse().unwrap(), PolicyMode::Learn);
    stage.cluster.policies.push(learner);
    carry_out(&mut stage);
    assert_eq!(
        texts(&stage.cluster.policies),
        [
            "shop for project=shop",
            "shop-web for project=shop,service=web; in service=proxy; out project=shop,service=db"
        ]
    );
    assert_eq!(stage.cluster.policies[0].mode, PolicyMode::Enforce);
}

#[test]
fn what_old_containers_need_goes_last() {
    let web = |port: u16| json!({"for": "service=web", "in": [{"from": "any", "ports": port}]});
    let mut stage = stage(json!({"web": web(80), "db": {"for": "service=db", "in": "none"}}));
    carry_out(&mut stage);
    stage.document[POLICIES_KEY] = json!({"web": web(81)});
    let whole = planned(&stage);
    assert_eq!(
        texts(&whole.before),
        ["shop-web for project=shop,service=web; in any port 81; in any port 80"]
    );
    assert_eq!(texts(&whole.after), ["shop-web for project=shop,service=web; in any port 81"]);
    assert_eq!(whole.removed, ["shop-db".parse().unwrap()]);

    let project = stage.project().unwrap();
    let options = UpOptions { services: ["db".to_owned()].into(), ..UpOptions::default() };
    let part = plan(&project, &stage.cluster, &options).unwrap();
    assert_eq!(
        (&part.policies.before, part.policies.takes_away(), part.notes.len()),
        (&whole.before, false, 2)
    );
    carry_out(&mut stage);
}

#[test]
fn an_address_with_a_prefix_is_refused_where_it_admits_somebody() {
    let in_policy = stage(json!({"db": {"for": "all", "in": ["192.168.1.1/24"]}}));
    let in_label = Stage::new(json!({"web": {"labels": {"overlay.allow_from": "192.168.1.1/24"}}}));
    for stage in [in_policy, in_label] {
        assert!(stage.project().unwrap_err().hint().contains("192.168.1.0/24 for the subnet"));
    }
}

#[test]
fn labels_are_respelled_for_older_hosts_and_host_bits_of_a_network_get_a_warning() {
    let mut stage = Stage::new(json!({"web": {"labels": {"overlay.bandwidth.in": "10Mbps"}}}));
    stage.document["networks"]["default"]["ipam"] = json!({"config": [{"subnet": "10.1.0.1/24"}]});
    let project = stage.project().unwrap();
    assert_eq!(project.services["web"].setting("labels")["overlay.bandwidth.in"], "10mbit");
    assert!(project.warnings.concat().starts_with("networks.default.ipam: 10.1.0.1/24 is read as"));
}

#[test]
fn a_slip_is_refused_but_not_in_an_earlier_release() {
    let stage = stage(json!({"db": {"for": "service=db", "in": ["service=web:5432"]}}));
    assert!(stage.project().unwrap_err().hint().contains("'service=web port 5432'"));
    let mut document = stage.document;
    document["services"] = json!({"db": {"image": "app"}});
    let stored: ReleasePart =
        serde_json::from_value(json!({"outputs": [document.to_string(), ""], "folder": "/p"})).unwrap();
    assert_eq!(stored.project().unwrap().policies.len(), 1);
}

#[test]
fn a_policy_means_the_same_while_a_profile_is_inactive() {
    let mut document =
        stage(json!({"policies": {"db": {"for": "network=back", "in": ["service=job"]}}})).document;
    document["services"] = json!({"db": {"image": "app"}});
    let all = json!({"services": {"job": {}}, "networks": {"back": {"name": "shop_back"}}});
    let project = Project::read(&document.to_string(), &all.to_string(), Path::new("/p")).unwrap();
    assert_eq!(
        texts(&Vec::from_iter(project.policies.into_values())),
        ["shop-db for project=shop,network=shop_back; in project=shop,service=job"]
    );
}

#[test]
fn an_orphan_keeps_its_policy() {
    let closed = |service: &str| json!({"for": format!("service={service}"), "in": []});
    let mut stage = stage(json!({"web": closed("web"), "db": closed("db")}));
    carry_out(&mut stage);
    stage.up();
    stage.document["services"].as_object_mut().unwrap().remove("db");
    stage.document[POLICIES_KEY] = Value::Null;
    assert_eq!(planned(&stage).removed, ["shop-web".parse().unwrap()]);
    stage.removed = &["db"];
    assert_eq!(planned(&stage).removed.len(), 2);
}

#[test]
fn a_mistake_is_refused_with_its_place() {
    let closed = json!({"for": "all", "in": []});
    for (policies, expected) in [
        (json!([closed]), "x-overlay-policies: expected lines"),
        (
            json!({"db": {"for": "all", "in": ["db"]}}),
            "x-overlay-policies.db: in: \"db\" is not the other end",
        ),
        (json!({"db": {"in": []}}), "x-overlay-policies.db: the policy does not say"),
        (
            json!({"db": {"for": "project=blog", "in": []}}),
            "x-overlay-policies.db: for: project=blog excludes",
        ),
        (json!({"db": closed, "shop-db": closed}), "x-overlay-policies.shop-db: another policy"),
        (json!({"db": closed, "policies": {}}), "x-overlay-policies.db: it stands beside"),
        (json!({"a-b": closed}), "x-overlay-policies.a-b: the cluster has a policy shop-a-b for other"),
    ] {
        let mut stage = stage(policies);
        let selector = "project=shop-a".parse().unwrap();
        stage.cluster.policies.push(Policy::new("shop-a-b".parse().unwrap(), selector, PolicyMode::Learn));
        assert!(stage.refusal().starts_with(expected), "{}", stage.refusal());
    }
    let error = stage(json!({"db": {"in": []}})).project().unwrap_err();
    assert_eq!(error.line_in(b"services: {}\nx-overlay-policies:\n  web: {}\n  db: {in: []}\n"), Some(4));
    assert_eq!(error.line_in(b"services: {}"), None);
}

#[test]
fn a_policy_for_a_service_that_the_file_lacks_is_refused() {
    let mut stage = stage(json!({"db": {"for": "service=web|dbb", "in": "none"}}));
    assert!(stage.refusal().ends_with("the file has no service dbb"), "{}", stage.refusal());
    stage.document["services"]["dbb"] = json!({"profiles": ["tools"]});
    assert_eq!(planned(&stage).before.len(), 1);
}
