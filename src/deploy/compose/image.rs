//! An image, read from the JSON that Docker prints.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::{Value, json};

use super::Fingerprint;
use super::json::{entries, tcp_ports, unix_millis};

/// The output of `docker image inspect`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Image {
    pub(super) architecture: String,
    repo_digests: Option<Vec<String>>,
    created: Option<String>,
    metadata: Value,
    config: Value,
    #[serde(rename = "RootFS")]
    root_fs: Value,
}

impl Image {
    /// Tells images apart by their content. An image's id depends on how a host stores it, and versions of Docker differ in
    /// the empty settings that they print.
    pub fn fingerprint(&self) -> String {
        const KEYS: [&str; 10] = [
            "Cmd",
            "Entrypoint",
            "Env",
            "ExposedPorts",
            "Healthcheck",
            "Labels",
            "StopSignal",
            "User",
            "Volumes",
            "WorkingDir",
        ];
        let is_set = |value: &&Value| ![json!(null), json!(""), json!([]), json!({})].contains(value);
        let settings = KEYS.map(|key| self.config.get(key).filter(is_set));
        Fingerprint::of(json!([self.root_fs["Layers"], settings]))
    }

    /// The name under which a registry may have exactly this image.
    pub(super) fn digest(&self, name: &str) -> Option<&str> {
        let digests = self.repo_digests.as_deref().unwrap_or_default();
        let is_named =
            |digest: &&String| digest.split('@').next().is_some_and(|repository| name.contains(repository));
        digests.iter().find(is_named).or(digests.first()).map(String::as_str)
    }

    /// When it was made, or has got its name.
    pub(super) fn renewed(&self) -> Option<i64> {
        let times = [self.created.as_deref(), self.metadata["LastTagTime"].as_str()];
        times.into_iter().flatten().filter_map(unix_millis).max()
    }

    /// The paths at which it asks for volumes.
    pub(super) fn volumes(&self) -> impl Iterator<Item = &String> {
        entries(&self.config["Volumes"]).map(|(path, _)| path)
    }

    /// The TCP ports that it exposes.
    pub fn exposed(&self) -> BTreeSet<u16> {
        tcp_ports(&self.config["ExposedPorts"])
    }
}
