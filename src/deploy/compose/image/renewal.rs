//! Decides what is pulled and built before a plan. As with Compose, pulls come first, and a build makes up for one that fails.

use std::collections::{BTreeMap, BTreeSet};

use super::choice::ImagePrecedence;
use super::{Build, Image, ImageUse, Origin, PullPolicy};
use crate::compose::{ClusterSurvey, ComposeService, Project, UpOptions, plan};

/// The user's options for building and pulling.
#[derive(Debug, Clone, Copy, Default)]
pub struct ImageRequest {
    /// Whether all images are built that can be.
    pub build: bool,
    /// Whether all images are pulled that may be.
    pub pull: bool,
    /// Whether nothing may change.
    pub is_dry_run: bool,
}

/// An image to pull by its name.
#[derive(Debug, Clone)]
pub struct Pull<'a> {
    /// The image.
    pub image: ImageUse<'a>,
    /// The hosts of each architecture. If one of a group gets the image, the others can get a copy.
    pub groups: Vec<PullGroup>,
}

/// The hosts of one architecture that need an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PullGroup {
    /// The hosts.
    pub hosts: Vec<usize>,
    /// A host of the same architecture that tries if none of them reaches the registry.
    pub spare: Option<usize>,
}

/// The selected services, and the hosts on which they will run.
#[derive(Debug)]
pub struct Renewal<'a> {
    project: &'a Project,
    places: Vec<(&'a ComposeService, Vec<usize>)>,
}

impl<'a> Renewal<'a> {
    /// Finds each service's hosts. Without a plan, a service counts as staying where it is, or as starting on the first host.
    pub fn new(project: &'a Project, cluster: &ClusterSurvey, options: &UpOptions) -> Self {
        let mut options = options.clone();
        let unbuilt =
            project.services.values().filter(|it| it.is_built && !cluster.images.contains_key(&it.image));
        options.unknown_images.extend(unbuilt.map(|service| service.image.clone()));
        // The user's image may be for another architecture.
        let mut rebuilding = options.clone();
        rebuilding
            .unknown_images
            .extend(project.services.values().filter(|it| it.is_built).map(|it| it.image.clone()));
        let plan = plan(project, cluster, &options).or_else(|_| plan(project, cluster, &rebuilding)).ok();
        let answered = || (0..cluster.hosts.len()).filter(|host| cluster.hosts[*host].survey().is_some());
        let hosts = |service: &ComposeService| {
            let planned =
                plan.iter().flat_map(|plan| &plan.services).find(|it| it.service.name == service.name);
            let hosts = Vec::from_iter(answered().filter(|host| match planned {
                Some(planned) => planned.runs_on(*host),
                None => cluster.hosts[*host].containers_of(&service.name).next().is_some(),
            }));
            if hosts.is_empty() { answered().take(1).collect() } else { hosts }
        };
        let selected = project.services.values().filter(|service| options.services.contains(&service.name));
        Self { project, places: selected.map(|service| (service, hosts(service))).collect() }
    }

