//! Tells the planner which image a service runs on a host.

use super::Planner;
use crate::compose::{ComposeError, ComposeService, Image};

/// How a host gets an image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ImageSource {
    /// It has the image.
    #[default]
    Present,
    /// No machine has the image, so the host pulls it by its name.
    Registry,
    /// Another machine has the image.
    Copy {
        /// That machine.
        from: Holder,
        /// The name under which a registry may have the same image. That is often faster.
        digest: Option<String>,
    },
}

/// A machine that has an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// The user's machine.
    User,
    /// A host of the cluster.
    Host(usize),
}

impl<'a> Planner<'a> {
    /// The image that the service must have on a host, if any machine has one, and how the host gets it.
    pub(super) fn image(
        self,
        service: &ComposeService,
        host: usize,
    ) -> Result<(Option<&'a Image>, ImageSource), ComposeError> {
        let is_unknown = self.options.unknown_images.contains(&service.image);
        self.project.image_of(service).on_host(self.cluster, host, is_unknown)
    }
}
