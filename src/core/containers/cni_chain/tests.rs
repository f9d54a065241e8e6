use std::path::PathBuf;

use super::*;

/// Builds the chain on a node that has the chain `current`, and the programs of Calico and Cilium.
fn rebuild(name: &str, config: &Value, current: Option<&Value>) -> Result<Value, Hinted> {
    let current = current.map(Value::to_string).unwrap_or_default();
    let node = Installed { chain: current.as_bytes(), programs: &programs() };
    let text = build(name, config.to_string().as_bytes(), node, &["shop".to_owned()], Path::new("/s"))?;
    Ok(serde_json::from_str(&text).unwrap())
}

fn programs() -> BTreeSet<String> {
    ["calico", "cilium-cni"].map(str::to_owned).into()
}

fn chain(name: &str, config: &Value) -> Result<Value, Hinted> {
    rebuild(name, config, None)
}

fn list_of(types: &[&str]) -> Value {
    let plugins: Vec<_> = types.iter().map(|kind| json!({ "type": kind })).collect();
    json!({ "cniVersion": "0.3.1", "name": "pods", "plugins": plugins })
}

fn types(list: &Value) -> Vec<&str> {
    plugins(list).filter_map(|plugin| plugin["type"].as_str()).collect()
}

fn with_plugin(mut list: Value, kind: &str) -> Value {
    list["plugins"].as_array_mut().unwrap().push(json!({ "type": kind }));
    list
}

fn without_plugin(mut list: Value, kind: &str) -> Value {
    list["plugins"].as_array_mut().unwrap().retain(|plugin| plugin["type"] != kind);
    list
}

fn file(text: Option<&str>) -> [ForeignFile; 1] {
    [ForeignFile { path: "other".into(), text: text.map(str::to_owned) }]
}

#[test]
fn the_plugin_follows_a_list_or_a_single_plugin() {
    let single = json!({ "cniVersion": "0.3.1", "name": "pods", "type": "flannel" });
    let list = json!({ "cniVersion": "0.3.1", "name": "pods", "plugins": [single] });
    let chained = chain("10-a.conflist", &list).unwrap();
    assert_eq!(chained, chain("10-a.conf", &single).unwrap());
    assert_eq!(chained["plugins"][1]["podNamespaces"], json!(["shop"]));
    assert_eq!(without_plugin(chained, PLUGIN)["plugins"], list["plugins"]);
    assert!(chain("00-a.conf", &single).is_err());
}

#[test]
fn a_configuration_with_which_no_pod_would_start_is_refused() {
    for config in [
        json!([]),
        json!({ "cniVersion": "0.2.0", "name": "pods", "plugins": [{}] }),
        json!({ "cniVersion": "1.0.0", "plugins": [{}] }),
        list_of(&[]),
        list_of(&["bridge", PLUGIN]),
    ] {
        assert!(chain("10-a.conflist", &config).is_err(), "{config}");
    }
}

#[test]
fn the_pod_network_has_the_first_other_configuration() {
    let names = ["20-b.conf", FILE, "05-a.conf.bak", "10-a.conflist", "00-multus.conf"].map(str::to_owned);
    assert_eq!(pod_network_file(&names.into()).map(String::as_str), Some("10-a.conflist"));
}

#[test]
fn the_plugin_is_in_use_only_if_the_chain_comes_first() {
    let check = |names: &[&str], types: &[&str], allows_multus| {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        check_in_use(&names, list_of(types).to_string().as_bytes(), allows_multus)
            .map_err(|error| error.cause)
    };
    let chained = ["ptp", PLUGIN];
    for allows_multus in [false, true] {
        check(&["00-multus.conf.new", FILE, "10-a.conf"], &chained, allows_multus).unwrap();
        check(&[FILE, "10-a.conf"], &["ptp"], allows_multus).unwrap_err();
        check(&["00-a.conf", FILE], &chained, allows_multus).unwrap_err();
        check(&[], &[], allows_multus).unwrap_err();
    }
    for names in [["00-multus.conf", FILE], ["00-multus.conflist", "10-a.conf"]] {
        assert_eq!(check(&names, &chained, false), Err(hidden_by_multus().cause));
        check(&names, &chained, true).unwrap();
    }
}

