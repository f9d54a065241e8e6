//! Decides which image a name stands for, so that all hosts run the same one, and nobody puts an older one back by accident.

use std::collections::{BTreeMap, BTreeSet};

use super::{Image, ImageUse, Origin, PullPolicy, tags};
use crate::compose::{Access, ClusterSurvey, ComposeError, Holder, ImageSource, Project, ProjectPlan};

/// An image that a host lacks for a plan.
#[derive(Debug, Clone)]
pub struct Delivery<'a> {
    /// The host.
    pub host: usize,
    /// The image's name.
    pub name: &'a str,
    /// Its platform, if the file names one.
    pub platform: Option<&'a str>,
    /// How the host gets it.
    pub source: ImageSource,
    /// The name under which the holder of a copy has it.
    pub reference: String,
    /// Whether it has come from a registry. A copy does not tell that.
    pub is_pulled: bool,
    /// The fingerprint that it must have on arrival, if another host supplies it.
    pub fingerprint: Option<String>,
}

/// How the user's image compares with the newest one that a host has under the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ImagePrecedence {
    Newer,
    Older,
    /// One was made later, and the other has got the name later, as after a rollback. Only the sources can tell which is
    /// current. Without any, the user's counts.
    Disputed,
}

impl ImagePrecedence {
    fn of(users: &Image, hosts: &Image) -> Self {
        let named = users.renewed().cmp(&hosts.renewed());
        let made = users.made().cmp(&hosts.made());
        match () {
            () if users.is_chosen => Self::Newer,
            () if hosts.is_chosen => Self::Older,
            // A registry may well give a name back to an older image.
            () if users.origin() == Origin::Pulled && named.is_lt() => Self::Older,
            () if users.origin() == Origin::Pulled => Self::Newer,
            () if users.made().is_none() || users.fingerprint() == hosts.fingerprint() => Self::Newer,
            () if named.is_lt() && (made.is_le() || hosts.origin() == Origin::Pulled) => Self::Older,
            () if named.is_ge() && made.is_ge() => Self::Newer,
            () if users.tags().any(tags::says_built_with_arguments) => Self::Newer,
            () => Self::Disputed,
        }
    }
}

impl ClusterSurvey {
    /// Tells that a machine has this image under a name, and lets it count before all others.
    pub fn choose(&mut self, holder: Holder, name: &str, image: &Image) {
        let images = match holder {
            Holder::User => &mut self.images,
            Holder::Host(host) => match &mut self.hosts[host].access {
                Access::Answered(survey) => &mut survey.images,
                Access::Unasked | Access::Absent { .. } => return,
            },
        };
        images.insert(name.to_owned(), image.chosen());
    }

    /// Lets each name stand for the image that the project's containers run, where their host still has it under that name.
    pub fn keep_running_images(&mut self, project: &Project) {
        for host in &mut self.hosts {
            let Access::Answered(survey) = &mut host.access else { continue };
            let survey = &mut **survey;
            for container in &survey.containers {
                let service = project.services.get(container.service());
                if let Some(image) = service.and_then(|service| survey.images.get_mut(&service.image)) {
                    image.is_chosen |= image.fingerprint() == container.image_fingerprint();
                }
            }
        }
    }

    /// The architecture of a host that has answered.
    pub fn architecture(&self, host: usize) -> Option<&str> {
        self.hosts[host].survey().map(|survey| survey.engine.image_architecture())
    }
}

