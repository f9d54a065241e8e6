//! The CNI configuration that runs Overlay's plugin after the pod network of a Kubernetes node.
//!
//! containerd uses the first file of its directory. The chain is a copy of that file under an earlier name. So the pod network's
//! own file never changes, and its installer can rewrite it without removing Overlay's plugin.

use std::path::Path;

use overlay_api::text::Hinted;
use serde_json::{Value, json};

/// The name of the chain's file.
pub const FILE: &str = "00-overlay-pods.conflist";

/// The name of the plugin's program.
pub const PLUGIN: &str = "overlay-cni";

/// The versions of the specification that the plugin follows, the newest last. Calico, Cilium and Flannel use 0.3.1.
pub const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// Returns the file that containerd would use without the chain.
pub fn pod_network_file(names: impl IntoIterator<Item = String>) -> Option<String> {
    let is_config = |name: &String| matches!(name.rsplit_once('.'), Some((_, "conf" | "conflist" | "json")));
    names.into_iter().filter(|name| is_config(name) && name != FILE).min()
}

/// Returns the configuration of the pod network's file `name`, with Overlay's plugin for the pods of `namespaces` at its end.
///
/// # Errors
/// containerd would not use the result, or pods could not start with it.
pub fn build(name: &str, content: &[u8], namespaces: &[String], socket: &Path) -> Result<String, Hinted> {
    let invalid =
        |cause: &str| Hinted::new(format!("{name} {cause}"), "correct that file of the pod network");
    if name < FILE {
        let hint =
            "give it a later name; with Multus, name overlay-cni in a NetworkAttachmentDefinition instead";
        return Err(Hinted::new(
            format!("{name} sorts before {FILE}, so it would hide Overlay's plugin"),
            hint,
        ));
    }
    let mut list: Value =
        serde_json::from_slice(content).map_err(|error| invalid(&format!("is not valid JSON: {error}")))?;
    let version = &list["cniVersion"];
    if !VERSIONS.iter().any(|known| version == known) {
        return Err(invalid(&format!(
            "has the cniVersion {version}, and not one of {}",
            VERSIONS.join(", ")
        )));
    }
    if list["name"].as_str().is_none_or(str::is_empty) {
        return Err(invalid("has no \"name\""));
    }
    if !name.ends_with(".conflist") {
        list = json!({ "cniVersion": version, "name": list["name"], "plugins": [list] });
    }
    let plugins = list["plugins"].as_array_mut().filter(|plugins| !plugins.is_empty());
    let plugins = plugins.ok_or_else(|| invalid("has no \"plugins\""))?;
    if plugins.iter().any(|plugin| plugin["type"] == PLUGIN) {
        return Err(Hinted::new(
            format!("{name} has the plugin {PLUGIN} already"),
            "remove the plugin from that file",
        ));
    }
    plugins.push(json!({
        "type": PLUGIN,
        "socket": socket.to_string_lossy(),
        "podNamespaces": namespaces,
        "capabilities": { "io.kubernetes.cri.pod-annotations": true },
    }));
    Ok(format!("{list:#}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(name: &str, config: &Value) -> Result<Value, Hinted> {
        let text = build(name, config.to_string().as_bytes(), &["shop".to_owned()], Path::new("/s"))?;
        Ok(serde_json::from_str(&text).unwrap())
    }

    #[test]
    fn the_plugin_follows_a_list_or_a_single_plugin() {
        let single = json!({ "cniVersion": "0.3.1", "name": "pods", "type": "flannel" });
        let list = json!({ "cniVersion": "0.3.1", "name": "pods", "plugins": [single] });
        let mut chained = chain("10-a.conflist", &list).unwrap();
        assert_eq!(chained, chain("10-a.conf", &single).unwrap());
        assert!(chain("10-a.conflist", &chained).is_err() && chain("00-multus.conf", &single).is_err());
        assert_eq!(
            chained["plugins"].as_array_mut().unwrap().pop().unwrap()["podNamespaces"],
            json!(["shop"])
        );
        assert_eq!(chained, list);
    }

    #[test]
    fn a_configuration_with_which_no_pod_would_start_is_refused() {
        for config in [
            json!([]),
            json!({ "cniVersion": "0.2.0", "name": "pods", "plugins": [{}] }),
            json!({ "cniVersion": "1.0.0", "plugins": [{}] }),
            json!({ "cniVersion": "1.0.0", "name": "pods", "plugins": [] }),
        ] {
            assert!(chain("10-a.conflist", &config).is_err(), "{config}");
        }
    }

    #[test]
    fn the_pod_network_has_the_first_other_configuration() {
        let names = ["20-b.conf", FILE, "05-a.conf.bak", "10-a.conflist"].map(str::to_owned);
        assert_eq!(pod_network_file(names).as_deref(), Some("10-a.conflist"));
    }
}
