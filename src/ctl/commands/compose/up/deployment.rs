//! What the operations of a rollout share: the project, the ways to its hosts, and the clients that wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use overlay_api::routes;
use overlay_deploy::compose::{
    ClusterSurvey, ComposeContainer, HostPlan, HostSurvey, Project, ProjectPlan, Release, RenderInput,
    ServicePlan, Wait, render,
};
use parking_lot::Mutex;

use super::copies::Folder;
use super::deployer::Deployer;
use crate::commands::compose::clients::Clients;
use crate::commands::compose::hold::Hold;
use crate::commands::compose::hosts::Logins;
use crate::commands::compose::lock::ProjectLock;
use crate::commands::compose::source::Source;
use crate::error::{Error, failure};
use crate::steps::Reporter;

/// All that the operations of a rollout share.
pub(in crate::commands::compose) struct Deployment<'a> {
    pub(super) source: &'a Source<'a>,
    pub(super) project: &'a Project,
    pub(super) cluster: &'a ClusterSurvey,
    pub(super) logins: &'a Logins<'a>,
    pub(super) clients: Clients<'a>,
    pub(super) lock: &'a ProjectLock,
    pub(super) timeout: Option<Duration>,
    /// The release whose secrets a restored container gets.
    pub(super) former: Option<&'a Release>,
    /// The holds by their services, each with the host whose new containers end it. Without one, any host's do.
    pub(super) holds: Mutex<BTreeMap<(String, Option<usize>), Hold>>,
    /// When the clients of the holds that have ended are all through.
    pub(super) retried: Mutex<Option<Instant>>,
    /// The waits that have ended with a container that serves, each with its beginning, by the containers' ids.
    pub(super) waits: Mutex<BTreeMap<String, (Wait, Instant)>>,
    /// The hosts that have their files and networks.
    prepared: Mutex<BTreeSet<usize>>,
    /// Held while a service of the cluster gets its ports, since containers on several hosts may begin to serve at once.
    pub(super) retargeting: Mutex<()>,
}

impl<'a> Deployment<'a> {
    pub(crate) fn new(
        deployer: &'a Deployer<'a>,
        source: &'a Source<'a>,
        project: &'a Project,
        cluster: &'a ClusterSurvey,
        reporter: &'a Reporter,
        timeout: Option<Duration>,
    ) -> Self {
        Self {
            source,
            project,
            cluster,
            logins: &deployer.logins,
            clients: Clients::new(&deployer.manager, reporter),
            lock: deployer.held_lock(),
            timeout,
            former: None,
            holds: Mutex::default(),
            retried: Mutex::default(),
            waits: Mutex::default(),
            prepared: Mutex::default(),
            retargeting: Mutex::default(),
        }
    }

    /// Ends a hold that the caller has begun, when the new containers of the service serve.
    pub(crate) fn adopt_hold(&self, service: &str, hold: Hold) {
        self.holds.lock().insert((service.to_owned(), None), hold);
    }

    pub(super) fn survey(&self, host: usize) -> Result<&HostSurvey, Error> {
        let host = &self.cluster.hosts[host];
        host.survey()
            .ok_or_else(|| failure(format!("{} has not been asked", host.name()), "run the command again"))
    }

    /// Gives a host the files and the networks of the containers that start there, unless that has been done.
    pub(crate) fn prepare(&self, index: usize, plan: &ProjectPlan<'_>) -> Result<(), Error> {
        let starts = |it: &&ServicePlan<'_>| it.hosts.get(&index).is_some_and(HostPlan::starts);
        let starting = Vec::from_iter(plan.services.iter().filter(starts));
        if starting.is_empty() || self.prepared.lock().contains(&index) {
            return Ok(());
        }
        self.provide(index, &starting)?;
        self.prepared.lock().insert(index);
        Ok(())
    }

    /// Gives a host the files and the networks of these services.
    pub(super) fn provide(&self, index: usize, services: &[&ServicePlan<'_>]) -> Result<(), Error> {
        let host = self.logins.host(index)?;
        let survey = self.survey(index)?;
        let folder = Folder { host: &host, path: &survey.folder };
        for path in
            BTreeSet::from_iter(services.iter().flat_map(|it| it.service.copies()).map(|(path, _)| path))
        {
            folder.copy(path, self.cluster.copies.get(path).map_or("", String::as_str))?;
        }
        let on_host = services.iter().filter_map(|it| it.hosts.get(&index));
        let begun = on_host.flat_map(|it| &it.folders);
        begun.clone().try_for_each(|data| folder.begin(data))?;
        if survey.engine.has_selinux() {
            let copies = services.iter().flat_map(|it| it.service.copies()).filter_map(|(path, _)| {
                Some(survey.folder.join(RenderInput::COPIES).join(self.cluster.copies.get(path)?))
            });
            let written = services.iter().flat_map(|it| it.service.written_paths());
            folder
                .label(copies.chain(written.map(|path| self.project.data_folder_on(survey, path))), false)?;
            folder.label(begun.filter(|data| data.edit.is_some()).map(|data| data.path.clone()), true)?;
        }
        // Docker may still have a network of this name that was removed a moment ago.
        let script = r#"for try in $(seq 150); do
            if docker network inspect -f '{{.Options}}' "$1" 2>/dev/null | grep -q "$2"; then exit 0; fi; sleep 0.2; done
            echo 'its Docker has not got the network; `overlayctl doctor` looks for the cause' >&2; exit 1"#;
        for name in BTreeSet::from_iter(services.iter().flat_map(|service| &service.networks)) {
            let id = self.clients.manager.call(routes::INSPECT_NETWORK.request(name.as_str()))?.network.id;
            host.script(&format!("use the network {name}"), script, &[name.as_str(), &id.to_string()])?;
        }
        Ok(())
    }

    /// The file from which Compose makes the containers of a service on a host.
    pub(crate) fn file(&self, plan: &ServicePlan<'_>, index: usize) -> Result<String, Error> {
        let is_held = self.holds.lock().keys().any(|(service, _)| *service == plan.service.name);
        let host = self.logins.host(index)?;
        let survey = self.survey(index)?;
        let service = plan.service;
        let mut joined = BTreeMap::new();
        for other in &service.joins {
            let containers = host.containers(&self.project.name, Some(other))?;
            let missing =
                || host.error(&format!("start {}", service.name), &format!("{other} has no container here"));
            joined.insert(
                other.clone(),
                containers.into_iter().max_by_key(ComposeContainer::runs).ok_or_else(missing)?.id,
            );
        }
        let image = survey.images.get(&service.image).map(|image| image.fingerprint()).unwrap_or_default();
        // Clients also wait for the containers that replace those of a failed host.
        let is_failover = self
            .cluster
            .hosts
            .iter()
            .any(|it| it.survey().is_none() && it.footprint.services.contains(&service.name));
        let render_input = RenderInput {
            folder: &survey.folder,
            image: &image,
            copies: &self.cluster.copies,
            joined: &joined,
            held_on: (is_held || is_failover).then_some(survey),
        };
        Ok(render(self.project, plan, &render_input))
    }
}
