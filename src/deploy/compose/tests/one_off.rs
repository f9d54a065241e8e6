//! The container of `compose run`.

use super::*;

fn input<'a>(
    stage: &Stage,
    service: &'a str,
    node: Option<&'a str>,
) -> Result<OneOffInput<'a>, ComposeError> {
    OneOff { service, node }.input(&stage.project()?, &stage.cluster)
}

/// The number of the container's host, or the refusal.
fn place(stage: &Stage, service: &str, node: Option<&str>) -> Result<usize, String> {
    let index = input(stage, service, node).and_then(|input| input.plan().map(|(index, _)| index));
    index.map(|index| index + 1).map_err(|error| error.to_string())
}

/// The database has its data on the second host, and nothing else keeps it there.
fn shop() -> Stage {
    let mut stage = Stage::new(json!({
        "db": {"volumes": [volume("data")], "deploy": on(2)},
        "web": {"deploy": {"replicas": 2}, "depends_on": {"db": {"condition": "service_started"}}},
    }));
    stage.up();
    stage.set("db", "deploy", json!({}));
    stage
}

#[test]
fn it_runs_where_the_data_is_or_not_at_all() {
    let mut stage = shop();
    assert_eq!(place(&stage, "db", None), Ok(2));
    stage.host(3).volumes.insert("shop_data".to_owned());
    assert!(place(&stage, "db", Some("host-3")).unwrap_err().contains("is on host-2, and not on host-3"));
    stage.down();
    assert_eq!(place(&stage, "db", None), Ok(2));
    stage.lose(2, true);
    assert!(place(&stage, "db", None).unwrap_err().contains("host-2"));
}

#[test]
fn a_service_without_data_runs_on_any_node_that_answers() {
    let mut stage = shop();
    assert_eq!(place(&stage, "web", None), Ok(1));
    assert_eq!(place(&stage, "web", Some("host-3")), Ok(3));
    assert!(place(&stage, "web", Some("host-4")).unwrap_err().contains("no node host-4"));
    stage.lose(1, true);
    assert_eq!(place(&stage, "web", None), Ok(2));
    stage.set("web", "deploy", json!({"replicas": 0}));
    assert_eq!(place(&stage, "web", None), Ok(2));
}

#[test]
fn only_dependencies_that_are_known_not_to_run_are_started() {
    let mut stage = shop();
    let missing = |stage: &Stage| {
        Vec::from_iter(
            OneOff { service: "web", node: None }.missing(&stage.project().unwrap(), &stage.cluster),
        )
    };
    stage.set("db", "command", json!(["changed"]));
    assert!(missing(&stage).is_empty());
    stage.host(2).containers.clear();
    assert_eq!(missing(&stage), ["db"]);
    stage.lose(2, true);
    assert!(missing(&stage).is_empty());
}

#[test]
fn its_data_is_recorded_but_no_container() {
    let stage = Stage::new(json!({"tool": {"volumes": [volume("files")], "deploy": on(3)}}));
    let input = input(&stage, "tool", None).unwrap();
    let (index, plan) = input.plan().unwrap();
    let footprint = input.footprint(&plan, index);
    assert!(index == 2 && footprint.services.is_empty());
    assert_eq!(footprint.data["tool"], ["shop_files".to_owned()].into());
    assert_eq!(footprint.folder.as_deref(), Some(FOLDER));
}

#[test]
fn it_has_none_of_the_services_names_addresses_and_ports() {
    let mut stage = shop();
    stage.set("db", "networks", json!({"default": {"aliases": ["sql"], "ipv4_address": "10.1.0.5"}}));
    stage.set(
        "db",
        "ports",
        json!([port(5432, 5432), {"host_ip": "127.0.0.1", "published": "1", "target": 1}]),
    );
    stage.set("db", "hostname", json!("primary"));
    stage.set("db", "container_name", json!("postgres"));
    stage.document["networks"]["default"]["ipam"] = json!({"config": [{"subnet": "10.1.0.0/24"}]});
    let input = input(&stage, "db", None).unwrap();
    let file = input.file(&stage.rendered("db").to_string(), stage.cluster.hosts[1].survey().unwrap(), "1");
    for taken in ["sql", "10.1.0.5", "127.0.0.1", "overlay.publish", "overlay.service", "primary", "postgres"]
    {
        assert!(!file.contains(taken), "{file}");
    }
    let file: Value = serde_json::from_str(&file).unwrap();
    assert_eq!(file["volumes"]["data"], json!({"name": "shop_data", "external": true}));
    for name in ["db", "SQL", "primary", "postgres", "shop-web-7"] {
        assert!(OneOff::check_name(&input.project, name).is_err(), "{name}");
    }
    assert!(OneOff::check_name(&input.project, "shop-web-backup").is_ok());
}

#[test]
fn a_further_mount_makes_no_volume_and_takes_no_old_copy() {
    let mut stage = shop();
    stage.host(3).volumes.insert("shop_data".to_owned());
    let input = input(&stage, "web", None).unwrap();
    assert_eq!(input.mount("data:/old:ro", 1).unwrap(), ("shop_data:/old:ro".to_owned(), None));
    assert_eq!(input.mount("/srv:/srv", 0).unwrap().1, Some("/srv"));
    for (mount, host) in [("data:/old", 0), ("data:/old", 2), ("other:/new", 1), ("./dump:/dump", 1)] {
        assert!(input.mount(mount, host).is_err(), "{mount}");
    }
}
