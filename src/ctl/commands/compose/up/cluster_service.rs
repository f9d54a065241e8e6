//! Sends the requests that keep the cluster's service for a service of the file.

use overlay_api::{ServiceDetail, routes};
use overlay_core::services::stand_in::Awaited;
use overlay_deploy::compose::{self, ComposeContainer, ServicePlan, ServiceRequest};

use super::deployment::Deployment;
use crate::commands::compose::hosts::Host;
use crate::error::Error;
use crate::list::unless_gone;

impl Deployment<'_> {
    /// Creates the service or corrects it. Without `awaited`, it keeps what it awaits.
    pub(super) fn ensure_cluster_service(
        &self,
        plan: &ServicePlan<'_>,
        awaited: Option<&Awaited>,
    ) -> Result<(), Error> {
        let manager = self.clients.manager;
        if plan.cluster_service.is_none() {
            return Ok(());
        }
        let found = find(manager, plan.service.cluster_service.as_str())?;
        match (plan.service_request(&self.project.name, found.as_ref(), awaited), found) {
            (Some(ServiceRequest::Create(service)), _) => {
                match manager.call(routes::CREATE_SERVICE.request(&service)) {
                    // Two services of the file may have the same one.
                    Err(error) if !error.is_conflict() => Err(error),
                    _ => Ok(()),
                }
            }
            (Some(ServiceRequest::Update(change)), Some(found)) => {
                manager.call(routes::UPDATE_SERVICE.request(&found.service.id.to_string(), &change)).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Gives the service of a container its ports, where other containers have kept them for their own targets.
    pub(super) fn retarget(&self, container: &ComposeContainer) -> Result<(), Error> {
        let manager = self.clients.manager;
        if !container.is_backend() || container.published().next().is_none() {
            return Ok(());
        }
        let Some(ServiceDetail { service, .. }) = find(manager, container.label("overlay.service").trim())?
        else {
            return Ok(());
        };
        let Some(change) = compose::retarget(&service.clone().into(), container) else { return Ok(()) };
        manager.call(routes::UPDATE_SERVICE.request(&service.id.to_string(), &change)).map(drop)
    }
}

fn find(manager: &Host, name: &str) -> Result<Option<ServiceDetail>, Error> {
    let found = unless_gone(manager.call(routes::INSPECT_SERVICE.request(name)))?;
    Ok(found.filter(|detail| detail.service.name.as_str() == name))
}
