//! `compose build`: builds images where `up` would. No container changes.

use std::collections::BTreeSet;
use std::io;

use clap::Args;
use overlay_deploy::compose::{ClusterSurvey, ImageRequest, Renewal, UpOptions};

use super::source::Source;
use super::up::Deployer;
use super::{Invocation, count};
use crate::error::{Error, failure};
use crate::output::warn;
use crate::steps::Reporter;

#[derive(Debug, Args)]
pub(super) struct BuildArgs {
    /// Build only the images of these services
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// Also build those of the services that the named ones depend on
    #[arg(long)]
    with_dependencies: bool,
    /// Variable of the build; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    build_arg: Vec<String>,
    /// Build without the cache
    #[arg(long)]
    no_cache: bool,
    /// Pull newer versions of the base images
    #[arg(long)]
    pull: bool,
    /// Push the images to their registries
    #[arg(long)]
    push: bool,
    /// SSH agent or key that the build may use, such as "default"
    #[arg(long, value_name = "ID[=PATH]")]
    ssh: Option<String>,
    /// Builder of Buildx to use
    #[arg(long, value_name = "NAME")]
    builder: Option<String>,
    /// Print only warnings and errors
    #[arg(short, long)]
    quiet: bool,
}

impl BuildArgs {
    /// The options that Compose gets.
    fn for_compose(&self) -> Vec<String> {
        let flags =
            [("no-cache", self.no_cache), ("pull", self.pull), ("push", self.push), ("quiet", self.quiet)];
        let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| format!("--{flag}"));
        flags
            .chain(self.build_arg.iter().map(|variable| format!("--build-arg={variable}")))
            .chain(self.ssh.iter().map(|key| format!("--ssh={key}")))
            .chain(self.builder.iter().map(|builder| format!("--builder={builder}")))
            .collect()
    }
}

pub(super) fn run(invocation: Invocation<'_>, args: &BuildArgs) -> Result<(), Error> {
    let Invocation { client, source, out, progress } = invocation;
    let source = Source::find(source)?;
    let project = &source.read_for(&args.services, progress)?;
    let services =
        project.select(&args.services, args.with_dependencies).map_err(|error| source.blame(&error))?;
    let built =
        Vec::from_iter(project.services.values().filter(|it| it.is_built && services.contains(&it.name)));
    if built.is_empty() {
        return warn(&["none of the services has the setting build".to_owned()], progress);
    }
    let deployer = Deployer::open(client, &project.name, false, progress)?;
    // Other services may use the same images.
    let all = UpOptions { services: project.services.keys().cloned().collect(), ..UpOptions::default() };
    let mut cluster = ClusterSurvey::default();
    Reporter::show(progress, |_| {
        deployer.ask(project, &all, &mut cluster)?;
        deployer.keep_images(&cluster, &built)
    })?;
    let request = ImageRequest { build: true, ..ImageRequest::default() };
    let mut builds = Renewal::new(project, &cluster, &all).builds(&cluster, request);
    builds.iter_mut().for_each(|build| build.services.retain(|it| services.contains(&it.name)));
    builds.retain(|build| !build.services.is_empty());
    if builds.is_empty() {
        return Err(failure("no host tells its architecture", "`overlayctl compose ps` shows why"));
    }
    let progress = if args.quiet { &mut io::sink() } else { progress };
    deployer.image_builder.build(&source, project, &builds, &args.for_compose(), progress)?;
    let names = BTreeSet::from_iter(built.iter().map(|service| &service.image));
    for name in &names {
        deployer.image_builder.mark_built(&project.name, name, !args.build_arg.is_empty())?;
    }
    if !args.quiet {
        writeln!(out, "Built {}. `overlayctl compose up` deploys what is new.", count(names.len(), "image"))?;
    }
    Ok(())
}
