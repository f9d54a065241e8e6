//! A place is a volume or a path on a host. Its users are all containers that mount it, of any service, profile or project, and
//! what is known about it lies on that host, too.
//!
//! | module | content |
//! |---|---|
//! | `record` | the host's own copy of a footprint, and whether it or the node's label counts |
//! | `anonymous` | the anonymous volumes of a service, which outlive its containers |

mod anonymous;
mod record;

use std::path::{Path, PathBuf};

pub use self::anonymous::with_volumes;
pub use self::record::{HostRecord, RecordState};
use super::survey::MountPoint;
use super::{ComposeContainer, HostSurvey, PROJECT_LABEL};

/// A volume or a path on a host, whatever a file calls it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Place {
    Volume(String),
    /// It has no symbolic links, as far as they are known.
    Path(PathBuf),
}

impl Place {
    /// Whether one of the two has all files of the other.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Path(one), Self::Path(other)) => one.starts_with(other) || other.starts_with(one),
            _ => self == other,
        }
    }
}

impl HostSurvey {
    pub(super) fn place_at(&self, path: &Path) -> Place {
        let resolve = |above| Some(self.real_paths.get(above)?.join(path.strip_prefix(above).ok()?));
        Place::Path(path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned()))
    }

    pub(super) fn place_of(&self, mount: &MountPoint) -> Place {
        if mount.kind == "volume" { Place::Volume(mount.name.clone()) } else { self.place_at(&mount.source) }
    }
}

impl ComposeContainer {
    /// The volumes and the paths of its host that it can write to.
    pub(super) fn written_mounts(&self) -> impl Iterator<Item = &MountPoint> {
        self.mounts.iter().filter(|it| it.is_writable && ["volume", "bind"].contains(&it.kind.as_str()))
    }

    /// Whether it runs, or would run again after a reboot or after `overlayctl compose start`.
    pub(super) fn may_run(&self) -> bool {
        self.is_up() || !self.revision().is_empty() || self.host_config.restart_policy["Name"] == "always"
    }

    /// The command that takes it off its places, for a hint. `host` is the name of its host.
    pub(super) fn removal_command(&self, host: &str) -> String {
        let name = self.name();
        if !self.revision().is_empty() {
            format!("`overlayctl compose -p {} down {}`", self.label(PROJECT_LABEL), self.service())
        } else if self.host_config.restart_policy["Name"] == "always" {
            format!("`docker update --restart=no {name} && docker stop {name}` on {host}")
        } else {
            format!("`docker stop {name}` on {host}")
        }
    }
}
