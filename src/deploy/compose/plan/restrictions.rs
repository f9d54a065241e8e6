//! Refuses the restrictions of a file that this cluster would not obey.

use std::net::IpAddr;

use overlay_api::model::{Level, TAG_LABEL, WEIGHT_LABEL};
use overlay_core::cluster::intent::EncryptionError;
use overlay_core::containers::docker_ports::HOST_BINDING;
use overlay_core::services::declared::meant_restriction;

use super::Planner;
use crate::compose::json::{entries, text};
use crate::compose::project::ProjectNetwork;
use crate::compose::{ComposeError, ComposeService, SurveyedHost};

impl Planner<'_> {
    pub(super) fn check_restrictions(self, service: &ComposeService) -> Result<(), ComposeError> {
        for (key, network) in self.project.networks.iter().filter(|(key, _)| service.networks.contains(key)) {
            if matches!(network, ProjectNetwork::Own { is_encrypted: true, .. }) && !self.cluster.is_encrypted
            {
                let cause = "the cluster does not encrypt; Overlay encrypts all networks or none";
                let hint = EncryptionError::NotEncrypted.hint();
                return Err(ComposeError::new("networks", key, "driver_opts.encrypted", cause, hint));
            }
        }
        if let Some((binder, address)) =
            self.binding_elsewhere(service).filter(|_| service.ports.lacks_address)
        {
            let cause = format!("{binder} binds ports to {address}, and one has no address");
            let hint =
                format!("write it as in {address}:8080:80, or as in 0.0.0.0:8080:80 to make it public");
            return Err(service.error("ports", cause, hint));
        }
        if service.ports.needs_nat64 && self.cluster.lacks_nat64 {
            let cause = "a port for IPv6 alone needs level 8, or a network with `enable_ipv6`";
            return Err(service.error("ports", cause, "run `overlayctl cluster update --level 8`"));
        }
        let is_older = |host: &&SurveyedHost| Level::of_version(&host.node.version) < Level::EIGHTH;
        if let Some(host) = self.cluster.hosts.iter().find(is_older)
            && service.setting("labels").get(WEIGHT_LABEL).is_some()
            && !self.options.is_rollback
        {
            let cause = format!("{} has an earlier release, which ignores {WEIGHT_LABEL}", host.name());
            return Err(service.error("labels", cause, "run `overlayctl node upgrade --all` first"));
        }
        // Outside of the cluster's networks, no restriction holds from the container's start on. A tag alone restricts nothing.
        let restricts = |(key, value): &(&String, &_)| {
            meant_restriction(key).is_some_and(|label| !label.starts_with(TAG_LABEL))
                && text(value).trim() != "any"
        };
        let is_unseen = self.networks_of(service).0.is_empty() && service.setting("network_mode") != "none";
        let Some((key, _)) = entries(service.setting("labels")).find(restricts).filter(|_| is_unseen) else {
            return Ok(());
        };
        let cause = format!("{key} would not hold, because the service is in no network of the cluster");
        let hint = "put it into one; with `network_mode: service:NAME`, give the label to that service";
        Err(service.error("labels", cause, hint))
    }

    /// Returns what binds a service's ports to an address although the file does not show it, and that address: an external network,
    /// or the settings of a host's Docker. These settings do not keep a rollback from bringing back what has run.
    fn binding_elsewhere(self, service: &ComposeService) -> Option<(String, IpAddr)> {
        let bound = |address: &String| address.parse().ok().filter(|ip: &IpAddr| !ip.is_unspecified());
        let surveys = || self.cluster.hosts.iter().filter_map(|host| Some((host.name(), host.survey()?)));
        let mut networks = self.project.networks.iter().filter(|(key, _)| service.networks.contains(key));
        let of_network = networks.find_map(|(_, network)| {
            let ProjectNetwork::External(name) = network else { return None };
            let in_cluster = self.network(name).and_then(|found| found.labels.get(HOST_BINDING));
            let on_hosts = surveys().filter_map(|(_, survey)| survey.port_addresses.get(name));
            Some((format!("the network {name}"), in_cluster.into_iter().chain(on_hosts).find_map(bound)?))
        });
        let of_docker = surveys().find_map(|(host, survey)| {
            let mut defaults = survey.default_port_address.iter().chain(survey.port_addresses.get("bridge"));
            Some((format!("Docker on {host}"), defaults.find_map(bound)?))
        });
        of_network.or(if self.options.is_rollback { None } else { of_docker })
    }
}
