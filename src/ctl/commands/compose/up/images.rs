//! Builds images, and brings them to the hosts that lack them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use overlay_deploy::compose::{
    Access, ClusterSurvey, ComposeService, Engine, Holder, Image, ImageSource, Project, ProjectPlan,
    PullPolicy,
};

use super::UpArgs;
use crate::commands::compose::failure;
use crate::commands::compose::hosts::{DOCKER, Host, Logins, capture};
use crate::commands::compose::source::Source;
use crate::commands::compose::steps::{self, Reporter};
use crate::error::Error;
use crate::subprocess;

/// The time between two reports of a copy.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The Docker that has the user's images: this machine's. If it has only Docker's command line, the first host builds.
pub(super) struct Workshop {
    first_host: Arc<Host>,
    is_local: bool,
}

impl Workshop {
    pub(super) fn find(first_host: Arc<Host>) -> Self {
        let (_, error) = subprocess::run(Command::new(DOCKER).arg("version"));
        Self { first_host, is_local: error.is_none() }
    }

    /// Builds and pulls what must be known before a plan. Returns the images for which a dry run has left that out.
    pub(super) fn prepare(
        &self,
        source: &Source<'_>,
        project: &Project,
        services: &BTreeSet<String>,
        args: &UpArgs,
        progress: &mut dyn Write,
    ) -> Result<BTreeSet<String>, Error> {
        let (mut built, mut pulled) = (Vec::new(), Vec::new());
        for service in project.services.values().filter(|service| services.contains(&service.name)) {
            let is_wanted = args.build || service.pull_policy == PullPolicy::Build;
            let is_made_here =
                project.services.values().any(|other| other.is_built && other.image == service.image);
            if service.is_built && (is_wanted || self.image(&service.image)?.is_none()) {
                built.push(service);
            } else if !is_made_here
                && (service.pull_policy == PullPolicy::Always
                    || args.pull == "always" && service.pull_policy != PullPolicy::Never)
            {
                pulled.push(service);
            }
        }
        if args.dry_run {
            return Ok(built.iter().chain(&pulled).map(|service| service.image.clone()).collect());
        }
        let host = &self.first_host;
        if !built.is_empty() {
            let script = r#"docker info -f '{"Architecture": {{json .Architecture}}}'"#;
            let engine: Engine = host.parse(&host.script("ask its Docker", script, &[])?)?;
            source.build(&Vec::from_iter(built.iter().map(|service| service.name.as_str())), |command| {
                if std::env::var_os("DOCKER_DEFAULT_PLATFORM").is_none()
                    && built.iter().all(|it| it.platform.is_none())
                {
                    command.env("DOCKER_DEFAULT_PLATFORM", format!("linux/{}", engine.image_architecture()));
                }
                self.lend(command)
            })?;
        }
        Reporter::show(progress, |reporter| {
            steps::try_map(&pulled, |it| pull(host, it, &it.image, reporter))
        })?;
        Ok(BTreeSet::new())
    }

    /// Those of the project's images that are the user's.
    pub(super) fn images(&self, project: &Project) -> Result<BTreeMap<String, Image>, Error> {
        let mut images = BTreeMap::new();
        for service in project.services.values().filter(|service| self.is_local || service.is_built) {
            images.extend(self.image(&service.image)?.map(|image| (service.image.clone(), image)));
        }
        Ok(images)
    }

    fn image(&self, name: &str) -> Result<Option<Image>, Error> {
        if !self.is_local {
            return self.first_host.image(name);
        }
        let mut inspect = Command::new(DOCKER);
        let json =
            capture(inspect.args(["image", "inspect", "--format={{json .}}", "--", name]), &mut |_| Ok(()));
        Ok(json.ok().and_then(|json| serde_json::from_str(&json).ok()))
    }

    fn lend(&self, command: &mut Command) -> Result<(), Error> {
        if self.is_local { Ok(()) } else { self.first_host.lend_docker(command).map(drop) }
    }
}

