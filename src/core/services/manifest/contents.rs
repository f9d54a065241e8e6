//! What a manifest asks for, so that a client can tell whether an agent knows all of that.

use std::collections::BTreeSet;

use overlay_api::{NetworkCreate, ServiceCreate};

use super::file::Manifest;
use crate::services::yaml::{self, Value};

impl Manifest {
    /// Its networks.
    pub fn networks(&self) -> &[NetworkCreate] {
        &self.networks
    }

    /// Its services.
    pub fn services(&self) -> &[ServiceCreate] {
        &self.services
    }

    /// The keys that its file has, whatever their values: sections such as `services`, and settings such as
    /// `services.reset_after`.
    pub fn keys(&self) -> BTreeSet<String> {
        let file = yaml::read_verbatim(self.source.text.as_bytes()).map_or(Value::Null, |(file, _)| file);
        let mut keys = BTreeSet::new();
        for (section, objects) in file.entries() {
            let settings = objects.entries().flat_map(|(_, object)| object.entries());
            keys.extend(settings.map(|(key, _)| format!("{section}.{}", key.replace('-', "_"))));
            keys.insert(section.to_owned());
        }
        keys
    }
}
