//! The names that a Compose file declares. Nothing is checked, so a file that `up` refuses still tells `down` what may go.

use std::collections::BTreeSet;

use overlay_api::model::Name;
use serde_json::Value;

use super::json::{entries, text};

/// The names in a Compose file. Compose has left out the inactive profiles, and what no service uses.
#[derive(Debug, Clone, Default)]
pub struct Outline {
    /// The project's name.
    pub name: String,
    pub(super) services: BTreeSet<String>,
    pub(super) volumes: Declarations,
    pub(super) networks: Declarations,
}

/// The volumes or the networks of a file, by the names that they have in Docker.
#[derive(Debug, Clone, Default)]
pub(super) struct Declarations {
    own: BTreeSet<String>,
    external: BTreeSet<String>,
}

impl Outline {
    /// Reads what `docker compose config --format json` prints. `None` if the text is something else.
    pub fn read(config: &str) -> Option<Self> {
        let document: Value = serde_json::from_str(config).ok()?;
        let mut networks = Declarations::read(&document["networks"]);
        networks.add_names_in_cluster();
        Some(Self {
            name: document["name"].as_str()?.to_owned(),
            services: entries(&document["services"]).map(|(name, _)| name.clone()).collect(),
            volumes: Declarations::read(&document["volumes"]),
            networks,
        })
    }
}

impl Declarations {
    pub(super) fn read(section: &Value) -> Self {
        let mut declarations = Self::default();
        for (_, definition) in entries(section) {
            let is_own = matches!(definition["external"], Value::Null | Value::Bool(false));
            let names = if is_own { &mut declarations.own } else { &mut declarations.external };
            names.insert(text(&definition["name"]).to_owned());
        }
        declarations
    }

    /// Whether Compose creates and deletes it. Two keys of a file can have one name.
    pub(super) fn owns(&self, name: &str) -> bool {
        self.own.contains(name) && !self.is_external(name)
    }

    pub(super) fn is_external(&self, name: &str) -> bool {
        self.external.contains(name)
    }

    /// Adds the shortened names that the cluster gives to networks whose own are too long.
    fn add_names_in_cluster(&mut self) {
        let fitted = Vec::from_iter(self.own.iter().map(|name| Name::fit(name).to_string()));
        self.own.extend(fitted);
    }
}