/// Brings each host the images that it lacks. Returns what the cluster has then.
pub(super) fn distribute(
    logins: &Logins<'_>,
    workshop: &Workshop,
    cluster: &ClusterSurvey,
    plan: &ProjectPlan<'_>,
    reporter: &Reporter,
) -> Result<ClusterSurvey, Error> {
    let mut needs: BTreeMap<usize, BTreeMap<&str, (&ComposeService, &ImageSource)>> = BTreeMap::new();
    for service in &plan.services {
        for (host, on_host) in service.hosts.iter().filter(|(_, it)| it.image != ImageSource::Present) {
            needs.entry(*host).or_default().insert(&service.service.image, (service.service, &on_host.image));
        }
    }
    let needs = Vec::from_iter(needs);
    let arrived = steps::try_map(&needs, |(index, images)| {
        let host = logins.host(*index)?;
        let bring = |(service, source): &(&ComposeService, &ImageSource)| {
            let name = &service.image;
            match source {
                // An image that is named by its digest cannot get that name in any other way.
                ImageSource::Copy { from, digest } if !name.contains('@') => {
                    if digest.as_ref().is_none_or(|digest| pull(&host, service, digest, reporter).is_err()) {
                        let mut save = Command::new(DOCKER);
                        match from {
                            Holder::User => workshop.lend(&mut save)?,
                            Holder::Host(from) => _ = logins.host(*from)?.lend_docker(&mut save)?,
                        }
                        copy(save, &host, name, reporter)?;
                    }
                }
                _ => pull(&host, service, name, reporter)?,
            }
            let image =
                host.image(name)?.ok_or_else(|| host.error(&format!("find {name}"), "it has not arrived"))?;
            Ok((name.clone(), image))
        };
        images.values().map(bring).collect::<Result<Vec<_>, Error>>()
    })?;
    let mut cluster = cluster.clone();
    for ((index, _), images) in needs.iter().zip(arrived) {
        if let Access::Answered(survey) = &mut cluster.hosts[*index].access {
            survey.images.extend(images);
        }
    }
    Ok(cluster)
}

/// Lets a host pull an image with this machine's credentials, and gives the image the service's name for it.
fn pull(host: &Host, service: &ComposeService, reference: &str, reporter: &Reporter) -> Result<(), Error> {
    let name = &service.image;
    reporter.say(&host.name, format!("pulling {name}"));
    let mut command = Command::new(DOCKER);
    host.lend_docker(&mut command)?.env_remove("DOCKER_DEFAULT_PLATFORM").args(["pull", "--quiet"]);
    command
        .args(service.platform.iter().map(|platform| format!("--platform={platform}")))
        .args(["--", reference]);
    capture(&mut command, &mut |_| Ok(())).map_err(|cause| {
        let hint = "check the name; run `docker login` on this machine; or pull, build or load the image here, and it is copied";
        failure(format!("{}: cannot pull {name}: {cause}", host.name), hint)
    })?;
    // That also makes it the newest one of this name.
    if name.contains('@') {
        Ok(())
    } else {
        host.run("name an image", &["docker", "tag", "--", reference, name]).map(drop)
    }
}

fn copy(mut save: Command, host: &Host, name: &str, reporter: &Reporter) -> Result<(), Error> {
    reporter.say(&host.name, format!("copying {name}"));
    // Without a tag, Docker saves all images of the repository.
    let tag = if name.rsplit('/').next().is_some_and(|last| last.contains(':')) { "" } else { ":latest" };
    save.args(["save", "--", &format!("{name}{tag}")]).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = save.spawn().map_err(|error| host.error(&format!("get {name}"), &error.to_string()))?;
    let loaded = host.feed(&format!("load {name}"), &["docker", "load", "--quiet"], &mut |input| {
        let (mut archive, mut bytes, mut told) = (child.stdout.take(), 0, Instant::now());
        while let Some(archive) = &mut archive {
            match std::io::copy(&mut archive.take(1 << 20), input)? {
                0 => break,
                length => bytes += length,
            }
            if told.elapsed() > REPORT_INTERVAL {
                reporter.say(&host.name, format!("copying {name}: {} MB so far", bytes / 1_000_000));
                told = Instant::now();
            }
        }
        Ok(())
    });
    child.wait()?;
    loaded.map(drop)
}
