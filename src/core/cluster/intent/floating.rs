//! Creates, changes and removes floating addresses.

use std::net::IpAddr;

use overlay_api::model::{EGRESS_LABEL, Egress, FloatingAddress, Labels, Level, Name, OrNone};
use overlay_api::{ApiError, ErrorCode, FloatingUpdate};
use serde::{Deserialize, Serialize};

use super::{FloatingError, Intent, IntentError, ServiceKey};
use crate::cluster::model::Service;

/// How many floating addresses a cluster has at most. What a node says about them travels in one record.
pub const MAX_FLOATING: usize = 16;

/// The arguments of [`super::Command::Floating`]. One that arrives twice changes nothing the second time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FloatingCommand {
    /// Creates an address, unless it exists exactly like this.
    Create(FloatingAddress),
    /// Removes an address, if it exists.
    Remove(Name),
}

impl Intent {
    /// Finds a floating address by its name, or by one of its IP addresses.
    ///
    /// # Errors
    /// [`FloatingError::NoSuchAddress`].
    pub fn floating_address(&self, reference: &str) -> Result<&FloatingAddress, IntentError> {
        self.find_floating(reference, reference.parse().ok())
    }

    /// Finds the floating address that a container or a service is to leave from.
    ///
    /// # Errors
    /// [`FloatingError::NoSuchAddress`].
    pub fn egress_address(&self, egress: &Egress) -> Result<&FloatingAddress, IntentError> {
        self.find_floating(&egress.0, egress.ip())
    }

    fn find_floating(&self, reference: &str, ip: Option<IpAddr>) -> Result<&FloatingAddress, IntentError> {
        let is_meant = |address: &&FloatingAddress| {
            address.name.as_str() == reference || ip.is_some_and(|ip| address.ips.contains(&ip))
        };
        self.floating
            .values()
            .find(is_meant)
            .ok_or_else(|| FloatingError::NoSuchAddress { name: reference.to_owned() }.into())
    }

    /// A service that leaves from this address.
    pub fn leaving_from(&self, address: &FloatingAddress) -> Option<&Service> {
        let names_it = |egress: &Egress| self.egress_address(egress).is_ok_and(|it| it.name == address.name);
        self.services.with(ServiceKey::Egress).find(|it| it.options.egress.0.as_ref().is_some_and(names_it))
    }

    /// Checks that the address exists which a command names for a service, as its option or in its label.
    pub(super) fn check_egress(
        &self,
        option: Option<&OrNone<Egress>>,
        labels: &Labels,
    ) -> Result<(), IntentError> {
        let named = option
            .and_then(|it| Some(it.0.as_ref()?.0.as_str()))
            .or(labels.get(EGRESS_LABEL).map(|it| it.trim()));
        named
            .filter(|_| self.level() >= Level::FIFTH)
            .map_or(Ok(()), |it| self.floating_address(it).map(drop))
    }

    /// Checks that no service leaves from the address with this name.
    pub(super) fn check_unused_floating(&self, name: &Name) -> Result<(), FloatingError> {
        let service = self.floating.get(name).and_then(|address| self.leaving_from(address));
        service
            .map_or(Ok(()), |it| Err(FloatingError::InUse { name: name.clone(), service: it.name.clone() }))
    }

    /// Checks that a floating address could be created.
    ///
    /// # Errors
    /// The reason why it could not.
    pub fn check_new_floating(&self, address: &FloatingAddress) -> Result<(), IntentError> {
        if self.floating.get(&address.name).is_some_and(|it| it != address) {
            return Err(FloatingError::Exists { name: address.name.clone() }.into());
        }
        Ok(check(self, address)?)
    }

