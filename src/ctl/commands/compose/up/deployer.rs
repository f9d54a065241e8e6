//! The steps before a rollout, which all commands share that start containers.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Arc;
use std::time::SystemTime;

use overlay_api::model::{Firewall, Level};
use overlay_api::routes;
use overlay_deploy::compose::{
    Access, ClusterSurvey, Delivery, Holder, ImageRequest, ImageSource, Project, ProjectPlan, PullPolicy,
    Renewal, UpOptions, deliveries, passed_over, plan, record_of,
};

use super::copies;
use super::image_builder::ImageBuilder;
use crate::client::Client;
use crate::commands::compose::hosts::{Host, Logins, check_access, foreign_note, look_into_images};
use crate::commands::compose::lock::ProjectLock;
use crate::commands::compose::policies;
use crate::commands::compose::source::Source;
use crate::error::Error;
use crate::output::printable;
use crate::steps::Reporter;

/// The logins, the lock and the image builder of a command that changes a project.
pub(in crate::commands::compose) struct Deployer<'a> {
    /// The project's lock. It is the first field, so that it is released while the logins last.
    pub(crate) lock: Option<ProjectLock>,
    /// A manager. Without a lock, any agent does if no manager answers.
    pub(crate) manager: Arc<Host>,
    pub(crate) image_builder: ImageBuilder,
    pub(crate) logins: Logins<'a>,
    /// The project's name.
    pub(crate) name: String,
}

impl<'a> Deployer<'a> {
    pub(crate) fn open(
        client: &'a Client,
        project: &str,
        takes_lock: bool,
        progress: &mut dyn Write,
    ) -> Result<Self, Error> {
        let mut logins = Logins::new(client)?;
        let manager = if takes_lock { logins.manager()? } else { logins.query_host()? };
        let lock = takes_lock.then(|| ProjectLock::take(&manager, project, progress)).transpose()?;
        // The command that had the lock may have changed the footprints.
        logins.refresh()?;
        Ok(Self {
            lock,
            manager,
            image_builder: ImageBuilder::new(logins.host(0)?),
            logins,
            name: project.to_owned(),
        })
    }

    /// The lock of a command that is no dry run.
    pub(crate) fn held_lock(&self) -> &ProjectLock {
        self.lock.as_ref().expect("the command has taken the lock")
    }

    /// Corrects a project by what its hosts have, if the file alone does not tell where its data is, or whose its addresses are.
    pub(crate) fn settle(
        &self,
        source: &Source<'_>,
        mut project: Project,
        progress: &mut dyn Write,
    ) -> Result<Project, Error> {
        if project.may_use_floating_ips() {
            let rows = self.manager.call(routes::LIST_FLOATING.request())?;
            let floating = rows.into_iter().flat_map(|row| row.address.ips).collect();
            project = project.with_floating_ips(&floating).map_err(|error| source.blame(&error))?;
        }
        if !project.depends_on_hosts() {
            return Ok(project);
        }
        let hosts = Reporter::show(progress, |_| self.logins.survey(&project.name, Some(&project)))?;
        project.settled(&hosts).map_err(|error| source.blame(&error))
    }

    /// Finds out all that a plan needs, also of the user's files.
    pub(crate) fn survey(
        &self,
        source: &Source<'_>,
        project: &Project,
        options: &UpOptions,
        progress: &mut dyn Write,
    ) -> Result<ClusterSurvey, Error> {
        let copies =
            copies::fingerprints(project, &options.services).map_err(|error| source.blame(&error))?;
        let mut cluster = ClusterSurvey { copies, ..ClusterSurvey::default() };
        self.look(project, options, &mut cluster, progress).map(|()| cluster)
    }

    /// Asks for the user's images, and then as [`Deployer::ask`] does.
    pub(crate) fn look(
        &self,
        project: &Project,
        options: &UpOptions,
        cluster: &mut ClusterSurvey,
        progress: &mut dyn Write,
    ) -> Result<(), Error> {
        Reporter::show(progress, |reporter| {
            cluster.images = self.image_builder.images(project, reporter)?;
            self.ask(project, options, cluster)
        })
    }

