//! An edit of a key that the table calls obeyed changes the plan, or is named or refused. It never ends in a silent "is up to date".

use super::super::*;
use super::agents::Agents;
use crate::compose::project::obeyed_keys;

/// The keys that only steer a command or a placement, have no meaning for a running project, or only hold other keys.
const WITHOUT_EFFECT: &str = "name services networks volumes configs secrets \
    services.*.depends_on services.*.pull_policy services.*.pull_refresh_after services.*.deploy.update_config \
    services.*.deploy.rollback_config services.*.deploy.placement.preferences \
    services.*.ports.app_protocol services.*.ports.name networks.*.attachable \
    services.*.volumes.bind.create_host_path networks.*.external";

/// The keys whose value is a list of mappings.
const LISTS: &str = "ports volumes configs secrets devices post_start pre_start pre_stop config";

/// The new value of a key, if not any text will do.
fn value_of(key: &str) -> Value {
    match key.rsplit('.').next().unwrap() {
        "replicas" | "scale" | "max_replicas_per_node" => json!(1),
        "mode" if key.contains("deploy") => json!("global"),
        "endpoint_mode" => json!("dnsrr"),
        "constraints" => json!(["node.hostname==host-3"]),
        "target" if key.contains("ports") => json!(81),
        "published" | "mtu" => json!("1400"),
        "expose" => json!(["81"]),
        "protocol" => json!("udp"),
        "read_only" | "internal" | "external" | "enable_ipv6" => json!(true),
        "labels" => json!({"other": "1"}),
        "gateway" => json!("10.77.0.9"),
        "subnet" => json!("10.78.0.0/24"),
        _ => json!("other"),
    }
}

fn deployed() -> Stage {
    let mounted = json!([{"source": "key"}]);
    let mut stage = Stage::new(json!({"web": {
        "scale": 4, "ports": [port(8080, 80)], "networks": {"default": {}}, "configs": mounted, "secrets": mounted,
        "volumes": [{"type": "volume", "source": "data", "target": "/data"}],
    }}));
    stage.document["networks"]["default"]["ipam"] = json!({"config": [{"subnet": "10.77.0.0/24"}]});
    for kind in ["configs", "secrets"] {
        stage.document[kind] = json!({"key": {"environment": "KEY"}});
    }
    let mut agents = Agents::new();
    stage.with_plan(|_, plan| agents.create_network(&plan.networks[0]).unwrap()).unwrap();
    agents.describe(&mut stage.cluster);
    stage.up();
    stage
}

#[test]
fn no_edit_of_an_obeyed_key_is_ignored_in_silence() {
    let is_silent =
        |stage: &Stage| stage.with_plan(|_, plan| !plan.has_changes() && plan.notes.is_empty()) == Ok(true);
    assert!(is_silent(&deployed()));
    let keys = Vec::from_iter(obeyed_keys());
    let is_ignored = |key: &&String| {
        let is_exempt = |it: &str| *key == it || it.contains('.') && key.starts_with(&format!("{it}."));
        if WITHOUT_EFFECT.split(' ').any(is_exempt)
            || keys.iter().any(|it| it.starts_with(&format!("{key}.")))
        {
            return false;
        }
        let mut stage = deployed();
        let (path, option) = key.split_at(key.find(".com.").unwrap_or(key.len()));
        let mut place = &mut stage.document;
        let mut parent = "";
        for (depth, part) in path.split('.').chain(option.strip_prefix('.')).enumerate() {
            let name = match (part, parent) {
                ("*", "services") => "web",
                ("*", "networks") => "default",
                ("*", "volumes") => "data",
                ("*", _) => "key",
                _ => part,
            };
            if depth > 2 && LISTS.split(' ').any(|it| it == parent) {
                if place.is_null() {
                    *place = json!([{}]);
                }
                place = &mut place[0];
            }
            (place, parent) = (&mut place[name], part);
        }
        *place = value_of(key);
        is_silent(&stage)
    };
    assert_eq!(Vec::from_iter(keys.iter().filter(is_ignored)), [] as [&String; 0]);
}
