//! Nothing but a container leads to an anonymous volume. So the target gets a container that mounts the copies and cannot start.
//! Compose replaces it as it replaces any other, and passes the volumes on.

use crate::compose::survey::is_anonymous;
use crate::compose::{ComposeContainer, IMAGE_LABEL, PROJECT_LABEL, REVISION_LABEL, SERVICE_LABEL};

/// The labels by which Compose and a plan know a container.
const LABELS: [&str; 7] = [
    PROJECT_LABEL,
    SERVICE_LABEL,
    "com.docker.compose.oneoff",
    "com.docker.compose.container-number",
    "com.docker.compose.config-hash",
    REVISION_LABEL,
    IMAGE_LABEL,
];

/// The arguments of `docker create` for the placeholder of a container, if that has anonymous volumes.
pub fn placeholder(old: &ComposeContainer, image: &str) -> Option<Vec<String>> {
    anonymous_volumes(old).next()?;
    let fixed = ["--network=none", "--pull=never", "--entrypoint=/placeholder-of-compose-move"];
    let mut words = Vec::from(fixed.map(str::to_owned));
    words.push(format!("--name={}", old.name()));
    words.extend(LABELS.map(|key| format!("--label={key}={}", old.label(key))));
    for mount in &old.mounts {
        let path = &mount.destination;
        words.push(if mount.kind == "volume" && is_anonymous(&mount.name) {
            let mode = if mount.is_writable { "rw" } else { "ro" };
            format!("--volume={}:{path}:{mode},nocopy", mount.name)
        } else {
            // Docker would make a further volume for each `VOLUME` of the image that nothing covers.
            format!("--tmpfs={path}")
        });
    }
    words.extend(["--", image].map(str::to_owned));
    Some(words)
}

/// The anonymous volumes of a container, each with its path there.
pub(super) fn anonymous_volumes(container: &ComposeContainer) -> impl Iterator<Item = (&str, &str)> {
    let volumes = container.mounts.iter().filter(|it| it.kind == "volume" && is_anonymous(&it.name));
    volumes.map(|mount| (mount.name.as_str(), mount.destination.as_str()))
}