    /// Asks the cluster, and its hosts.
    pub(crate) fn ask(
        &self,
        project: &Project,
        options: &UpOptions,
        cluster: &mut ClusterSurvey,
    ) -> Result<(), Error> {
        let manager = &*self.manager;
        cluster.seed = crate::commands::secret()?;
        cluster.is_encrypted = project.needs_encryption()
            && manager.call(routes::ENCRYPTION_PROGRESS.request())?.state == overlay_api::EncryptionState::On;
        cluster.lacks_nat64 =
            project.needs_nat64() && manager.call(routes::STATUS.request())?.level < Some(Level::EIGHTH);
        cluster.networks =
            manager.call(routes::LIST_NETWORKS.request())?.into_iter().map(Into::into).collect();
        cluster.services = manager.services()?;
        cluster.endpoints =
            manager.call(routes::LIST_ENDPOINTS.request())?.into_iter().map(|row| row.endpoint).collect();
        cluster.policies = policies::all(manager)?.into_iter().map(|row| row.policy).collect();
        cluster.hosts = self.logins.survey(&project.name, Some(project))?;
        cluster.digests = record_of(&project.name, &cluster.hosts).images;
        self.ask_further(project, options, cluster)
    }

    /// Asks further hosts until a plan needs no more.
    fn ask_further(
        &self,
        project: &Project,
        options: &UpOptions,
        cluster: &mut ClusterSurvey,
    ) -> Result<(), Error> {
        let services = Vec::from_iter(options.services.iter().cloned());
        loop {
            check_access(&cluster.hosts, Some(project), &services)?;
            let unasked = (0..cluster.hosts.len())
                .filter(|host| matches!(cluster.hosts[*host].access, Access::Unasked));
            let needed: Vec<usize> = plan(project, cluster, options)
                .map_or(unasked.collect(), |it| it.unasked.into_iter().collect());
            if needed.is_empty() {
                return Ok(());
            }
            self.logins.ask(&project.name, Some(project), &mut cluster.hosts, &needed);
        }
    }

    /// Pulls and builds what must be known before a plan. A dry run only names those images in `options`.
    pub(crate) fn renew(
        &self,
        source: &Source<'_>,
        project: &Project,
        options: &mut UpOptions,
        cluster: &mut ClusterSurvey,
        request: ImageRequest,
        progress: &mut dyn Write,
    ) -> Result<(), Error> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let renewal = Renewal::new(project, cluster, options);
        let pulls = renewal.pulls_of_up(cluster, request, now.try_into().unwrap_or_default());
        if request.is_dry_run {
            let built = renewal.builds(cluster, request).into_iter().flat_map(|build| build.services);
            let built = built.map(|service| service.image.as_str());
            let pulled = pulls.iter().map(|pull| pull.image.name);
            options.unknown_images.extend(built.chain(pulled).map(str::to_owned));
            return Ok(());
        }
        let mut renewed = Vec::new();
        Reporter::show(progress, |reporter| {
            let outcomes = self.pull_all(cluster, &pulls, reporter);
            for (pull, (pulled, error)) in pulls.iter().zip(outcomes) {
                let name = pull.image.name;
                renewed.extend(pulled.into_iter().map(|(host, image)| (Holder::Host(host), name, image)));
                match error {
                    Some(error) if pull.image.is_built => reporter.warn(error.to_string()),
                    Some(error) => return Err(error),
                    None => {}
                }
            }
            Ok(())
        })?;
        renewed.iter().for_each(|(holder, name, image)| cluster.choose(*holder, name, image));

