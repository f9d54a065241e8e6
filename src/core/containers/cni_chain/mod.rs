//! The CNI configuration that runs Overlay's plugin after the pod network of a Kubernetes node.
//!
//! containerd uses the first file of its directory. The chain is a copy of that file under an earlier name. So the pod network's
//! own file never changes, and its installer can rewrite it without removing Overlay's plugin.

mod containerd;
mod removal;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use overlay_api::text::Hinted;
use serde_json::{Value, json};

pub use self::containerd::{CONTAINERD_SETTINGS, CniDirectories};
pub use self::removal::{ForeignFile, remainder, user_of_program};

/// The name of the chain's file.
pub const FILE: &str = "00-overlay-pods.conflist";

/// The name of the plugin's program.
pub const PLUGIN: &str = "overlay-cni";

/// The versions of the specification that the plugin follows, the newest last. Calico, Cilium and Flannel use 0.3.1.
pub const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// The start of the name of the file that Multus writes.
const MULTUS: &str = "00-multus";

/// The chain's key for the types of the plugins in the pod network's file. Runtimes ignore it.
const COPIED: &str = "overlayCopiedPlugins";

/// What a node has before the chain is written.
#[derive(Debug, Clone, Copy)]
pub struct Installed<'a> {
    /// The content of the chain's file, which is empty if there is none.
    pub chain: &'a [u8],
    /// The names in the directory of plugins.
    pub programs: &'a BTreeSet<String>,
}

/// Returns the file that containerd, or Multus, would use without the chain.
pub fn pod_network_file(names: &BTreeSet<String>) -> Option<&String> {
    names.iter().find(|name| is_config(name) && *name != FILE && !name.starts_with(MULTUS))
}

/// Returns whether Multus has its file among these. That file sorts before the chain.
pub fn has_multus(names: &BTreeSet<String>) -> bool {
    names.iter().any(|name| is_config(name) && name.starts_with(MULTUS))
}

/// Checks that the runtime runs the plugin for new pods. `names` are those in its directory, and `chain` is the chain's content.
///
/// # Errors
/// New pods would start without their second interface. With `allows_multus`, Multus's definitions are trusted to name the plugin.
pub fn check_in_use(names: &BTreeSet<String>, chain: &[u8], allows_multus: bool) -> Result<(), Hinted> {
    match names.iter().find(|name| is_config(name)) {
        Some(first) if first.starts_with(MULTUS) && allows_multus => Ok(()),
        Some(first) if first.starts_with(MULTUS) => Err(hidden_by_multus()),
        Some(first) if first == FILE && has_plugin(chain) => Ok(()),
        _ => Err(not_installed()),
    }
}

/// Returns why annotations have no effect beside Multus. That also holds if Multus runs the chain, because it passes only a fixed
/// list of capabilities on (`CreateCNIRuntimeConf`, `pkg/types/conf.go`).
pub fn hidden_by_multus() -> Hinted {
    Hinted::new(
        "Multus comes first, so the pods' annotations have no effect",
        format!(
            "name {PLUGIN} in a NetworkAttachmentDefinition, and add --allow-multus to the readinessProbe of the DaemonSet overlay-cni"
        ),
    )
}

/// Returns the error of a check whose cause is in the installer's log.
pub fn not_installed() -> Hinted {
    Hinted::new("the plugin is not installed", "`kubectl -n kube-system logs -l app=overlay-cni` says why")
}

fn is_config(name: &str) -> bool {
    matches!(name.rsplit_once('.'), Some((_, "conf" | "conflist" | "json")))
}

/// Returns whether a file ends early. Some pod networks write theirs in place.
pub fn is_incomplete(content: &[u8]) -> bool {
    serde_json::from_slice::<Value>(content).is_err_and(|error| error.is_eof())
}

/// Returns whether a list of plugins has Overlay's.
pub fn has_plugin(content: &[u8]) -> bool {
    serde_json::from_slice(content).is_ok_and(|list| plugins(&list).any(|plugin| plugin["type"] == PLUGIN))
}

/// Returns the configuration of the pod network's file `name`, with Overlay's plugin for the pods of `namespaces` after it. What
/// other installers have added to the former chain, or uninstalled from it, stays so.
///
/// # Errors
/// containerd would not use the result, or pods could not start with it.
pub fn build(
    name: &str,
    content: &[u8],
    installed: Installed<'_>,
    namespaces: &[String],
    socket: &Path,
) -> Result<String, Hinted> {
    let invalid =
        |cause: &str| Hinted::new(format!("{name} {cause}"), "correct that file of the pod network");
    if name < FILE {
        let hint = "give it a later name";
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
    // Chained Cilium and Istio make their files of the first one, which may have been the chain.
    let is_own = |plugin: &&Value| plugin["type"] == PLUGIN && plugin["podNamespaces"].is_array();
    let mut chain: Vec<Value> = plugins(&list).filter(|plugin| !is_own(plugin)).cloned().collect();
    let copied: Vec<Value> = chain.iter().map(|plugin| plugin["type"].clone()).collect();
    let current: Value = serde_json::from_slice(installed.chain).unwrap_or_default();
    let gone = uninstalled(&current, installed.programs);
    chain.retain(|plugin| gone.iter().all(|kind| plugin["type"] != *kind));
    if chain.is_empty() {
        return Err(invalid("has no \"plugins\""));
    }
    if chain.iter().any(|plugin| plugin["type"] == PLUGIN) {
        return Err(Hinted::new(
            format!("{name} has the plugin {PLUGIN} already"),
            "remove the plugin from that file",
        ));
    }
    chain.push(json!({
        "type": PLUGIN,
        "socket": socket.to_string_lossy(),
        "podNamespaces": namespaces,
        "capabilities": { "io.kubernetes.cri.pod-annotations": true },
    }));
    chain.extend(added(&current).filter(|plugin| !copied.contains(&plugin["type"])).cloned());
    (list["plugins"], list[COPIED]) = (chain.into(), copied.into());
    Ok(format!("{list:#}\n"))
}

/// Returns the types of the plugins that were copied into the chain, and that another installer has removed from it, together with
/// their programs. Istio leaves its entry in the pod network's file then, because it looks only at the first file.
fn uninstalled(chain: &Value, programs: &BTreeSet<String>) -> Vec<String> {
    let copied = chain[COPIED].as_array().into_iter().flatten().filter_map(Value::as_str);
    let gone =
        copied.filter(|kind| !programs.contains(*kind) && plugins(chain).all(|it| it["type"] != *kind));
    gone.map(str::to_owned).collect()
}

/// Returns the plugins that other installers have added to the chain. In a chain of 0.5.0, they cannot be told from the copied ones.
fn added(chain: &Value) -> impl Iterator<Item = &Value> {
    let is_added = |kind: &Value| chain[COPIED].as_array().is_some_and(|copied| !copied.contains(kind));
    plugins(chain).filter(move |plugin| plugin["type"] != PLUGIN && is_added(&plugin["type"]))
}

fn plugins(list: &Value) -> impl Iterator<Item = &Value> {
    list["plugins"].as_array().into_iter().flatten()
}
