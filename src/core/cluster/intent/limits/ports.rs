//! The ports that workers may publish.

use overlay_api::model::{PortRange, Publish};

use super::refusal;
use crate::cluster::intent::{Command, Intent, IntentError};

pub(in crate::cluster::intent) fn set_worker_ports(
    intent: &mut Intent,
    ports: Option<&[PortRange]>,
) -> Result<bool, IntentError> {
    let cluster = intent.cluster.as_mut().ok_or(IntentError::NotInitialized)?;
    let changes = cluster.worker_ports.as_deref() != ports;
    cluster.worker_ports = ports.map(<[_]>::to_vec);
    Ok(changes)
}

impl Intent {
    /// The ports that workers may publish, or `None` for all.
    pub fn worker_ports(&self) -> Option<&[PortRange]> {
        self.cluster.as_ref()?.worker_ports.as_deref()
    }

    /// Checks the ports that a worker's command opens, or leads to another target.
    pub(super) fn check_worker_ports(&self, command: &Command) -> Result<(), IntentError> {
        let (ports, before) = match command {
            Command::CreateService(request) => (&request.publish, self.services.get(&request.id)),
            Command::UpdateService { id, change } => (&change.publish_add, self.services.get(id)),
            _ => return Ok(()),
        };
        let Some(allowed) = self.worker_ports() else { return Ok(()) };
        let is_new = |port: &&Publish| before.is_none_or(|service| !service.publish.contains(port));
        let is_allowed = |ports: &PortRange| {
            allowed.iter().any(|range| range.contains(ports.first()) && range.contains(ports.last()))
        };
        match ports.iter().filter(is_new).map(|port| port.published()).find(|ports| !is_allowed(ports)) {
            None => Ok(()),
            Some(ports) => Err(refusal(
                format!(
                    "a worker may not publish port {ports}; the cluster allows workers: {}",
                    PortRange::describe(Some(allowed))
                ),
                "choose another port; or on a manager, create the service, or allow the port with `overlayctl cluster \
                 update --worker-ports`",
            )),
        }
    }
}
