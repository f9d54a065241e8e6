//! The images that a service needs, and when its file wants them pulled.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::parse_duration;

use crate::compose::json::{items, text};
use crate::compose::{ComposeService, Project};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// When a service's image is pulled or built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullPolicy {
    /// The file does not say. `up` pulls it if no machine has it, and `pull` always does.
    Unset,
    /// It is pulled if no machine has it.
    Missing,
    /// It is pulled each time.
    Always,
    /// It is pulled if it has had its name for this long.
    Every(Duration),
    /// It is never pulled.
    Never,
    /// It is built each time.
    Build,
}

impl PullPolicy {
    /// Reads the setting `pull_policy`. As in Compose, any other word means `missing`.
    pub fn read(text: &str) -> Self {
        match text {
            "" => Self::Unset,
            "always" => Self::Always,
            "never" => Self::Never,
            "build" => Self::Build,
            "daily" => Self::Every(DAY),
            "weekly" => Self::Every(7 * DAY),
            _ => text.strip_prefix("every_").and_then(period).map_or(Self::Missing, Self::Every),
        }
    }
}

/// Adds up numbers with units, as in `1w12h`.
fn period(text: &str) -> Option<Duration> {
    text.split_inclusive(char::is_alphabetic)
        .try_fold(Duration::ZERO, |sum, part| sum.checked_add(parse_duration(part)?))
}

/// An image that a service needs on its hosts: for its containers, for a hook, or as a mount.
#[derive(Debug, Clone, Copy)]
pub struct ImageUse<'a> {
    /// The image's name.
    pub name: &'a str,
    /// The service.
    pub service: &'a ComposeService,
    /// The platform, if the file names one.
    pub platform: Option<&'a str>,
    pub(super) policy: PullPolicy,
    /// Whether a service of the project can build it.
    pub is_built: bool,
    /// Whether a registry may have it. None has a name that Compose has made up for a build.
    pub(super) is_pullable: bool,
}

impl Project {
    /// The names of all images that the services need.
    pub fn images(&self) -> BTreeSet<&str> {
        self.services.values().flat_map(|service| self.images_of(service)).map(|image| image.name).collect()
    }

    /// The image of a service's containers.
    pub fn image_of<'a>(&self, service: &'a ComposeService) -> ImageUse<'a> {
        let image = self.image_use(service, &service.image, service.pull_policy);
        ImageUse { platform: service.platform.as_deref(), ..image }
    }

    /// All images that a service needs, with that of its containers first.
    pub fn images_of<'a>(&self, service: &'a ComposeService) -> Vec<ImageUse<'a>> {
        // Compose gives hooks the policy of their service, and pulls a mounted image only if it is missing.
        let of_hooks =
            if service.pull_policy == PullPolicy::Build { PullPolicy::Missing } else { service.pull_policy };
        let hooks = service.hook_images.iter().map(|name| (name.as_str(), of_hooks));
        let mounts = items(service.setting("volumes")).iter().filter(|mount| mount["type"] == "image");
        let mut images = vec![self.image_of(service)];
        for (name, policy) in hooks.chain(mounts.map(|mount| (text(&mount["source"]), PullPolicy::Missing))) {
            if images.iter().all(|image| image.name != name) {
                images.push(self.image_use(service, name, policy));
            }
        }
        images
    }

    fn image_use<'a>(&self, service: &'a ComposeService, name: &'a str, policy: PullPolicy) -> ImageUse<'a> {
        let builders = || self.services.values().filter(|other| other.is_built && other.image == name);
        ImageUse {
            name,
            service,
            platform: None,
            policy,
            is_built: builders().next().is_some(),
            is_pullable: builders().all(|builder| builder.settings.contains_key("image")),
        }
    }
}