impl ImageUse<'_> {
    /// The image that a host must have, if any machine has one, and how the host gets it. `is_unknown` says that a dry run has not
    /// built or pulled it.
    pub(in crate::compose) fn on_host<'c>(
        &self,
        cluster: &'c ClusterSurvey,
        host: usize,
        is_unknown: bool,
    ) -> Result<(Option<&'c Image>, ImageSource), ComposeError> {
        let name = self.name;
        let may_pull = self.is_pullable && self.policy != PullPolicy::Never;
        let Some(survey) = cluster.hosts[host].survey().filter(|_| !is_unknown) else {
            let built = ImageSource::Copy { from: Holder::User, digest: may_pull.then(|| name.to_owned()) };
            return Ok((None, if self.is_built { built } else { ImageSource::Registry }));
        };
        let refuse = |cause: String, hint: String| Err(self.service.error("image", cause, hint));
        match (self.counting(cluster, host), cluster.images.get(name)) {
            (Some((_, image)), _)
                if survey.images.get(name).is_some_and(|it| {
                    it.fingerprint() == image.fingerprint() && it.architecture == image.architecture
                }) =>
            {
                Ok((Some(image), ImageSource::Present))
            }
            (Some((from, image)), _) => {
                let digest = image.digest(name).filter(|_| may_pull && !self.is_own(image));
                Ok((Some(image), ImageSource::Copy { from, digest: digest.map(str::to_owned) }))
            }
            (None, Some(image)) if self.is_own(image) => {
                let wanted = self.architecture(cluster, host);
                let host = cluster.hosts[host].name();
                refuse(
                    format!("{name} is for {}, and {host} needs {wanted}", image.architecture),
                    format!(
                        "set `platform: linux/{wanted}` and build it again, or keep the service off such hosts"
                    ),
                )
            }
            (None, _) if self.policy == PullPolicy::Never => refuse(
                format!("no machine has {name}, and it may not be pulled"),
                "build or load it on this machine".to_owned(),
            ),
            (None, _) => Ok((None, ImageSource::Registry)),
        }
    }

    /// The image that the name stands for on the hosts of one architecture.
    pub(super) fn counting<'c>(
        &self,
        cluster: &'c ClusterSurvey,
        host: usize,
    ) -> Option<(Holder, &'c Image)> {
        match self.users(cluster, host) {
            Some(image) if self.precedence(cluster, host) != Some(ImagePrecedence::Older) => {
                Some((Holder::User, image))
            }
            _ => newest(self.peers(cluster, host)).map(|(holder, image)| (Holder::Host(holder), image)),
        }
    }

    /// How the user's image compares with that of the hosts, if both have one.
    pub(super) fn precedence(&self, cluster: &ClusterSurvey, host: usize) -> Option<ImagePrecedence> {
        let users = self.users(cluster, host)?;
        // What the user has made yields only to an image that was deployed, and not to one that a host has by chance.
        let is_deployed = |(holder, image): &(usize, &Image)| {
            let mut containers = cluster.hosts[*holder].containers().iter();
            image.is_chosen || image.tags().any(tags::is_ours) || containers.any(|it| it.image == image.id)
        };
        let mut candidates = self.peers(cluster, host);
        candidates.retain(|candidate| !self.is_own(users) || is_deployed(candidate));
        Some(ImagePrecedence::of(users, newest(candidates)?.1))
    }

    /// The user's image for a host.
    pub(super) fn users<'c>(&self, cluster: &'c ClusterSurvey, host: usize) -> Option<&'c Image> {
        let named = cluster.images.get(self.name)?;
        [named]
            .into_iter()
            .chain(&named.siblings)
            .find(|image| image.architecture == self.architecture(cluster, host))
    }

    /// The hosts' images that may run on a host.
    fn peers<'c>(&self, cluster: &'c ClusterSurvey, host: usize) -> Vec<(usize, &'c Image)> {
        let mut images = self.on_hosts(cluster, host);
        self.retain_trusted(cluster, host, &mut images);
        images
    }

    /// The images that the hosts of one architecture have under the name. One of them may have built it for other hosts.
    fn on_hosts<'c>(&self, cluster: &'c ClusterSurvey, host: usize) -> Vec<(usize, &'c Image)> {
        (0..cluster.hosts.len())
            .filter(|other| cluster.architecture(*other) == cluster.architecture(host))
            .filter_map(|other| Some((other, cluster.hosts[other].survey()?.images.get(self.name)?)))
            // A copy may have been interrupted.
            .filter(|(_, it)| it.is_complete() || it.origin() == Origin::Pulled)
            .filter(|(_, it)| {
                !(self.is_built && self.is_own(it)) || it.architecture == self.architecture(cluster, host)
            })
            .collect()
    }

    pub(super) fn architecture<'s>(&'s self, cluster: &'s ClusterSurvey, host: usize) -> &'s str {
        let of_file = self.platform.and_then(super::architecture_of);
        of_file.or(cluster.architecture(host)).unwrap_or_default()
    }

    /// Whether no registry is expected to have the image.
    fn is_own(&self, image: &Image) -> bool {
        match image.origin() {
            Origin::Own => true,
            Origin::Unknown => self.is_built,
            Origin::Pulled => !self.is_pullable,
        }
    }
}

