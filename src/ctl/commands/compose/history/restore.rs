//! Puts the files and images of a release back in their places, so that the ordinary rollout finds them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use overlay_deploy::compose::{
    ClusterSurvey, Holder, Image, ImageTags, KeptImage, ProjectPlan, ReleasePart, UpOptions, path_in,
};

use super::Archive;
use crate::error::{Error, failure};
use crate::steps::{self, Reporter};

const HINT: &str = "run `overlayctl compose up` with the sources of that release";

/// The images of a release that get their names back, each with its host and that name.
pub(in crate::commands::compose) type Renames = Vec<(usize, String, Image)>;

impl Archive<'_> {
    /// Lets each name in `cluster` stand for the release's image, on the hosts that have that. If none has it, one pulls it by its
    /// digest; a dry run only names it in `options`.
    pub(crate) fn find_images(
        &self,
        part: &ReleasePart,
        cluster: &mut ClusterSurvey,
        options: &mut UpOptions,
        is_dry_run: bool,
        reporter: &Reporter,
    ) -> Result<Renames, Error> {
        let mut renames = Vec::new();
        // A name with a digest never stands for another image.
        for kept in part.images().into_iter().filter(|kept| !kept.name.contains('@')) {
            let is_suited = |host: &usize| cluster.architecture(*host) == Some(kept.architecture.as_str());
            let hosts = Vec::from_iter((0..cluster.hosts.len()).filter(is_suited));
            let named = |host: usize| {
                let image = cluster.hosts[host].survey()?.images.get(&kept.name)?;
                (image.fingerprint() == kept.fingerprint).then(|| image.clone())
            };
            let tag = ImageTags::of(self.project).kept(&kept.fingerprint);
            let found = steps::try_map(&hosts, |host| match named(*host) {
                Some(image) => Ok(Some((*host, image, false))),
                None => {
                    let image = self.logins.host(*host)?.image(&tag)?;
                    Ok(image.filter(|it| it.fingerprint() == kept.fingerprint).map(|it| (*host, it, true)))
                }
            })?;
            let mut found = Vec::from_iter(found.into_iter().flatten());
            if let Some(first) = hosts.first().filter(|_| found.is_empty()) {
                if is_dry_run && kept.digest.is_some() {
                    options.unknown_images.insert(kept.name.clone());
                    continue;
                }
                found.push((*first, self.pull(*first, kept, reporter)?, true));
            }
            for (host, image, lacks_name) in found {
                cluster.choose(Holder::Host(host), &kept.name, &image);
                renames.extend(lacks_name.then(|| (host, kept.name.clone(), image)));
            }
        }
        Ok(renames)
    }

    fn pull(&self, host: usize, kept: &KeptImage, reporter: &Reporter) -> Result<Image, Error> {
        let lost = format!("no host that answers has the image that {} was then", kept.name);
        let digest = kept.digest.as_ref().ok_or_else(|| failure(&lost, HINT))?;
        let store = self.logins.image_store(host, self.project)?;
        let pulled = store.pull(digest, &kept.name, kept.platform.as_deref(), reporter);
        let image = pulled.map_err(|error| failure(format!("{lost}, and {error}"), HINT))?;
        if image.fingerprint() != kept.fingerprint {
            return Err(failure(format!("{lost}, and {digest} is another one"), HINT));
        }
        store.keep(&image).map(|()| image)
    }

    /// Checks that the hosts have the copies of the services that start.
    pub(crate) fn check_files(&self, cluster: &ClusterSurvey, plan: &ProjectPlan<'_>) -> Result<(), Error> {
        let starting = plan.services.iter().filter(|it| it.recipients().next().is_some());
        let copy = |path: &Path| (path.to_owned(), cluster.copies.get(path).map_or("", String::as_str));
        let copies = starting.flat_map(|it| it.service.copies()).map(|(path, _)| copy(path));
        let mut needed = copies.chain(edited(plan).into_iter().map(|((_, sum), path)| (path, sum)));
        needed.find(|(_, name)| self.holder(name).is_none()).map_or(Ok(()), |(path, _)| {
            Err(failure(format!("no host that answers has {} as it was then", path.display()), HINT))
        })
    }

    /// Gives the images their names back.
    pub(crate) fn restore_names(&self, renames: &Renames) -> Result<(), Error> {
        for (host, name, image) in renames {
            let store = self.logins.image_store(*host, self.project)?;
            store.keep_named(name)?;
            store.tag(&image.id, name)?;
        }
        Ok(())
    }

    /// Gives the hosts the copies of the services that start there.
    pub(crate) fn restore_files(
        &self,
        cluster: &ClusterSurvey,
        plan: &ProjectPlan<'_>,
        reporter: &Reporter,
    ) -> Result<(), Error> {
        let mut copies = BTreeSet::new();
        for service in &plan.services {
            for (host, _) in service.recipients() {
                let of_service = service.service.copies().filter_map(|(path, _)| cluster.copies.get(path));
                copies.extend(of_service.map(|copy| (host, copy)));
            }
        }
        for (index, copy) in copies {
            let release_store = self.release_store(index)?;
            if !release_store.unpack(copy)? {
                self.fetch(index, copy, reporter)?;
                release_store.unpack(copy)?;
            }
        }
        // The service may have moved since the edit.
        for (index, sum) in edited(plan).into_keys() {
            if !self.release_store(index)?.copies.contains(sum) {
                self.fetch(index, sum, reporter)?;
            }
        }
        Ok(())
    }

    fn fetch(&self, index: usize, copy: &str, reporter: &Reporter) -> Result<(), Error> {
        let from = self.holder(copy).ok_or_else(|| failure("no host has the release's files", HINT))?;
        let (store, holder) = (self.release_store(index)?, self.release_store(from)?);
        reporter.say(&store.host.name, format!("copying the release's files from {}", holder.host.name));
        store.fetch(copy, holder, self.trusted.contains(&from))
    }

    fn holder(&self, copy: &str) -> Option<usize> {
        self.release_stores.iter().position(|release_store| {
            release_store.as_ref().is_ok_and(|release_store| release_store.copies.contains(copy))
        })
    }
}

/// The files that a plan writes into writable mounts, by their hosts and sums.
fn edited<'p>(plan: &'p ProjectPlan<'_>) -> BTreeMap<(usize, &'p str), PathBuf> {
    let mut files = BTreeMap::new();
    for (host, on_host) in plan.services.iter().flat_map(|service| &service.hosts) {
        for folder in &on_host.folders {
            let contents = folder.edit.iter().flat_map(|edit| edit.files.contents());
            files.extend(contents.map(|(path, sum)| ((*host, sum), path_in(&folder.origin, path))));
        }
    }
    files
}
