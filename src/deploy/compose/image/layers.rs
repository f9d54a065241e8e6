//! Decides which files of an archive of `docker save` a host does not need.

use std::collections::BTreeSet;

use serde::Deserialize;

/// The entry of an image in the archive's `manifest.json`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ArchiveManifest {
    /// The file with the image's settings.
    pub config: String,
    /// The file of each layer, from the lowest one on.
    layers: Vec<String>,
}

impl ArchiveManifest {
    /// The files of the layers that a host has. `ids` has the id of each layer, and `on_host` those of each image there. Docker
    /// finds a layer again only on top of the same layers.
    pub fn known_files(&self, ids: &[String], on_host: &[Vec<String>]) -> BTreeSet<&str> {
        let shared =
            |other: &Vec<String>| ids.iter().zip(other).take_while(|(ours, theirs)| ours == theirs).count();
        let (known, missing) = ids.split_at(on_host.iter().map(shared).max().unwrap_or_default());
        // An archive has only one file for two equal layers.
        let files = self.layers.iter().zip(known).filter(|(_, id)| !missing.contains(id));
        files.map(|(file, _)| file.as_str()).collect()
    }
}
