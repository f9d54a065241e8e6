//! Pulls images, and brings them to the hosts that lack them. Before a name moves, its image gets a tag of ours: the containerd
//! store may drop an image without a name, also while a container runs it.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, Weak};

use overlay_deploy::compose::{
    Access, ClusterSurvey, ComposeService, Delivery, Holder, Image, ImageSource, ImageTags, Pull, PullGroup,
};
use parking_lot::Mutex;

use super::saved::SavedImage;
use super::workshop::Workshop;
use crate::commands::compose::hosts::{DOCKER, Host, Logins};
use crate::error::{Error, failure};
use crate::shell::process::capture;
use crate::steps::{self, Reporter};

/// The hosts that have pulled an image, with what they have got, and why an architecture has not got it.
pub(in crate::commands::compose) type PullOutcome = (Vec<(usize, Image)>, Option<Error>);

/// The images that a project has on one host.
pub(in crate::commands::compose) struct ImageStore<'a> {
    pub(crate) host: &'a Host,
    pub(crate) project: &'a str,
}

impl ImageStore<'_> {
    /// Keeps an image for a failed release and for a rollback. Each new tag makes an image look newer, so it gets only one.
    pub(crate) fn keep(&self, image: &Image) -> Result<(), Error> {
        let tags = ImageTags::of(self.project);
        let fingerprint = image.fingerprint();
        let first = tags.kept(&fingerprint);
        let twin = tags.twin(&fingerprint, &image.id);
        if image.has_tag(&first) || image.has_tag(&twin) {
            return Ok(());
        }
        let script = r#"if docker image inspect "$2" >/dev/null 2>&1; then tag=$3; else tag=$2; fi; docker tag "$1" "$tag""#;
        self.host.script("keep an image", script, &[&image.id, &first, &twin]).map(drop)
    }

    /// Keeps the image that has a name, if there is one.
    pub(crate) fn keep_named(&self, name: &str) -> Result<(), Error> {
        self.host.image(name)?.map_or(Ok(()), |image| self.keep(&image))
    }

    /// Gives an image a name. A name with a digest cannot be given.
    pub(crate) fn tag(&self, image: &str, name: &str) -> Result<(), Error> {
        if name.contains('@') {
            return Ok(());
        }
        self.host.run(&format!("name an image {name}"), &["docker", "tag", "--", image, name]).map(drop)
    }

    /// Pulls an image with this machine's credentials. `name` is what messages call it.
    pub(crate) fn pull(
        &self,
        reference: &str,
        name: &str,
        platform: Option<&str>,
        reporter: &Reporter,
    ) -> Result<Image, Error> {
        let host = self.host;
        reporter.say(&host.name, format!("pulling {name}"));
        let mut command = Command::new(DOCKER);
        host.lend_docker(&mut command)?.env_remove("DOCKER_DEFAULT_PLATFORM").args(["pull", "--quiet"]);
        command.args(platform.map(|platform| format!("--platform={platform}"))).args(["--", reference]);
        capture(&mut command, &mut |_| Ok(())).map_err(|cause| {
            let hint = "check the name; run `docker login` on this machine; or pull, build or load the image here, and it is copied";
            host.silence().unwrap_or_else(|| failure(format!("{}: cannot pull {name}: {cause}", host.name), hint))
        })?;
        let image = self.arrived(reference)?;
        self.mark_pulled(&image).map(|()| image)
    }

    fn mark_pulled(&self, image: &Image) -> Result<(), Error> {
        self.tag(&image.id, &ImageTags::of(self.project).pulled(&image.fingerprint()))
    }

    /// Pulls an image, and makes it the newest one of its name.
    fn pull_as(
        &self,
        reference: &str,
        name: &str,
        platform: Option<&str>,
        reporter: &Reporter,
    ) -> Result<Image, Error> {
        let image = self.pull(reference, name, platform, reporter)?;
        self.tag(&image.id, name)?;
        self.arrived(name)
    }

    fn arrived(&self, name: &str) -> Result<Image, Error> {
        self.host.image(name)?.ok_or_else(|| self.host.error(&format!("find {name}"), "it has not arrived"))
    }
}

/// Keeps the images that the containers of these services run, before a build. Any host may be the machine that builds.
pub(in crate::commands::compose) fn keep_all(
    logins: &Logins<'_>,
    project: &str,
    cluster: &ClusterSurvey,
    services: &[&ComposeService],
) -> Result<(), Error> {
    let kept = steps::try_map(&Vec::from_iter(cluster.hosts.iter().enumerate()), |(index, host)| {
        let running = services.iter().filter(|service| host.containers_of(&service.name).next().is_some());
        for image in running.filter_map(|service| host.survey()?.images.get(&service.image)) {
            ImageStore { host: &*logins.host(*index)?, project }.keep(image)?;
        }
        Ok(())
    });
    kept.map(drop)
}

/// Pulls images by their names. The outcomes have the order of the pulls.
pub(in crate::commands::compose) fn pull_all(
    logins: &Logins<'_>,
    project: &str,
    cluster: &ClusterSurvey,
    pulls: &[Pull<'_>],
    reporter: &Reporter,
) -> Vec<PullOutcome> {
    let on_host = |pull: &Pull<'_>, index: usize| {
        let host = logins.host(index)?;
        let name = pull.image.name;
        let store = ImageStore { host: &host, project };
        if !cluster.hosts[index].containers().is_empty() {
            store.keep_named(name)?;
        }
        store.pull_as(name, name, pull.image.platform, reporter).map(|image| (index, image))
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
    logins: &Logins<'_>,
    workshop: &Workshop,
    project: &str,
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
        let mut docker = Command::new(DOCKER);
        match from {
            Holder::User => workshop.lend(&mut docker)?,
            Holder::Host(from) => _ = logins.host(from)?.lend_docker(&mut docker)?,
        }
        SavedImage::new(docker, reference).map(Arc::new).inspect(|saved| *shared = Arc::downgrade(saved))
    };
    let bring = |Delivery { host, name, platform, source, reference, is_pulled }: &Delivery<'_>| {
        let host = logins.host(*host)?;
        let store = ImageStore { host: &host, project };
        store.keep_named(name)?;
        match source {
            // An image that is named by its digest cannot get that name in any other way.
            ImageSource::Copy { from, digest } if !name.contains('@') => {
                if let Some(Ok(image)) =
                    digest.as_ref().map(|it| store.pull_as(it, name, *platform, reporter))
                {
                    return Ok(image);
                }
                reporter.say(&host.name, format!("preparing a copy of {name}"));
                save(*from, reference)?.send(&host, name, reporter)?;
                // The classic store does not note when it has loaded an image, but when it has tagged one.
                store.tag(reference, name)?;
                let image = store.arrived(name)?;
                if *is_pulled {
                    store.mark_pulled(&image)?;
                } else {
                    store.keep(&image)?;
                }
                store.arrived(name)
            }
            _ => store.pull_as(name, name, *platform, reporter),
        }
    };
    let by_host = Vec::from_iter(deliveries.chunk_by(|one, other| one.host == other.host));
    let arrived = steps::try_map(&by_host, |due| due.iter().map(bring).collect::<Result<Vec<_>, Error>>())?;
    let mut cluster = cluster.clone();
    for (delivery, image) in deliveries.iter().zip(arrived.concat()) {
        if let Access::Answered(survey) = &mut cluster.hosts[delivery.host].access {
            survey.images.insert(delivery.name.to_owned(), image);
        }
    }
    Ok(cluster)
}
