//! What a name leads to for somebody who is in no network, as the user of `overlayctl proxy` is.

use std::net::IpAddr;

use overlay_api::model::Endpoint;
use overlay_api::text::list;
use overlay_api::{ApiError, ErrorCode};

use super::{Asker, Directory};
use crate::cluster::model::Network;

impl Directory {
    /// The network that has a name or an address, and the addresses there, those of IPv4 first.
    ///
    /// # Errors
    /// No network has it, or it means something else in each of several.
    pub fn locate(&self, host: &str) -> Result<(&Network, Vec<IpAddr>), ApiError> {
        let in_network = |network| {
            let asker = Asker::from_outside(self.me, network);
            let mut addresses = match host.parse::<IpAddr>() {
                Ok(address) => network.subnet_of(address).map(|_| vec![address])?,
                Err(_) => self.addresses(&asker, host)?,
            };
            addresses.sort_by_key(IpAddr::is_ipv6);
            Some((network, addresses))
        };
        let mut found = Vec::from_iter(self.intent.networks.values().filter_map(in_network));
        found.sort_by_key(|(network, _)| &network.name);
        // A service or a container is the same in all of its networks.
        let owner = |(network, addresses): &(&Network, Vec<IpAddr>)| {
            let address = *addresses.first()?;
            let service = self.intent.service_with_vip(network.id, address).map(|it| it.id.to_string());
            let container = |(_, it): &(_, &Endpoint)| Some(it.container_info.as_ref()?.id.clone());
            service.or_else(|| container(self.at(network.id, address).first()?))
        };
        let Some((first, others)) = found.split_first() else {
            let error =
                ApiError::new(ErrorCode::NotFound, format!("no network has a container or a service {host}"));
            return Err(error.hint("`overlayctl endpoint ls` and `overlayctl service ls` list them"));
        };
        if others.iter().any(|other| owner(other).is_none() || owner(other) != owner(first)) {
            let names = Vec::from_iter(found.iter().map(|(network, _)| &network.name));
            let name = if host.parse::<IpAddr>().is_ok() { "NAME" } else { host };
            let error =
                ApiError::new(ErrorCode::Conflict, format!("{host} is in the networks {}", list(&names, 5)));
            return Err(error.hint(format!("name the network too, as in {name}.{}", first.0.name)));
        }
        if first.1.is_empty() {
            let error = ApiError::new(ErrorCode::Unavailable, format!("{host} has no address at the moment"));
            return Err(error.hint("if it is a service, `overlayctl service ps` shows its backends"));
        }
        Ok(found.swap_remove(0))
    }
}
