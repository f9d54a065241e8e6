use super::*;

/// `db` runs on host 1 with a volume, and `web` on hosts 1 and 2.
fn deployed() -> Stage {
    let mut stage = Stage::new(json!({
        "db": {"volumes": [volume("data")], "deploy": on(1)},
        "web": {"deploy": {"replicas": 2}},
    }));
    stage.document["volumes"].as_object_mut().unwrap().remove("files");
    assert_eq!(stage.up(), "db+1@1 web+1@1 web+1@2");
    stage
}

fn file_of(stage: &Stage) -> KnownFile {
    KnownFile::Read(Outline::read(&stage.document.to_string()).unwrap())
}

fn down(file: &KnownFile) -> Teardown<'_> {
    Teardown { project: "shop", file, services: &[], volumes: true }
}

fn with_volume(name: &str, project: &str) -> Inventory {
    Inventory { volumes: [(name.to_owned(), project.to_owned())].into(), ..Inventory::default() }
}

/// What becomes of the only volume of a host, if the plan names it.
fn disposition(stage: &Stage, file: &KnownFile, host: usize, inventory: &Inventory) -> Option<Disposition> {
    let host = &stage.cluster.hosts[host - 1];
    let plan = down(file).on_host(&host.footprint, host.survey().unwrap(), inventory);
    plan.volumes.into_values().chain(plan.anonymous_volumes.into_values()).next()
}

fn container(service: &str, more: Value) -> ComposeContainer {
    let mut container = json!({"Id": service, "Config": {"Labels": {SERVICE_LABEL: service}}});
    container.as_object_mut().unwrap().extend(serde_json::from_value::<serde_json::Map<_, _>>(more).unwrap());
    serde_json::from_value(container).unwrap()
}

#[test]
fn a_volume_goes_if_the_file_owns_it_and_the_project_has_used_it_there() {
    let stage = deployed();
    let own = with_volume("shop_data", "shop");
    for file in [file_of(&stage), KnownFile::Missing] {
        assert_eq!(disposition(&stage, &file, 1, &own), Some(Disposition::Goes));
        for host in [2, 3] {
            assert_eq!(disposition(&stage, &file, host, &own), Some(Disposition::NotDeployed));
        }
        for creator in ["", "blog"] {
            assert_eq!(
                disposition(&stage, &file, 1, &with_volume("shop_data", creator)),
                Some(Disposition::NotCreated)
            );
        }
        assert_eq!(disposition(&stage, &file, 1, &with_volume("blog_data", "blog")), None);
    }
    assert_eq!(disposition(&stage, &KnownFile::Unreadable, 1, &own), Some(Disposition::NeedsFile));
}

#[test]
fn a_volume_stays_that_the_file_has_given_up() {
    let own = with_volume("shop_data", "shop");
    let mut external = deployed();
    external.document["volumes"]["data"]["external"] = true.into();
    let mut twice = deployed();
    twice.document["volumes"]["again"] = json!({"name": "shop_data", "external": true});
    let mut dropped = deployed();
    dropped.document["volumes"] = json!({});
    dropped.set("db", "volumes", json!([]));
    for (mut stage, why) in
        [(external, Disposition::External), (twice, Disposition::External), (dropped, Disposition::NotInFile)]
    {
        assert_eq!(disposition(&stage, &file_of(&stage), 1, &own), Some(why));
        let before = stage.cluster.hosts[0].footprint.clone();
        stage.cluster.hosts[0].footprint = down(&file_of(&stage)).footprint_after(
            &before,
            &HostTeardown {
                volumes: [("shop_data", Disposition::External)].into(),
                ..HostTeardown::default()
            },
        );
        assert_eq!(
            disposition(&stage, &KnownFile::Missing, 1, &own),
            Some(Disposition::NeedsFile),
            "after down"
        );
        stage.cluster.hosts[0].footprint = before;
        stage.up();
        assert_ne!(disposition(&stage, &KnownFile::Missing, 1, &own), Some(Disposition::Goes), "after up");
    }
}

#[test]
fn the_record_of_0_2_0_needs_the_file() {
    let mut stage = deployed();
    let label =
        r#"{"services":["db","web"],"data":{"db":["shop_data"]},"folder":"/var/lib/overlay-compose/shop"}"#;
    stage.cluster.hosts[0].footprint = serde_json::from_str(label).unwrap();
    let own = with_volume("shop_data", "shop");
    assert_eq!(disposition(&stage, &KnownFile::Missing, 1, &own), Some(Disposition::NeedsFile));
    assert_eq!(disposition(&stage, &file_of(&stage), 1, &own), Some(Disposition::Goes));
}