#[test]
fn a_file_that_is_being_written_is_not_invalid() {
    assert!(is_incomplete(b"") && is_incomplete(br#"{"name": "po"#));
    assert!(!is_incomplete(b"{}") && !is_incomplete(b"name: pods"));
}

#[test]
fn a_copy_of_the_chain_that_cilium_has_extended_becomes_the_chain() {
    let first = chain("10-a.conflist", &list_of(&["calico"])).unwrap();
    let of_cilium = with_plugin(first.clone(), "cilium-cni");
    let second = rebuild("05-cilium.conflist", &of_cilium, Some(&first)).unwrap();
    assert_eq!(types(&second), ["calico", "cilium-cni", PLUGIN]);
    assert_eq!(rebuild("05-cilium.conflist", &second, Some(&second)).unwrap(), second);
}

#[test]
fn what_istio_adds_to_the_chain_stays_and_what_the_pod_network_drops_goes() {
    let first = chain("10-a.conflist", &list_of(&["calico", "portmap"])).unwrap();
    let mut current = with_plugin(first, "istio-cni");
    for _ in 0..2 {
        current = rebuild("10-a.conflist", &list_of(&["calico"]), Some(&current)).unwrap();
        assert_eq!(types(&current), ["calico", PLUGIN, "istio-cni"]);
    }
    let of_0_5_0 = list_of(&["flannel", PLUGIN]);
    let replaced = rebuild("10-a.conflist", &list_of(&["calico"]), Some(&of_0_5_0)).unwrap();
    assert_eq!(types(&replaced), ["calico", PLUGIN]);
}

#[test]
fn a_plugin_that_was_uninstalled_from_the_chain_does_not_come_back() {
    let source = list_of(&["calico", "istio-cni", "cilium-cni"]);
    let whole = chain("10-a.conflist", &source).unwrap();
    let configs = file(Some(&source.to_string()));
    assert_eq!(remainder(whole.to_string().as_bytes(), &configs, &programs()), None);

    // Only the program of Istio is gone.
    let current = without_plugin(without_plugin(whole, "istio-cni"), "cilium-cni");
    let (_, left) = remainder(current.to_string().as_bytes(), &configs, &programs()).unwrap();
    let left = serde_json::from_str(&left).unwrap();
    assert_eq!(types(&left), ["calico"]);
    for current in [current, left] {
        let rebuilt = rebuild("10-a.conflist", &source, Some(&current)).unwrap();
        assert_eq!(types(&rebuilt), ["calico", "cilium-cni", PLUGIN]);
    }
}

#[test]
fn a_file_that_cannot_be_read_may_name_anything() {
    let chain = chain("10-a.conflist", &list_of(&["calico"])).unwrap().to_string();
    for (text, stays) in [(None, true), (Some("{}"), false)] {
        assert_eq!(remainder(chain.as_bytes(), &file(text), &programs()).is_some(), stays);
        assert_eq!(user_of_program(&file(text), &[]).is_some(), stays);
        assert_eq!(user_of_program(&[], &file(text)).is_some(), stays);
    }
}

#[test]
fn the_plugin_is_found_in_a_cache_at_each_offset() {
    // These are `"overlay-cni"` after no, one and two spaces, and `"cilium-cni"`.
    for cached in ["Im92ZXJsYXktY25pIg==", "ICJvdmVybGF5LWNuaSI=", "ICAib3ZlcmxheS1jbmki"] {
        assert!(user_of_program(&[], &file(Some(cached))).is_some(), "{cached}");
    }
    assert_eq!(user_of_program(&[], &file(Some("ImNpbGl1bS1jbmki"))), None);
}

#[test]
fn containerds_directories_are_read_in_both_versions_of_its_settings() {
    let read = |plugin: &str, lines: &str| {
        let text = format!("[plugins.other]\nkey = 1\n[plugins.'{plugin}'.cni]\nconf_dir = '/conf'\n{lines}");
        CniDirectories::from_settings(&text).map(|it| it.bin_dirs)
    };
    assert_eq!(read("io.containerd.grpc.v1.cri", "bin_dir = '/a'"), Some(vec!["/a".into()]));
    let both = read("io.containerd.cri.v1.runtime", "bin_dir = ''\nbin_dirs = ['/a', '/b']");
    assert_eq!(both, Some(["/a", "/b"].map(PathBuf::from).into()));
    assert_eq!(read("io.containerd.grpc.v1.cri", ""), None);
}
