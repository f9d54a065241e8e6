//! Decides whose images may run on other hosts. A worker's tag is only a cache, because whoever may use its Docker can move it.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::projects::ImageDigests;

use super::{Image, ImageUse};
use crate::compose::{ClusterSurvey, ComposeContainer, Project, ProjectPlan, SurveyedHost};

/// Whether a host may decide what runs on others: a manager, or the first host, which the user has named.
pub fn is_trusted(hosts: &[SurveyedHost], index: usize) -> bool {
    index == 0 || hosts[index].node.manager
}

impl ClusterSurvey {
    /// Adds the digest of an image that this command has brought to a host.
    pub fn add_digest(&mut self, host: usize, name: &str, image: &Image) {
        let architecture = self.architecture(host).unwrap_or_default().to_owned();
        self.digests.entry(name.to_owned()).or_default().insert(architecture, image.fingerprint());
    }
}

impl ImageUse<'_> {
    /// Keeps those of the hosts' images that may run on `target`.
    pub(super) fn retain_trusted(
        &self,
        cluster: &ClusterSurvey,
        target: usize,
        images: &mut Vec<(usize, &Image)>,
    ) {
        let digest = cluster.digests.get(self.name).and_then(|all| all.get(cluster.architecture(target)?));
        let unanimous = self.unanimous(cluster, target, digest.is_some());
        let own = images.iter().copied().find(|(holder, _)| *holder == target);
        images.retain(|(holder, image)| {
            image.is_chosen
                || is_trusted(&cluster.hosts, *holder)
                || [digest, unanimous.as_ref()].contains(&Some(&image.fingerprint()))
        });
        if images.is_empty() && self.users(cluster, target).is_none() {
            images.extend(own);
        }
    }

    /// The fingerprint of the image that all hosts with containers of this name have under it. They may decide that for
    /// themselves. For another host it counts only if they run it, and the managers have no digest yet.
    fn unanimous(&self, cluster: &ClusterSurvey, target: usize, has_digest: bool) -> Option<String> {
        let uses_name = |container: &&ComposeContainer| {
            container.image_name() == self.name || container.service() == self.service.name
        };
        let (mut fingerprints, mut is_among, mut all_run_it) = (BTreeSet::new(), false, true);
        for (index, host) in cluster.hosts.iter().enumerate() {
            let containers: Vec<_> =
                host.containers().iter().chain(host.spares()).filter(uses_name).collect();
            if containers.is_empty() || cluster.architecture(index) != cluster.architecture(target) {
                continue;
            }
            let image = host.survey()?.images.get(self.name)?;
            let fingerprint = image.fingerprint();
            is_among |= index == target;
            all_run_it &=
                containers.iter().any(|it| it.image == image.id || it.image_fingerprint() == fingerprint);
            fingerprints.insert(fingerprint);
        }
        if fingerprints.len() == 1 && (is_among || all_run_it && !has_digest) {
            fingerprints.pop_first()
        } else {
            None
        }
    }
}

/// Records the images of a plan. A name keeps its digest if the plan's hosts do not agree on one image.
pub(in crate::compose) fn record_images(
    project: &Project,
    cluster: &ClusterSurvey,
    plan: &ProjectPlan<'_>,
    digests: &mut ImageDigests,
) {
    let mut deployed = BTreeMap::<(&str, &str), BTreeSet<String>>::new();
    for service in &plan.services {
        for host in
            (0..cluster.hosts.len()).filter(|host| service.runs_on(*host) || service.has_spare_on(*host))
        {
            for wanted in project.images_of(service.service) {
                if let Some((architecture, (_, image))) =
                    cluster.architecture(host).zip(wanted.counting(cluster, host))
                {
                    deployed.entry((wanted.name, architecture)).or_default().insert(image.fingerprint());
                }
            }
        }
    }
    let mut needed = project.images();
    needed.extend(cluster.hosts.iter().flat_map(SurveyedHost::containers).map(ComposeContainer::image_name));
    digests.retain(|name, _| needed.contains(name.as_str()));
    for ((name, architecture), fingerprints) in deployed.into_iter().filter(|(_, all)| all.len() == 1) {
        let only = fingerprints.into_iter().map(|only| (architecture.to_owned(), only));
        digests.entry(name.to_owned()).or_default().extend(only);
    }
}
