//! Decides how `overlayctl compose` deploys a Compose file on several hosts. Compose reads the file and runs the containers.
//!
//! | module | content |
//! |---|---|
//! | `json` | reads the JSON that Compose and Docker print |
//! | `project` | what the file asks for, read from the output of `docker compose config` |
//! | `outline` | only the names in the file |
//! | `survey` | what the hosts have |
//! | `image` | what Docker tells of an image |
//! | `footprint` | what the cluster remembers of a host, for the time when the host does not answer |
//! | `plan` | where each service runs, and the changes that lead there |
//! | `render` | the file that Compose gets for one service on one host |
//! | `serving` | whether a container serves |
//! | `teardown` | what `down` removes, and what it keeps |

mod error;
mod footprint;
mod image;
mod json;
mod outline;
mod plan;
mod project;
mod render;
mod serving;
mod survey;
mod teardown;
#[cfg(test)]
mod tests;

use std::hash::Hasher as _;
use std::time::Duration;

use serde_json::Value;
use siphasher::sip128::{Hasher128 as _, SipHasher};

pub use self::error::ComposeError;
pub use self::footprint::Footprint;
pub use self::image::Image;
pub use self::outline::Outline;
pub use self::plan::{
    Change, ClusterSurvey, DataFolder, Front, Holder, HostPlan, ImageSource, PolicyPlan, ProjectPlan,
    ServicePlan, UpOptions, plan,
};
pub use self::project::{ComposeService, Condition, Project, PullPolicy, Store};
pub use self::render::{Placing, render, with_image};
pub use self::serving::{Observation, Patience, Progress};
pub use self::survey::{Access, ComposeContainer, Engine, HostSurvey, SurveyedHost};
pub use self::teardown::{Fate, HostTeardown, Inventory, KnownFile, Teardown, VolumeUser};

/// The labels by which Compose knows its containers, networks and volumes.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";
/// See [`PROJECT_LABEL`].
pub const SERVICE_LABEL: &str = "com.docker.compose.service";

/// The key of a Compose file that has the project's policies.
pub const POLICIES_KEY: &str = "x-overlay-policies";

/// How long the connections of a drained container may take to end by themselves, before the container is stopped.
pub const DRAIN_TIME: Duration = Duration::from_secs(5);

/// The labels of a container that tell whether it is up to date: the digests of its settings, and of its image.
const REVISION_LABEL: &str = "overlay.compose.revision";
const IMAGE_LABEL: &str = "overlay.compose.image";

/// Sums up bytes, to tell whether they have changed. The result is the same on all machines and in all releases.
#[derive(Debug, Default)]
pub struct Fingerprint(SipHasher);

impl Fingerprint {
    /// Returns the sum as a text that suits a label or a file's name.
    pub fn finish(&self) -> String {
        format!("{:032x}", self.0.finish128().as_u128())
    }

    /// Adds bytes.
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    fn of(mut value: Value) -> String {
        let mut sum = Self::default();
        value.sort_all_objects();
        sum.add(value.to_string().as_bytes());
        sum.finish()
    }
}