#[test]
fn a_volume_stays_for_a_container_that_stays() {
    let mut stage = deployed();
    let mut inventory = with_volume("shop_data", "shop");
    let user =
        |id: &str| serde_json::from_value(json!({"id": id, "name": "backup", "mounts": "/srv,shop_data"}));
    inventory.containers.push(user(&stage.host(1).containers[0].id).unwrap());
    assert_eq!(disposition(&stage, &file_of(&stage), 1, &inventory), Some(Disposition::Goes));
    inventory.containers.push(user("other").unwrap());
    assert_eq!(
        disposition(&stage, &file_of(&stage), 1, &inventory),
        Some(Disposition::InUse(vec!["backup".to_owned()]))
    );
}

#[test]
fn an_anonymous_volume_goes_only_where_compose_deletes_it() {
    let name = "a".repeat(64);
    for (service, settings, expected) in [
        ("web", json!({}), Disposition::Goes),
        ("orphan", json!({}), Disposition::NotInFile),
        ("web", json!({"Binds": [format!("{name}:/data:rw")]}), Disposition::Inherited),
        ("web", json!({"Mounts": [{"Source": name}]}), Disposition::Inherited),
    ] {
        let mut stage = deployed();
        let more = json!({"Mounts": [{"Type": "volume", "Name": name}], "HostConfig": settings});
        stage.host(1).containers.push(container(service, more));
        assert_eq!(disposition(&stage, &file_of(&stage), 1, &with_volume(&name, "")), Some(expected));
        assert_eq!(disposition(&stage, &file_of(&stage), 2, &with_volume(&name, "")), None);
    }
}

#[test]
fn another_application_of_the_same_name_keeps_its_containers_and_networks() {
    let mut stage = deployed();
    let file = file_of(&stage);
    let inventory = Inventory { networks: ["shop_default".to_owned()].into(), ..Inventory::default() };
    for host in [2, 3] {
        let mut labelled = stage.host(host).containers.clone();
        let own = labelled.len();
        labelled.push(container("db", json!({})));
        let footprint = &stage.cluster.hosts[host - 1].footprint;
        let survey = HostSurvey::new(labelled, footprint, &[]);
        let plan = down(&file).on_host(footprint, &survey, &inventory);
        assert_eq!((plan.containers.len(), plan.foreign[0].service()), (own, "db"));
        assert_eq!(plan.networks["shop_default"], Disposition::NotDeployed);
    }
}

#[test]
fn a_file_takes_over_only_a_host_that_runs_one_of_its_services() {
    let labelled = || vec![container("db", json!({})), container("old", json!({}))];
    let own = |deployed| HostSurvey::new(labelled(), &Footprint::default(), deployed).containers.len();
    assert_eq!((own(&["db", "web"][..]), own(&["web"][..])), (2, 0));
}

#[test]
fn the_record_keeps_what_stays() {
    let stage = deployed();
    let host = &stage.cluster.hosts[0];
    let after = |file: &KnownFile, inventory: &Inventory| {
        let plan = down(file).on_host(&host.footprint, host.survey().unwrap(), inventory);
        down(file).footprint_after(&host.footprint, &plan)
    };
    let own = with_volume("shop_data", "shop");
    assert!(after(&KnownFile::Missing, &own).is_empty());
    assert!(after(&KnownFile::Missing, &Inventory::default()).is_empty());
    let kept = after(&KnownFile::Unreadable, &own);
    assert!(kept.services.is_empty() && kept.has_volume("shop_data"));
}

#[test]
fn the_file_of_another_project_does_not_count() {
    let stage = deployed();
    let counts = |document: Value| {
        let file = KnownFile::Read(Outline::read(&document.to_string()).unwrap());
        !file.is_unrelated(&stage.cluster.hosts)
    };
    assert!(counts(stage.document.clone()));
    assert!(!counts(json!({"name": "shop", "services": {"wiki": {}}})));
    let volumes = json!({"data": {"name": "shop_data", "external": true}});
    assert!(counts(json!({"name": "shop", "services": {"renamed": {}}, "volumes": volumes})));
}

#[test]
fn the_file_of_another_application_deletes_no_volume_of_the_same_name() {
    let mut stage = deployed();
    stage.down();
    stage.document["services"] = json!({"wiki": {"volumes": [volume("data")]}});
    assert_eq!(
        disposition(&stage, &file_of(&stage), 1, &with_volume("shop_data", "shop")),
        Some(Disposition::NotDeployed)
    );
}

#[test]
fn no_hint_tells_the_user_to_take_another_application_down() {
    let mut stage = Stage::new(json!({"web": {}}));
    stage.host(2).networks.insert("shop_default".to_owned());
    stage.host(2).foreign.push(container("wiki", json!({})));
    let error = stage.with_plan(|_, _| ()).unwrap_err();
    assert!(error.hint().ends_with("give this project another name with --project-name"), "{}", error.hint());
}
