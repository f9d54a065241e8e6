//! Finds out whether this node needs a network: for its endpoints, for Docker's containers, or for other runtimes.

use std::fs;
use std::path::{Path, PathBuf};

use overlay_api::model::Name;
use overlay_core::cluster::model::Attachment;
use overlay_core::config::SizeLimit;
use overlay_core::containers::removal::{self, Need};
use overlayd_cluster::peers::wire::NeedRequest;
use overlayd_cluster::store::{Key, Store};
use serde_json::Value;

use crate::files;

/// Where Podman, runtimes with CNI, and Nomad have their networks.
const FOLDERS: [&str; 3] = ["etc/containers/networks", "etc/cni/net.d", "opt/cni/config"];

/// The host's files are below the second one if the agent runs in a container.
const ROOTS: [&str; 2] = ["/", "/proc/1/root"];

pub(crate) async fn of_this_node(store: Store, network: NeedRequest) -> Option<Need> {
    let docker = overlayd_docker::containers_in(network.id, &network.name).await;
    let found = tokio::task::spawn_blocking(move || {
        let attachments: Vec<Attachment> = store.get(Key::Attachments)?.unwrap_or_default();
        anyhow::Ok(removal::need(network.id, &attachments, docker, configuration(&network.name)))
    });
    found
        .await
        .map_err(Into::into)
        .flatten()
        .unwrap_or_else(|error| Some(Need::Unknown(format!("{error:#}"))))
}

/// A file that makes the network known to a runtime.
fn configuration(network: &Name) -> Option<String> {
    let folders = ROOTS.iter().flat_map(|root| FOLDERS.map(|folder| Path::new(root).join(folder)));
    // nerdctl has a folder for each of its namespaces.
    let paths = folders.flat_map(|folder| entries(&folder)).flat_map(|path| entries(&path).chain([path]));
    let mut files = paths.filter(|path| path.is_file());
    let found =
        files.find(|file| files::read(file, SizeLimit::HOST_FILE).is_ok_and(|text| names(&text, network)));
    found.map(|file| file.display().to_string())
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Whether this is a network of Podman or of CNI that leads to Overlay's `network`.
fn names(text: &[u8], network: &Name) -> bool {
    let Ok(file) = serde_json::from_slice::<Value>(text) else { return false };
    let plugins = file["plugins"].as_array().into_iter().flatten().chain([&file]);
    let of_cni = plugins.filter(|plugin| plugin["type"] == "overlay-cni");
    let of_podman = (file["driver"] == "overlay").then_some(&file["options"]);
    of_cni
        .chain(of_podman)
        .any(|it| it["network"].as_str().or(file["name"].as_str()) == Some(network.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_overlays_plugins_name_a_network() {
        for (text, expected) in [
            (r#"{"name": "mynet", "driver": "overlay"}"#, true),
            (r#"{"name": "other", "driver": "overlay", "options": {"network": "mynet"}}"#, true),
            (r#"{"name": "mynet", "driver": "overlay", "options": {"network": "other"}}"#, false),
            (r#"{"name": "mynet", "driver": "bridge"}"#, false),
            (r#"{"name": "mynet", "type": "overlay-cni"}"#, true),
            (
                r#"{"name": "other", "plugins": [{"type": "ptp"}, {"type": "overlay-cni", "network": "mynet"}]}"#,
                true,
            ),
            (r#"{"name": "mynet", "plugins": [{"type": "ptp"}, 7]}"#, false),
            ("", false),
        ] {
            assert_eq!(names(text.as_bytes(), &"mynet".parse().unwrap()), expected, "{text}");
        }
    }
}
