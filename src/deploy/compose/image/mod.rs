//! An image, read from the JSON that Docker prints.
//!
//! | module | decides |
//! |---|---|
//! | `uses` | which images a service needs, and when its file wants them pulled |
//! | `choice` | which image a name stands for, and where a host gets it |
//! | `trust` | whose images may run on other hosts |
//! | `renewal` | what is pulled and built before a plan |
//! | `build` | what Compose is told to build for one architecture |
//! | `layers` | which layers a copy leaves out |
//! | `tags` | the tags by which a machine keeps an image, and remembers where it came from |

mod build;
mod choice;
mod layers;
mod renewal;
mod tags;
mod trust;
mod uses;

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::{Value, json};

pub use self::build::Build;
pub use self::choice::{Delivery, deliveries, passed_over};
pub use self::layers::ArchiveManifest;
pub use self::renewal::{ImageRequest, Pull, PullGroup, Renewal};
pub use self::tags::ImageTags;
pub use self::trust::is_trusted;
pub(super) use self::trust::record_images;
pub use self::uses::{ImageUse, PullPolicy};
use super::Fingerprint;
use super::json::{entries, items, tcp_ports, unix_millis};

/// The output of `docker image inspect`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Image {
    /// Its id on the machine that has told of it.
    pub id: String,
    pub(super) architecture: String,
    repo_tags: Option<Vec<String>>,
    repo_digests: Option<Vec<String>>,
    created: Option<String>,
    metadata: Value,
    config: Value,
    #[serde(rename = "RootFS")]
    root_fs: Value,
    /// The image's descriptor, which only the containerd store prints.
    descriptor: Value,
    /// The image's identity, which the containerd store prints from version 1.53 of Docker's API on.
    identity: Value,
    /// The image's manifests, which the containerd store prints on request, from version 1.48 on.
    manifests: Value,
    /// Whether this command has built, pulled or picked it, so that it counts whatever the clocks say.
    #[serde(skip)]
    is_chosen: bool,
    /// The images that the user has built together with it for other architectures.
    #[serde(skip)]
    pub siblings: Vec<Self>,
}

/// How an image has come to a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// It was built or loaded.
    Own,
    /// A registry has it.
    Pulled,
    Unknown,
}

impl Image {
    /// Returns a digest of the image's content. An image's id depends on how a host stores it, and versions of Docker differ in the
    /// empty settings that they print.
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

    /// Whether its machine has all of it. If a layer is missing, the containerd store tells nothing of the image's content.
    pub fn is_complete(&self) -> bool {
        let manifests = items(&self.manifests);
        !self.architecture.is_empty()
            && (manifests.is_empty()
                || manifests.iter().any(|it| it["Kind"] == "image" && it["Available"] == true))
    }

    /// Whether it has this name, among others.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags().any(|it| it == tag)
    }

    /// All its names: its tags, and those with a digest.
    fn references(&self) -> impl Iterator<Item = &str> {
        self.tags().chain(self.repo_digests.iter().flatten().map(String::as_str))
    }

    /// The architecture that it is for, such as `amd64`.
    pub fn architecture(&self) -> &str {
        &self.architecture
    }

    /// Its [tag](ImageTags::sibling) as one of several builds under this name.
    pub fn sibling_tag(&self, project: &str, name: &str) -> Option<String> {
        Some(ImageTags::of(project).sibling(name, &self.architecture)).filter(|tag| self.has_tag(tag))
    }

    fn chosen(&self) -> Self {
        Self { is_chosen: true, siblings: self.siblings.iter().map(Self::chosen).collect(), ..self.clone() }
    }

    fn tags(&self) -> impl Iterator<Item = &str> {
        self.repo_tags.iter().flatten().map(String::as_str)
    }

    /// Returns where the image came from. The classic store has digests only for the images of a registry. The containerd store
    /// makes one up for each tag.
    fn origin(&self) -> Origin {
        let has = |key: &str| !items(&self.identity[key]).is_empty();
        match self.repo_digests.as_deref().unwrap_or_default() {
            _ if self.tags().any(tags::says_pulled) => Origin::Pulled,
            [] => Origin::Own,
            _ if self.descriptor.is_null() || has("Pull") => Origin::Pulled,
            _ if has("Build") => Origin::Own,
            _ => Origin::Unknown,
        }
    }

    /// The name under which a registry may have exactly this image.
    pub(super) fn digest(&self, name: &str) -> Option<&str> {
        let digests = || self.repo_digests.iter().flatten().filter(|digest| !tags::is_ours(digest));
        let is_named =
            |digest: &&String| digest.split('@').next().is_some_and(|repository| name.contains(repository));
        let digest = digests().find(is_named).or_else(|| digests().next());
        digest.filter(|_| self.origin() != Origin::Own).map(String::as_str)
    }

    fn made(&self) -> Option<i64> {
        self.created.as_deref().and_then(unix_millis)
    }

    /// When it was made, or has last got a name.
    fn renewed(&self) -> Option<i64> {
        self.made().max(self.metadata["LastTagTime"].as_str().and_then(unix_millis))
    }

    /// The paths at which it asks for volumes.
    pub(super) fn volumes(&self) -> impl Iterator<Item = &String> {
        entries(&self.config["Volumes"]).map(|(path, _)| path)
    }

    /// Its own health check, as Docker prints it.
    pub(super) fn health_check(&self) -> &Value {
        &self.config["Healthcheck"]
    }

    /// The TCP ports that it exposes.
    pub fn exposed(&self) -> BTreeSet<u16> {
        tcp_ports(&self.config["ExposedPorts"])
    }
}

/// The architecture in a platform such as `linux/arm64/v8`. Docker also takes `linux/x86_64`.
fn architecture_of(platform: &str) -> Option<&str> {
    platform.split('/').nth(1).map(super::survey::image_architecture)
}