    /// What `up` pulls. An image that is only missing waits for the plan, unless a build depends on the outcome. `now` is in
    /// milliseconds since the Unix epoch.
    pub fn pulls_of_up(&self, cluster: &ClusterSurvey, request: ImageRequest, now: i64) -> Vec<Pull<'a>> {
        self.pulls(cluster, |image, present| {
            let is_built_anyway = self.places.iter().any(|(service, _)| {
                service.is_built
                    && service.image == image.name
                    && (request.build || service.pull_policy == PullPolicy::Build)
            });
            match image.policy {
                _ if is_built_anyway => false,
                PullPolicy::Never => false,
                PullPolicy::Always => true,
                _ if request.pull => true,
                PullPolicy::Every(period) => present.and_then(Image::renewed).is_none_or(|since| {
                    u128::try_from(now.saturating_sub(since)).is_ok_and(|age| age > period.as_millis())
                }),
                PullPolicy::Unset | PullPolicy::Missing | PullPolicy::Build => {
                    image.is_built && present.is_none() && !cluster.images.contains_key(image.name)
                }
            }
        })
    }

    /// What `pull` pulls, with a `policy` in place of the file's.
    pub fn pulls_of_pull(&self, cluster: &ClusterSurvey, policy: Option<PullPolicy>) -> Vec<Pull<'a>> {
        self.pulls(cluster, |image, present| match policy.unwrap_or(image.policy) {
            PullPolicy::Unset | PullPolicy::Always | PullPolicy::Every(_) => true,
            PullPolicy::Missing => present.is_none() || is_latest(image.name),
            PullPolicy::Never | PullPolicy::Build => false,
        })
    }

    /// What `up` builds, once `cluster` has what was pulled. An image is built for all its hosts or for none, so that all run the
    /// same sources.
    pub fn builds(&self, cluster: &ClusterSurvey, request: ImageRequest) -> Vec<Build<'a>> {
        let is_lacking = |(image, host): &(ImageUse<'_>, usize)| {
            let is_pulled = |it: &Image| it.origin() == Origin::Pulled;
            let pulled = image.counting(cluster, *host).map(|(_, it)| it).filter(|it| is_pulled(it));
            // What a colleague has built may not be what these sources make.
            let is_of_registry = image.is_pullable
                && match cluster.images.get(image.name) {
                    Some(users) => is_pulled(users) || pulled.is_some_and(|it| it.is_chosen),
                    None => pulled.is_some(),
                };
            image.users(cluster, *host).is_none() && !is_of_registry
                || image.precedence(cluster, *host) == Some(ImagePrecedence::Disputed)
        };
        let mut builds: BTreeMap<String, Vec<&ComposeService>> = BTreeMap::new();
        for (service, _) in self.places.iter().filter(|(service, _)| service.is_built) {
            let uses = self.uses(service);
            if request.build || service.pull_policy == PullPolicy::Build || uses.iter().any(is_lacking) {
                for architecture in
                    BTreeSet::from_iter(uses.iter().map(|(image, host)| image.architecture(cluster, *host)))
                {
                    builds.entry(architecture.to_owned()).or_default().push(service);
                }
            }
        }
        builds.into_iter().map(|(architecture, services)| Build { architecture, services }).collect()
    }

    /// The hosts that need the image of a service, also for other services. One with a `platform` builds only for that.
    fn uses(&self, builder: &ComposeService) -> Vec<(ImageUse<'a>, usize)> {
        let mut uses = Vec::new();
        for (service, hosts) in
            self.places.iter().filter(|(it, _)| builder.platform.is_none() || it.name == builder.name)
        {
            for image in self.project.images_of(service).into_iter().filter(|it| it.name == builder.image) {
                uses.extend(hosts.iter().map(|host| (image, *host)));
            }
        }
        uses
    }

    /// Returns the pulls that are due. `is_due` gets the image that the name stands for so far.
    fn pulls(
        &self,
        cluster: &ClusterSurvey,
        is_due: impl Fn(&ImageUse<'a>, Option<&Image>) -> bool,
    ) -> Vec<Pull<'a>> {
        let mut due: BTreeMap<&str, (ImageUse<'a>, BTreeSet<usize>)> = BTreeMap::new();
        for (service, hosts) in &self.places {
            for image in self.project.images_of(service).into_iter().filter(|image| image.is_pullable) {
                for host in hosts {
                    if is_due(&image, image.counting(cluster, *host).map(|(_, present)| present)) {
                        due.entry(image.name).or_insert((image, BTreeSet::new())).1.insert(*host);
                    }
                }
            }
        }
        due.into_values().map(|(image, hosts)| Pull { image, groups: groups(cluster, &hosts) }).collect()
    }
}

fn groups(cluster: &ClusterSurvey, hosts: &BTreeSet<usize>) -> Vec<PullGroup> {
    let architectures = BTreeSet::from_iter(hosts.iter().map(|host| cluster.architecture(*host)));
    let group = |architecture| {
        let all = (0..cluster.hosts.len()).filter(|host| cluster.architecture(*host) == architecture);
        let (hosts, others): (Vec<usize>, Vec<usize>) = all.partition(|host| hosts.contains(host));
        PullGroup { hosts, spare: others.first().copied() }
    };
    architectures.into_iter().map(group).collect()
}

/// Whether a name has the tag that is expected to move.
fn is_latest(name: &str) -> bool {
    let last = name.rsplit('/').next().unwrap_or(name);
    !last.contains(':') || last.ends_with(":latest")
}
