//! Pulls images, and brings them to the hosts that lack them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use overlay_deploy::compose::{
    Access, ClusterSurvey, ComposeService, Delivery, Holder, Image, ImageSource, Pull, PullGroup,
};
use parking_lot::Mutex;

use super::deployer::Deployer;
use super::saved::SavedImage;
use crate::error::Error;
use crate::steps::{self, Reporter};

/// The hosts that have pulled an image, with what they have got, and why an architecture has not got it.
pub(in crate::commands::compose) type PullOutcome = (Vec<(usize, Image)>, Option<Error>);

impl Deployer<'_> {
    /// Keeps the images that the containers of these services run, before a build. Any host may be the machine that builds.
    pub(crate) fn keep_images(
        &self,
        cluster: &ClusterSurvey,
        services: &[&ComposeService],
    ) -> Result<(), Error> {
        let kept = steps::try_map(&Vec::from_iter(cluster.hosts.iter().enumerate()), |(index, host)| {
            let running =
                services.iter().filter(|service| host.containers_of(&service.name).next().is_some());
            for image in running.filter_map(|service| host.survey()?.images.get(&service.image)) {
                self.logins.image_store(*index, &self.name)?.keep(image)?;
            }
            Ok(())
        });
        kept.map(drop)
    }

    /// Pulls images by their names. The outcomes have the order of the pulls.
    pub(crate) fn pull_all(
        &self,
        cluster: &ClusterSurvey,
        pulls: &[Pull<'_>],
        reporter: &Reporter,
    ) -> Vec<PullOutcome> {
        let on_host = |pull: &Pull<'_>, index: usize| {
            let name = pull.image.name;
            let store = self.logins.image_store(index, &self.name)?;
            if !cluster.hosts[index].containers().is_empty() {
                store.keep_named(name)?;
            }
            store.pull_as(name, name, pull.image.platform, None, reporter).map(|image| (index, image))
        };
        let in_group = |pull: &Pull<'_>, group: &PullGroup| {
            let mut results = steps::map(&group.hosts, |host| on_host(pull, *host));
            if results.iter().all(Result::is_err) {
                results.extend(group.spare.map(|host| on_host(pull, host)));
            }
            if results.iter().any(Result::is_ok) {
                for error in results.iter().filter_map(|result| result.as_ref().err()) {
                    reporter.warn(format!("{error}; that host gets a copy when it needs one"));
                }
                results.retain(Result::is_ok);
            }
            results.into_iter().collect::<Result<Vec<_>, Error>>()
        };
        steps::map(pulls, |pull| {
            let mut pulled = Vec::new();
            let mut first_error = None;
            for result in steps::map(&pull.groups, |group| in_group(pull, group)) {
                match result {
                    Ok(images) => pulled.extend(images),
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
            (pulled, first_error)
        })
    }

    /// Brings the hosts these images. Returns what the cluster has then.
    pub(super) fn deliver(
        &self,
        cluster: &ClusterSurvey,
        deliveries: &[Delivery<'_>],
        reporter: &Reporter,
    ) -> Result<ClusterSurvey, Error> {
        // The hosts that copy an image at the same time share its file.
        let files = Mutex::new(BTreeMap::<_, Weak<SavedImage>>::new());
        let save = |from: Holder, reference: &String| -> Result<_, Error> {
            let mut files = files.lock();
            let shared = files.entry((from, reference.clone())).or_default();
            if let Some(saved) = shared.upgrade() {
                return Ok(saved);
            }
            let docker = match from {
                Holder::User => self.image_builder.docker(&[])?,
                Holder::Host(from) => self.logins.host(from)?.docker(&[])?,
            };
            SavedImage::new(docker, reference).map(Arc::new).inspect(|saved| *shared = Arc::downgrade(saved))
        };
        let bring = |delivery: &Delivery<'_>| {
            let Delivery { name, platform, reference, .. } = delivery;
            let fingerprint = delivery.fingerprint.as_deref();
            let store = self.logins.image_store(delivery.host, &self.name)?;
            store.keep_named(name)?;
            match &delivery.source {
                // An image that is named by its digest cannot get that name in any other way.
                ImageSource::Copy { from, digest } if !name.contains('@') => {
                    if let Some(digest) = digest
                        && let Ok(image) = store.pull_as(digest, name, *platform, fingerprint, reporter)
                    {
                        return Ok(image);
                    }
                    reporter.say(&store.host.name, format!("preparing a copy of {name}"));
                    let image = store.bring(name, fingerprint, || {
                        save(*from, reference)?.send(&store.host, name, reporter)?;
                        // The classic store does not note when it has loaded an image, but when it has tagged one.
                        store.tag(reference, name)
                    })?;
                    if delivery.is_pulled {
                        store.mark_pulled(&image)?;
                    } else {
                        store.keep(&image)?;
                    }
                    store.arrived(name)
                }
                _ => store.pull_as(name, name, *platform, None, reporter),
            }
        };
        let by_host = Vec::from_iter(deliveries.chunk_by(|one, other| one.host == other.host));
        let arrived =
            steps::try_map(&by_host, |due| due.iter().map(bring).collect::<Result<Vec<_>, Error>>())?;
        let mut cluster = cluster.clone();
        for (delivery, image) in deliveries.iter().zip(arrived.concat()) {
            cluster.add_digest(delivery.host, delivery.name, &image);
            if let Access::Answered(survey) = &mut cluster.hosts[delivery.host].access {
                survey.images.insert(delivery.name.to_owned(), image);
            }
        }
        Ok(cluster)
    }
}