    /// Returns a floating address as an update would leave it.
    ///
    /// # Errors
    /// The update removes what is not there or what a service needs, or its result is invalid.
    pub fn updated_floating(
        &self,
        before: &FloatingAddress,
        update: FloatingUpdate,
    ) -> Result<FloatingAddress, ApiError> {
        let name = &before.name;
        let lacks = |what: String| {
            let error = ApiError::new(ErrorCode::Invalid, format!("the floating IP {name} has no {what}"));
            Err(error.hint(format!("`overlayctl address inspect {name}` shows what it has")))
        };
        let mut address = before.clone();
        if let Some(ip) = update.ips_rm.iter().find(|ip| !address.ips.remove(&ip.to_canonical())) {
            return lacks(format!("IP address {ip}"));
        }
        if let Some(constraint) = update.constraints_rm.iter().find(|it| !before.constraints.contains(it)) {
            return lacks(format!("constraint {constraint}"));
        }
        address.ips.extend(update.ips_add.iter().map(IpAddr::to_canonical));
        address.announce = update.announce.unwrap_or(before.announce);
        address.constraints.retain(|constraint| !update.constraints_rm.contains(constraint));
        address.constraints.extend(update.constraints_add);
        address.labels.retain(|key, _| !update.labels_rm.contains(key));
        address.labels.extend(update.labels_add);
        if let Err(invalid) = address.check() {
            let error = ApiError::new(ErrorCode::Invalid, invalid.to_string());
            return Err(error
                .hint("to replace an IP address, give --ip-rm for the former and --ip-add for the new one"));
        }
        check(self, &address).map_err(IntentError::from)?;
        before.ips.difference(&address.ips).try_for_each(|ip| self.check_unnamed(*ip, name))?;
        Ok(address)
    }

    /// Checks that no service names its egress address, which is called `name`, by this IP address.
    fn check_unnamed(&self, ip: IpAddr, name: &Name) -> Result<(), ApiError> {
        let mut services = self.services.with(ServiceKey::Egress);
        let Some(service) =
            services.find(|it| it.options.egress.0.as_ref().is_some_and(|it| it.ip() == Some(ip)))
        else {
            return Ok(());
        };
        let error =
            ApiError::new(ErrorCode::Conflict, format!("the service {} leaves from {ip}", service.name));
        Err(error.hint(format!("run `overlayctl service update {} --egress {name}` first", service.name)))
    }
}

/// Returns whether anything has changed.
pub(super) fn execute(intent: &mut Intent, command: &FloatingCommand) -> Result<bool, IntentError> {
    match command {
        FloatingCommand::Remove(name) => {
            intent.check_unused_floating(name)?;
            Ok(intent.floating.remove(name).is_some())
        }
        FloatingCommand::Create(address) => {
            intent.check_new_floating(address)?;
            Ok(intent.floating.insert(address.name.clone(), address.clone()).is_none())
        }
    }
}

/// Creates or replaces addresses. Returns the one that is refused, and why.
pub(super) fn put_all(
    intent: &mut Intent,
    addresses: &[FloatingAddress],
) -> Result<(), (Name, FloatingError)> {
    // They may swap their IP addresses.
    intent.floating.retain(|name, _| addresses.iter().all(|it| it.name != *name));
    for address in addresses {
        check(intent, address).map_err(|error| (address.name.clone(), error))?;
        intent.floating.insert(address.name.clone(), address.clone());
    }
    Ok(())
}

fn check(intent: &Intent, address: &FloatingAddress) -> Result<(), FloatingError> {
    address.check().map_err(|invalid| FloatingError::Invalid { what: invalid.to_string() })?;
    let others = || intent.floating.values().filter(|other| other.name != address.name);
    for &ip in &address.ips {
        let node =
            intent.nodes.values().find(|it| it.addr == ip).map(|it| format!("the node {}", it.hostname));
        let network = intent
            .networks
            .values()
            .find(|it| it.subnet_of(ip).is_some())
            .map(|it| format!("the network {}", it.name));
        let other = others().find(|it| it.ips.contains(&ip)).map(|it| format!("the floating IP {}", it.name));
        if let Some(holder) = node.or(network).or(other) {
            return Err(FloatingError::Taken { ip, holder });
        }
    }
    if others().count() >= MAX_FLOATING { Err(FloatingError::TooMany { max: MAX_FLOATING }) } else { Ok(()) }
}
