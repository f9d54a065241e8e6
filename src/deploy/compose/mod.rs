//! Decides how `overlayctl compose` deploys a Compose file on several hosts. Compose reads the file and runs the containers.
//!
//! | module | content |
//! |---|---|
//! | `json` | reads the JSON that Compose and Docker print |
//! | `project` | what the file asks for, read from the output of `docker compose config` |
//! | `outline` | only the names in the file |
//! | `survey` | what the hosts have |
//! | `absence` | why a host has not told that, and whether a change may go on without it |
//! | `image` | which image a name stands for, and what is pulled and built |
//! | `places` | the volumes and paths of a host, and what the host itself remembers of them |
//! | `revision` | what names the settings of a container, without telling them |
//! | `plan` | where each service runs, and the changes that lead there |
//! | `render` | the file that Compose gets for one service on one host |
//! | `spare` | what makes a container a spare |
//! | `serving` | whether a container serves |
//! | `wait` | what follows from the looks at a container, while it starts and after it has served |
//! | `cluster_service` | the requests that keep the cluster's service for a service of the file |
//! | `rollout` | the operations that carry out a plan, and what follows each answer |
//! | `outdated` | the marks by which nodes know the outdated containers of a host that was away |
//! | `history` | the releases that the hosts remember, and where `rollback` goes |
//! | `moving` | what `move` copies, and the order of its steps |
//! | `one_off` | where and how the container of `run` runs |
//! | `switch` | which containers `stop`, `start` and `restart` touch, and in which order |
//! | `teardown` | what `down` removes, and what it keeps |

mod absence;
mod cluster_service;
mod error;
mod history;
mod image;
mod json;
mod moving;
mod one_off;
mod outdated;
mod outline;
mod places;
mod plan;
mod project;
mod render;
mod revision;
mod rollout;
mod serving;
mod spare;
mod survey;
mod switch;
mod teardown;
#[cfg(test)]
mod tests;
mod wait;

use std::hash::Hasher as _;
use std::path::Path;
use std::time::Duration;

use overlay_core::cluster::model::release::{IMAGE_LABEL, REVISION_LABEL};
pub use overlay_core::projects::{AnonymousVolume, CopyState, Footprint, MoveMark, Starting};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use siphasher::sip128::{Hasher128 as _, SipHasher};

pub use self::absence::Absence;
pub use self::cluster_service::{ServiceRequest, restriction_update, retarget};
pub use self::error::ComposeError;
pub use self::history::{
    Attempt, EditedFiles, History, KeptImage, Release, ReleasePart, RollbackTarget, StoredHistory,
    check_data, check_origin, follow_data,
};
pub use self::image::{
    ArchiveManifest, Build, Delivery, Image, ImageRequest, ImageTags, ImageUse, Pull, PullGroup, PullPolicy,
    Renewal, deliveries, is_trusted, passed_over,
};
pub use self::moving::{
    CopyContent, CopyKind, DataCopy, FreeSpace, MoveEvent, MoveOutcome, MovePlan, MoveRequest, MoveState,
    MoveStep, placeholder, plan_move, revive_old_copy,
};
pub use self::one_off::{OneOff, OneOffInput, RUN_LABEL};
pub use self::outdated::{
    is_deployed_elsewhere, is_marked, is_outdated, marks_after, marks_before, marks_of_removal,
    obsolete_marks,
};
pub use self::outline::Outline;
pub use self::places::{HostRecord, RecordState, with_volumes};
pub use self::plan::{
    Change, ClusterService, ClusterSurvey, Copied, DataFolder, FileSums, FolderEdit, Holder, HostPlan,
    ImageSource, PLACEHOLDERS, PolicyPlan, ProjectPlan, Seed, ServicePlan, SparePlan, UpOptions,
    VolumeDriver, path_in, plan,
};
pub use self::project::{
    ComposeService, Condition, Dependencies, HOOK_LABEL, Hook, PreStart, Project, Store, is_classified,
    resolve,
};
pub(crate) use self::project::{differing_key, refused_key};
pub use self::render::{RenderInput, render, with_image};
pub use self::rollout::{
    Answer, ClusterAction, ContainerAction, Creation, Event, FailureState, HostAction, Operation, Rollout,
    ServiceAction, Watched,
};
pub use self::serving::{Excuse, Goal, Observation, Progress, ReadinessCriteria, closed_ports, retry_time};
pub use self::spare::{Failover, InjectedFile, RequiredServices, as_spare, spare_name, without_failover};
pub use self::survey::{
    Access, ComposeContainer, Engine, FOLDER_LABEL, HostSurvey, SurveyedHost, node_of, record_of,
};
pub use self::switch::{Located, ServiceSwitch, Switch, SwitchPlan, Verb};
pub use self::teardown::{Disposition, HostTeardown, Inventory, KnownFile, Teardown, VolumeUser};
pub use self::wait::Wait;

/// The labels by which Compose knows its containers, networks and volumes.
pub const PROJECT_LABEL: &str = overlay_core::projects::PROJECT_LABEL;
/// The label with the name of a container's service in its Compose file.
pub const SERVICE_LABEL: &str = "com.docker.compose.service";

/// The label with the digest of the variables of a container's secrets and configs.
const SECRETS_LABEL: &str = "overlay.compose.secrets";

/// The key of a Compose file that has the project's policies.
pub const POLICIES_KEY: &str = overlay_core::services::manifest::COMPOSE_KEY;

/// How long the connections of a drained container may take to end by themselves, before the container is stopped.
pub const DRAIN_TIME: Duration = Duration::from_secs(5);

/// The SHA-256 of some bytes, hexadecimal.
pub fn sha256(bytes: impl AsRef<[u8]>) -> String {
    overlay_api::hex::encode(&Sha256::digest(bytes))
}

/// A hash that tells whether bytes have changed. The result is the same on all machines and in all releases.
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

    /// Adds a file, a directory or a link. The `length` bytes of a file must follow.
    pub fn add_entry(&mut self, name: &Path, link: &Path, mode: u32, length: u64) {
        self.add(
            &[name.as_os_str().as_encoded_bytes(), b"\0", link.as_os_str().as_encoded_bytes(), b"\0"]
                .concat(),
        );
        self.add(&[mode.into(), length].map(u64::to_le_bytes).concat());
    }

    fn of(mut value: Value) -> String {
        let mut sum = Self::default();
        value.sort_all_objects();
        sum.add(value.to_string().as_bytes());
        sum.finish()
    }
}
