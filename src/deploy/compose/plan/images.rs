//! Decides which image a name stands for, so that all hosts run the same one.

use super::Planner;
use crate::compose::{ComposeError, ComposeService, Image, PullPolicy};

/// How a host gets the image of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageSource {
    /// It has the image.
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    /// The user's machine.
    User,
    /// A host of the cluster.
    Host(usize),
}

impl<'a> Planner<'a> {
    /// The image that the service must have on a host, if any machine has one, and how the host gets it. An image that the user
    /// has made counts before all others. Otherwise the one that has got the name last counts.
    pub(super) fn image(
        self,
        service: &ComposeService,
        host: usize,
    ) -> Result<(Option<&'a Image>, ImageSource), ComposeError> {
        let (name, hosts) = (&service.image, &self.cluster.hosts);
        let Some(survey) = hosts[host].survey().filter(|_| !self.options.unknown_images.contains(name))
        else {
            let built = ImageSource::Copy { from: Holder::User, digest: None };
            return Ok((None, if service.is_built { built } else { ImageSource::Registry }));
        };
        let architecture = survey.engine.image_architecture();
        let wanted = service.platform.as_ref().and_then(|it| it.split('/').nth(1)).unwrap_or(architecture);
        let users = self.cluster.images.get(name);
        let is_own = users.is_some_and(|image| service.is_built || image.digest(name).is_none());
        let of_user = users.filter(|image| image.architecture == wanted).map(|image| (Holder::User, image));
        let of_hosts = self.hosts().filter_map(|(index, other)| {
            let other = other.survey().filter(|it| it.engine.image_architecture() == architecture)?;
            Some((Holder::Host(index), other.images.get(name)?))
        });
        let newest = || of_hosts.chain(of_user).max_by_key(|(_, image)| image.renewed());
        let refuse =
            |cause: String, hint: String| Err(ComposeError::of_service(&service.name, "image", cause, hint));
        match (of_user.filter(|_| is_own).or_else(newest), users) {
            (Some((_, image)), _)
                if survey.images.get(name).is_some_and(|it| it.fingerprint() == image.fingerprint()) =>
            {
                Ok((Some(image), ImageSource::Present))
            }
            (Some((from, image)), _) => {
                let may_pull = !service.is_built && service.pull_policy != PullPolicy::Never;
                let digest = image.digest(name).filter(|_| may_pull).map(str::to_owned);
                Ok((Some(image), ImageSource::Copy { from, digest }))
            }
            (None, Some(image)) if is_own => refuse(
                format!("{name} is for {}, and {} needs {wanted}", image.architecture, hosts[host].name()),
                format!(
                    "set `platform: linux/{wanted}` and build it again, or keep the service off such hosts"
                ),
            ),
            (None, _) if service.pull_policy == PullPolicy::Never => refuse(
                format!("no machine has {name}, and it may not be pulled"),
                "build or load it on this machine".to_owned(),
            ),
            (None, _) => Ok((None, ImageSource::Registry)),
        }
    }
}
