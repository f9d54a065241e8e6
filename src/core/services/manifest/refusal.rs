//! Tries the changes of a manifest, and tells which of its lines an obstacle concerns.

use overlay_api::ApiError;
use overlay_api::model::{Name, Publish};

use super::file::{Manifest, invalid};
use crate::cluster::codec;
use crate::cluster::intent::{Batch, BatchPart, Intent, IntentError, ServiceError};
use crate::cluster::model::Network;

/// The limit of one batch. The managers execute nothing else meanwhile.
const MAX_CHANGES: usize = 2000;

impl Manifest {
    /// Adds the line of a floating address to an error about it.
    pub fn locate_floating(&self, name: &Name, error: ApiError) -> ApiError {
        self.locate(&["addresses", name.as_str()], None, error)
    }

    /// Checks that the managers will accept a batch.
    pub(super) fn check(&self, batch: &Batch, intent: &Intent) -> Result<(), ApiError> {
        if *batch == Batch::default() {
            return Ok(());
        }
        let changes = batch.create_networks.len() + batch.update_networks.len() + batch.put_services.len();
        if changes > MAX_CHANGES || codec::encode(batch).is_ok_and(|bytes| bytes.len() > Batch::MAX_BYTES) {
            let file = &self.file;
            let megabytes = Batch::MAX_BYTES / 1_000_000;
            let cause = format!(
                "{file}: one run changes at most {MAX_CHANGES} networks and services, and {megabytes} MB"
            );
            return Err(invalid(cause, "split the file, or add its parts one after the other"));
        }
        // The managers raise the level first, and some labels mean nothing below it.
        let mut risen = intent.clone();
        if let Some(cluster) = &mut risen.cluster {
            cluster.level = cluster.level.max(batch.level());
        }
        batch.result(&risen).map_err(|(part, error)| match part {
            BatchPart::Network(id) => match intent.networks.get(&id) {
                Some(network) if batch.remove_networks.contains(&id) => {
                    self.cannot_remove(network, (*error).into())
                }
                Some(network) => self.network_refused(&network.name, *error),
                None => (*error).into(),
            },
            BatchPart::NewNetwork(name) => self.network_refused(&name, *error),
            BatchPart::Service(name) => self.service_refused(&name, *error),
            BatchPart::Floating(name) => self.locate_floating(&name, (*error).into()),
            BatchPart::Policy(name) => self.locate(&["policies", name.as_str()], None, (*error).into()),
        })?;
        Ok(intent.check_level(batch.level())?)
    }

    /// Explains why this manifest removes a network that is in use.
    pub fn cannot_remove(&self, network: &Network, error: ApiError) -> ApiError {
        let Some(wanted) = self.networks.iter().find(|wanted| wanted.name == network.name) else {
            return ApiError { error: format!("{}: cannot prune: {error}", self.file), ..error };
        };
        let key = if wanted.options.internal != network.options.internal {
            "internal"
        } else if wanted
            .gateways
            .iter()
            .any(|gateway| network.subnet_of(*gateway).is_some_and(|it| it.gateway != *gateway))
        {
            "gateways"
        } else {
            "subnets"
        };
        let present: Vec<String> = network
            .subnets
            .iter()
            .map(|subnet| format!("{} with the gateway {}", subnet.net, subnet.gateway))
            .collect();
        let present =
            if key == "internal" { network.options.internal.to_string() } else { present.join(" and ") };
        let error = ApiError {
            error: format!("it is {present}, and a change replaces the network, but {error}"),
            ..error
        };
        self.locate(&["networks", network.name.as_str(), key], None, error)
    }

    /// Points at a port of a service.
    pub fn locate_port(&self, service: &Name, port: &Publish, error: ApiError) -> ApiError {
        let item = self.ports_of(service).iter().position(|it| it == port);
        self.locate_service(service, "publish", item, error)
    }

    pub(super) fn locate_service(
        &self,
        service: &Name,
        key: &str,
        item: Option<usize>,
        error: ApiError,
    ) -> ApiError {
        self.locate(&["services", service.as_str(), key], item, error)
    }

    fn ports_of(&self, service: &Name) -> &[Publish] {
        self.services.iter().find(|it| it.name == *service).map_or(&[], |service| &service.publish)
    }

    fn network_refused(&self, name: &Name, error: IntentError) -> ApiError {
        let (key, hint) = match &error {
            IntentError::MtuOutOfRange { .. } => ("mtu", Some("leave it out, and the underlay decides")),
            IntentError::GatewayOutside { .. } | IntentError::TwoGateways { .. } => ("gateways", None),
            IntentError::InvalidSubnet { what } if what.starts_with("the gateway") => ("gateways", None),
            IntentError::NetworkOverlap { .. } => (
                "subnets",
                Some(
                    "choose another subnet, or set `allow_overlap: true` if no container joins both networks",
                ),
            ),
            IntentError::Multicast(_) => ("shared_addresses", None),
            _ => ("subnets", None),
        };
        let hint = hint.map(str::to_owned).or_else(|| error.hint());
        let hint = hint.unwrap_or_else(|| "correct it, or leave it out to get the default".to_owned());
        self.locate(&["networks", name.as_str(), key], None, ApiError::from(error).hint(hint))
    }

    fn service_refused(&self, name: &Name, error: IntentError) -> ApiError {
        let IntentError::Service(error) = error else {
            return self.locate_service(name, "networks", None, error.into());
        };
        match &error {
            ServiceError::PortPublished { protocol, port, .. }
            | ServiceError::PortTwice { protocol, port }
            | ServiceError::PortOfNode { protocol, port, .. } => {
                let has_port = |it: &Publish| it.protocol() == *protocol && it.published().contains(*port);
                let item = self.ports_of(name).iter().rposition(has_port);
                self.locate_service(name, "publish", item, ApiError::from(error).hint("publish another port"))
            }
            ServiceError::TooManyPorts { .. } => self.locate_service(name, "publish", None, error.into()),
            ServiceError::NoTime { option } => {
                let key = option.trim_start_matches('-').replace('-', "_");
                self.locate_service(
                    name,
                    &key,
                    None,
                    invalid("it must be at least 1s", "`health: none` turns the checks off"),
                )
            }
            ServiceError::NoVipLeft { .. } => self.locate_service(name, "networks", None, error.into()),
            _ => self.locate(&["services", name.as_str()], None, error.into()),
        }
    }
}
