//! A batch changes several of the things that a manifest has in one command: all of them, or none.

use overlay_api::model::{FloatingAddress, Labels, Name, NetworkId, NetworkOptions, Policy, ServiceId, Vip};
use serde::{Deserialize, Serialize};

use super::taken::Taken;
use super::{CreateNetwork, CreateService, Intent, IntentError, floating, networks, policies, services};

/// The arguments of [`super::Command::Batch`]. Only the result must be valid: two services can swap their ports, and a
/// service can move to a network that replaces its former one. A batch that arrives twice changes nothing the second time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The services to remove, if they exist.
    pub remove_services: Vec<ServiceId>,
    /// The networks to remove, if they exist.
    pub remove_networks: Vec<NetworkId>,
    /// The networks to change.
    pub update_networks: Vec<UpdateNetwork>,
    /// The networks to create, in this order.
    pub create_networks: Vec<CreateNetwork>,
    /// The services to create or, if their ids exist, to replace. These keep their names, virtual addresses and drains.
    pub put_services: Vec<CreateService>,
    /// The policies to remove, if they exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove_policies: Vec<Name>,
    /// The policies to create or to replace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub put_policies: Vec<Policy>,
    /// The floating addresses to remove, if they exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove_floating: Vec<Name>,
    /// The floating addresses to create or to replace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub put_floating: Vec<FloatingAddress>,
}

/// The new options and labels of a network. Its endpoints have their routes already, so `internal` stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateNetwork {
    /// The network.
    pub id: NetworkId,
    /// All of its options.
    pub options: NetworkOptions,
    /// All of its labels.
    pub labels: Labels,
}

/// The part of a batch that was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchPart {
    /// The removal or the change of this network.
    Network(NetworkId),
    /// The creation of this network.
    NewNetwork(Name),
    /// This service.
    Service(Name),
    /// This policy.
    Policy(Name),
    /// This floating address.
    Floating(Name),
}

impl Batch {
    /// The size of the largest batch. The managers take requests of up to 1 MiB.
    pub const MAX_BYTES: usize = 1_000_000;

    /// Returns the intent after this batch.
    ///
    /// # Errors
    /// The part that is refused, and why.
    pub fn result(&self, before: &Intent) -> Result<Intent, (BatchPart, Box<IntentError>)> {
        let mut intent = before.clone();
        for id in &self.remove_services {
            intent.services.remove(id);
        }
        let chosen_vips = |request: &CreateService| {
            services::chosen_vips(before, &request.options, &request.labels).unwrap_or_default()
        };
        // What a service has had must not be in the way of the others.
        for request in &self.put_services {
            if let Some(mut service) = intent.services.get(&request.id).cloned() {
                service.publish.clear();
                service.networks.clear();
                let chosen = chosen_vips(request);
                let is_replaced = |vip: &Vip| {
                    let subnet = before.networks.get(&vip.network).and_then(|it| it.subnet_of(vip.address));
                    chosen
                        .iter()
                        .any(|it| *it != vip.address && subnet.is_some_and(|subnet| subnet.net.contains(it)))
                };
                service.vips.retain(|vip| request.networks.contains(&vip.network) && !is_replaced(vip));
                intent.services.insert(request.id, service);
            }
        }
        for &id in self.remove_networks.iter().filter(|id| before.networks.contains_key(id)) {
            networks::remove(&mut intent, id).map_err(|error| (BatchPart::Network(id), Box::new(error)))?;
        }
        for UpdateNetwork { id, options, labels } in &self.update_networks {
            networks::update(&mut intent, *id, options, labels)
                .map_err(|error| (BatchPart::Network(*id), Box::new(error)))?;
        }
        for request in &self.create_networks {
            let part = || BatchPart::NewNetwork(request.name.clone());
            networks::create(&mut intent, request).map_err(|error| (part(), Box::new(error)))?;
        }
        let mut taken = Taken::default();
        // No other service must be given an address that one of these has chosen.
        let (choosing, others): (Vec<_>, Vec<_>) =
            self.put_services.iter().partition(|request| !chosen_vips(request).is_empty());
        for request in choosing.into_iter().chain(others) {
            services::put(&mut intent, &mut taken, request)
                .map_err(|error| (BatchPart::Service(request.name.clone()), Box::new(error)))?;
        }
        for name in &self.remove_policies {
            intent.policies.remove(name);
        }
        policies::put_all(&mut intent.policies, &self.put_policies)
            .map_err(|(name, error)| (BatchPart::Policy(name), Box::new(error.into())))?;
        for name in &self.remove_floating {
            intent
                .check_unused_floating(name)
                .map_err(|error| (BatchPart::Floating(name.clone()), Box::new(error.into())))?;
            intent.floating.remove(name);
        }
        floating::put_all(&mut intent, &self.put_floating)
            .map_err(|(name, error)| (BatchPart::Floating(name), Box::new(error.into())))?;
        for request in &self.put_services {
            intent
                .check_egress(Some(&request.options.egress), &request.labels)
                .map_err(|error| (BatchPart::Service(request.name.clone()), Box::new(error)))?;
        }
        let is_changed = (&intent.networks, &intent.services, &intent.policies, &intent.floating)
            != (&before.networks, &before.services, &before.policies, &before.floating);
        intent.version = before.version + u64::from(is_changed);
        Ok(intent)
    }
}

pub(super) fn execute(intent: &mut Intent, batch: &Batch) -> Result<(), IntentError> {
    *intent = batch.result(intent).map_err(|(_, error)| *error)?;
    Ok(())
}
