//! Finds and removes a project's policies, services and networks. What an operator has made or restricted, or what others still use, stays.

use std::thread;
use std::time::{Duration, Instant};

use overlay_api::model::{Name, Network};
use overlay_api::routes;
use overlay_core::cluster::model::Service;
use overlay_core::services::declared::is_disposable;
use overlay_deploy::compose::{Disposition, Teardown};

use crate::commands::compose::hosts::Host;
use crate::commands::compose::policies;
use crate::error::Error;
use crate::list::unless_gone;
use crate::steps::Reporter;

/// How long the nodes may take to forget the endpoints of removed containers.
const FORGET_TIMEOUT: Duration = Duration::from_secs(10);

/// A project's policies, services and networks in the cluster.
#[derive(Default)]
pub(super) struct ClusterTeardown {
    pub(super) policies: Vec<Name>,
    pub(super) services: Vec<Service>,
    pub(super) networks: Vec<(Network, Disposition)>,
}

impl ClusterTeardown {
    pub(super) fn find(manager: &Host, teardown: &Teardown<'_>) -> Result<Self, Error> {
        if !teardown.is_whole() {
            return Ok(Self::default());
        }
        let policies = policies::own(manager, teardown.project)?.into_iter().map(|row| row.policy.name);
        let services = manager.services()?.into_iter();
        let mut networks = Vec::new();
        for network in manager.call(routes::LIST_NETWORKS.request())? {
            if teardown.owns(&network.labels) {
                let disposition = teardown.of_network(network.name.as_str());
                networks.push((network, disposition));
            }
        }
        Ok(Self {
            policies: policies.collect(),
            services: services.filter(|it| teardown.owns(&it.labels) && is_disposable(it)).collect(),
            networks,
        })
    }

    pub(super) fn carry_out(&self, manager: &Host, reporter: &Reporter) -> Result<(), Error> {
        policies::change(manager, &[], &self.policies, reporter)?;
        let going = self.networks.iter().filter(|(_, disposition)| *disposition == Disposition::Goes);
        let mut networks = Vec::from_iter(going.map(|(network, _)| network));
        let deadline = Instant::now() + FORGET_TIMEOUT;
        loop {
            let mut blockers = self.remove_services(manager)?;
            for network in std::mem::take(&mut networks) {
                match unless_gone(manager.call(routes::REMOVE_NETWORK.request(&network.id.to_string()))) {
                    Ok(_) => reporter.say("cluster", format!("removed the network {}", network.name)),
                    Err(error) if error.is_conflict() => {
                        blockers.push(format!("the network {} stays: {error}", network.name));
                        networks.push(network);
                    }
                    Err(error) => return Err(error),
                }
            }
            if blockers.is_empty() || Instant::now() > deadline {
                blockers.iter().for_each(|blocker| reporter.warn(blocker));
                return Ok(());
            }
            thread::sleep(Duration::from_millis(500));
        }
    }

    /// Removes those of the services that have no backends, and says why the others stay.
    fn remove_services(&self, manager: &Host) -> Result<Vec<String>, Error> {
        let mut blockers = Vec::new();
        if self.services.is_empty() {
            return Ok(blockers);
        }
        for row in manager.call(routes::LIST_SERVICES.request())? {
            let service @ Service { id, name, .. } = &Service::from(row.service);
            if !is_disposable(service) || self.services.iter().all(|planned| planned.id != *id) {
                continue;
            }
            match row.backends {
                0 => drop(unless_gone(manager.call(routes::REMOVE_SERVICE.request(&id.to_string())))?),
                _ => blockers.push(format!("the service {name} stays, because it has other backends")),
            }
        }
        Ok(blockers)
    }
}