        let builds = renewal.builds(cluster, request);
        let built = Vec::from_iter(builds.iter().flat_map(|build| build.services.iter().copied()));
        let unasked = built.iter().filter(|it| !request.build && it.pull_policy != PullPolicy::Build);
        for name in
            BTreeSet::from_iter(unasked.map(|it| &it.image).filter(|it| cluster.images.contains_key(*it)))
        {
            let why = "may be older than the deployed one, or is not for the architecture of all its hosts";
            writeln!(progress, "this machine's {} {why}", printable(name))?;
        }
        if !built.is_empty() {
            self.keep_images(cluster, &built)?;
            self.image_builder.build(source, project, &builds, &[], progress)?;
        }
        for name in built.iter().map(|service| service.image.as_str()) {
            renewed.extend(
                self.image_builder.image(&project.name, name)?.map(|image| (Holder::User, name, image)),
            );
        }
        if !renewed.is_empty() {
            // That may have taken long, and this machine may be one of the hosts.
            self.look(project, options, cluster, progress)?;
            renewed.iter().for_each(|(holder, name, image)| cluster.choose(*holder, name, image));
        }
        Ok(())
    }

    /// Makes a plan, and checks it against what only the agents know.
    pub(crate) fn plan<'p>(
        &self,
        source: &Source<'_>,
        project: &'p Project,
        cluster: &'p ClusterSurvey,
        options: &'p UpOptions,
    ) -> Result<ProjectPlan<'p>, Error> {
        let mut plan = plan(project, cluster, options).map_err(|error| source.blame(&error))?;
        plan.notes.extend(cluster.hosts.iter().filter_map(foreign_note));
        if options.unknown_images.is_empty() {
            plan.notes.extend(passed_over(project, cluster, &plan));
        }
        let is_upgraded =
            cluster.hosts.iter().all(|host| Level::of_version(&host.node.version) >= Level::EIGHTH);
        check_ports(&self.manager, source, &mut plan, is_upgraded)?;
        policies::check(&self.manager, &plan.policies).map(|()| plan)
    }

    /// Brings each host the images that it lacks. Returns what the cluster has then.
    pub(crate) fn distribute(
        &self,
        project: &Project,
        cluster: &ClusterSurvey,
        options: &UpOptions,
        first_plan: &ProjectPlan<'_>,
        reporter: &Reporter,
    ) -> Result<ClusterSurvey, Error> {
        let deliver = |cluster: &ClusterSurvey, needs: &[Delivery<'_>]| {
            let mut cluster = self.deliver(cluster, needs, reporter)?;
            for index in needs.iter().map(|need| need.host).collect::<BTreeSet<_>>() {
                look_into_images(&*self.logins.host(index)?, project, &mut cluster.hosts[index])?;
            }
            Ok::<_, Error>(cluster)
        };
        let needs = deliveries(project, cluster, first_plan);
        let mut cluster = deliver(cluster, &needs)?;
        // What one host has pulled counts before what a worker had under the name.
        if needs.iter().any(|need| need.source == ImageSource::Registry)
            && let Ok(second_plan) = plan(project, &cluster, options)
        {
            cluster = deliver(&cluster, &deliveries(project, &cluster, &second_plan))?;
        }
        // An image may turn out to have a volume, whose data any host could have.
        self.ask_further(project, options, &mut cluster)?;
        Ok(cluster)
    }
}

/// Checks that no program of any host has a port that the project is about to open, and notes the firewalls that close one.
fn check_ports(
    manager: &Host,
    source: &Source<'_>,
    plan: &mut ProjectPlan<'_>,
    is_upgraded: bool,
) -> Result<(), Error> {
    for service in plan.services.iter().filter(|service| !service.new_ports.is_empty()) {
        match manager.call(routes::CHECK_PORTS.request(&service.new_ports)) {
            Ok(warnings) => plan.notes.extend(warnings),
            Err(Error::Api(error)) => {
                let hint =
                    "publish another port, or keep this one on its host with an address or `mode: host`";
                return Err(source.blame(&service.service.error("ports", error, hint)));
            }
            Err(error) => return Err(error),
        }
        if is_upgraded && service.service.options().firewall == Firewall::Obey {
            plan.notes.extend(manager.call(routes::CHECK_FIREWALLS.request(&service.new_ports))?);
        }
    }
    Ok(())
}
