//! Pulls, names and keeps the images of one host. Before a name moves, its image gets a tag of ours: the containerd store may
//! drop an image without a name, also while a container runs it.

use std::sync::Arc;

use overlay_deploy::compose::{Image, ImageTags};

use super::Logins;
use super::host::Host;
use crate::error::{Error, failure};
use crate::shell::process::capture;
use crate::steps::Reporter;

/// The images that a project has on one host.
pub(in crate::commands::compose) struct ImageStore<'a> {
    pub(crate) host: Arc<Host>,
    pub(crate) project: &'a str,
}

impl Logins<'_> {
    pub(crate) fn image_store<'a>(&self, index: usize, project: &'a str) -> Result<ImageStore<'a>, Error> {
        Ok(ImageStore { host: self.host(index)?, project })
    }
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
        let host = &self.host;
        reporter.say(&host.name, format!("pulling {name}"));
        let mut command = host.docker(&["pull", "--quiet"])?;
        command.env_remove("DOCKER_DEFAULT_PLATFORM");
        command.args(platform.map(|platform| format!("--platform={platform}"))).args(["--", reference]);
        capture(&mut command, &mut |_| Ok(())).map_err(|cause| {
            let hint = "check the name; run `docker login` on this machine; or pull, build or load the image here, and it is copied";
            host.silence().unwrap_or_else(|| failure(format!("{}: cannot pull {name}: {cause}", host.name), hint))
        })?;
        let image = self.arrived(reference)?;
        self.mark_pulled(&image).map(|()| image)
    }

    pub(crate) fn mark_pulled(&self, image: &Image) -> Result<(), Error> {
        self.tag(&image.id, &ImageTags::of(self.project).pulled(&image.fingerprint()))
    }

    /// Pulls an image, and makes it the newest one of its name.
    pub(crate) fn pull_as(
        &self,
        reference: &str,
        name: &str,
        platform: Option<&str>,
        fingerprint: Option<&str>,
        reporter: &Reporter,
    ) -> Result<Image, Error> {
        self.bring(name, fingerprint, || self.tag(&self.pull(reference, name, platform, reporter)?.id, name))
    }

    /// Lets `transfer` put an image under a name. If that lacks the expected fingerprint, the name gets its former meaning back.
    pub(crate) fn bring(
        &self,
        name: &str,
        fingerprint: Option<&str>,
        transfer: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Image, Error> {
        let former = self.host.image(name)?;
        transfer()?;
        let image = self.arrived(name)?;
        if fingerprint.is_some_and(|expected| expected != image.fingerprint()) {
            match former {
                Some(former) => self.tag(&former.id, name)?,
                None => _ = self.host.run("remove an image", &["docker", "rmi", "--", name])?,
            }
            let cause = format!(
                "{}: the {name} that has arrived is not the one that its source has shown",
                self.host.name
            );
            return Err(failure(
                cause,
                "build, pull or load the image on this machine, and run the command again",
            ));
        }
        let tags = ImageTags::of(self.project);
        if former.is_none_or(|former| former.has_tag(&tags.named(&former.fingerprint(), name))) {
            self.tag(&image.id, &tags.named(&image.fingerprint(), name))?;
        }
        Ok(image)
    }

    pub(crate) fn arrived(&self, name: &str) -> Result<Image, Error> {
        self.host.image(name)?.ok_or_else(|| self.host.error(&format!("find {name}"), "it has not arrived"))
    }
}