fn newest(images: Vec<(usize, &Image)>) -> Option<(usize, &Image)> {
    images.into_iter().max_by_key(|(_, image)| (image.is_chosen, image.renewed()))
}

/// The images that the hosts lack for the containers that start there, with those of hooks and mounts.
pub fn deliveries<'a>(
    project: &Project,
    cluster: &ClusterSurvey,
    plan: &ProjectPlan<'a>,
) -> Vec<Delivery<'a>> {
    let mut deliveries = BTreeMap::new();
    for service in &plan.services {
        for (host, of_service) in service.recipients() {
            for image in project.images_of(service.service) {
                let source = match image.name == service.service.image {
                    true => Some(of_service.clone()),
                    false => image.on_host(cluster, host, false).ok().map(|(_, source)| source),
                };
                if let Some(source) = source.filter(|source| *source != ImageSource::Present) {
                    let counting = image.counting(cluster, host).map(|(_, it)| it);
                    let is_pulled = counting.is_some_and(|it| it.origin() == Origin::Pulled);
                    let sibling = counting.and_then(|it| it.sibling_tag(&project.name, image.name));
                    let reference = sibling.unwrap_or_else(|| image.name.to_owned());
                    let fingerprint = match source {
                        ImageSource::Copy { from: Holder::Host(_), .. } => counting.map(Image::fingerprint),
                        _ => None,
                    };
                    let delivery = Delivery {
                        host,
                        name: image.name,
                        platform: image.platform,
                        source,
                        reference,
                        is_pulled,
                        fingerprint,
                    };
                    deliveries.entry((host, image.name)).or_insert(delivery);
                }
            }
        }
    }
    deliveries.into_values().collect()
}

/// Names the built or loaded images that a plan leaves aside: the user's if it is older, and a worker's although it is newer.
pub fn passed_over(project: &Project, cluster: &ClusterSurvey, plan: &ProjectPlan<'_>) -> BTreeSet<String> {
    let note = |image: ImageUse<'_>, host: usize| {
        let users = image.users(cluster, host).filter(|users| users.origin() != Origin::Pulled)?;
        let (Holder::Host(holder), newer) = image.counting(cluster, host)? else { return None };
        let way =
            if image.is_built { "`up --build` deploys your sources" } else { "to deploy yours, tag it anew" };
        let name = image.name;
        let holder = cluster.hosts[holder].name();
        (!newer.is_chosen && newer.fingerprint() != users.fingerprint())
            .then(|| format!("{holder} has a newer {name} than this machine, so that one counts; {way}"))
    };
    let distrusted = |image: ImageUse<'_>, host: usize| {
        let (holder, newest) =
            newest(image.on_hosts(cluster, host)).filter(|(_, it)| it.origin() != Origin::Pulled)?;
        let is_other = |(_, used): (_, &Image)| {
            used.fingerprint() != newest.fingerprint() && used.renewed() <= newest.renewed()
        };
        let is_ignored = image.peers(cluster, host).iter().all(|(trusted, _)| *trusted != holder);
        let (name, holder) = (image.name, cluster.hosts[holder].name());
        (is_ignored && image.counting(cluster, host).is_none_or(is_other)).then(|| {
format!("the {name} of the worker {holder} counts for no other host; to deploy it, connect to {holder} with -H")
})
    };
    let mut notes = BTreeSet::new();
    for service in &plan.services {
        let hosts = service.hosts.iter().filter(|(_, on_host)| on_host.count > 0);
        let image = project.image_of(service.service);
        notes.extend(hosts.filter_map(|(host, _)| note(image, *host).or_else(|| distrusted(image, *host))));
    }
    notes
}
