//! The steps of a container that has joined. A step for a connection that has ended changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{CONTAINER_LABEL, DefaultRoute, Endpoint, EndpointId, Labels};
use overlay_api::{EndpointRow, EndpointUpdate};

use super::stage::{self, Stage};
use super::{Halt, Machine};
use crate::cluster::model::release::RELEASE_LABEL;
use crate::cluster::model::{Attachment, NetnsRef};
use crate::containers::attach;
use crate::services::declared::{DOCKER_PORTS_LABEL, HOST_BITS_LABEL, is_declared};
use crate::services::families;

/// Whether the driver shall send `Forget` for an endpoint: it is reserved for a container that was removed or has left the
/// network, or for a start that has failed. `containers` has the names of the networks of each of Docker's containers, by id.
/// The driver reads it after the endpoint, so that it lacks no new container. The agent forgets none that has a lease.
pub fn is_abandoned(row: &EndpointRow, containers: &BTreeMap<String, BTreeSet<String>>) -> bool {
    let networks = stage::owner(&row.endpoint).and_then(|id| containers.get(id));
    row.is_reserved()
        && row.endpoint.is_joined_by_docker()
        && !networks.is_some_and(|networks| networks.contains(row.network_name.as_str()))
}

impl Machine<'_> {
    pub(super) fn hand_over(&mut self, connection: &str) -> Option<EndpointId> {
        let mut attachment = self.attached(connection)?.clone();
        attachment.awaits_handover = false;
        attachment.lease = None;
        Some(self.store(attachment))
    }

    /// Docker describes only a connection that is complete, so this makes up for a `HandOver` that was lost.
    pub(super) fn describe(
        &mut self,
        connection: &str,
        change: &EndpointUpdate,
        declared: &Labels,
    ) -> Result<Option<EndpointId>, Halt> {
        let Some(mut attachment) = self.hand_over(connection).and_then(|id| self.present.remove(&id)) else {
            return Ok(None);
        };
        let mut change = change.clone();
        let labels = &mut attachment.endpoint.labels;
        let before: Labels = labels.extract_if(.., |key, _| is_declared(key)).collect();
        labels.extend(declared.clone());
        // An upgrade adds or changes these labels. That must not let this container's options overrule those of a newer one.
        let is_option = |(key, _): &(&String, &String)| {
            ![HOST_BITS_LABEL, RELEASE_LABEL, DOCKER_PORTS_LABEL, families::LABEL].contains(&key.as_str())
        };
        let has_changed = before.iter().filter(is_option).ne(declared.iter().filter(is_option));
        let with_new_options = change.container_info.as_ref().filter(|_| has_changed);
        let declaration = attach::new_declaration(&attachment.endpoint, &change)
            .or_else(|| with_new_options?.declaration.as_ref());
        // The container runs already, so the rest of the change applies without its service, too.
        if let Some(declaration) = declaration
            && let Ok(service) = self.service(declaration, declared, attachment.endpoint.network)?
        {
            change.service = service;
        }
        self.drop_former_reservations(&attachment.endpoint);
        let attachment = attach::update(&attachment, &change, &self.context())?;
        Ok(Some(self.store(attachment)))
    }

    /// A container that has started with another address needs the name of its former reservation. Another container may be
    /// starting with that one.
    fn drop_former_reservations(&mut self, endpoint: &Endpoint) {
        let own = self
            .reservations_in(endpoint.network)
            .filter(|it| stage::owner(&it.endpoint) == stage::owner(endpoint));
        for mut reservation in own.cloned().collect::<Vec<_>>() {
            let id = reservation.endpoint.id;
            self.missing.remove(&id);
            if self.stage(&reservation) != Stage::Stopped {
                let Endpoint { name, aliases, labels, container_info, .. } = &mut reservation.endpoint;
                (*name, *aliases, *container_info) = (stage::placeholder(*id.as_bytes()), Vec::new(), None);
                labels.remove(CONTAINER_LABEL);
                self.store(reservation);
            }
        }
    }

    /// Returns the endpoint if it was attached.
    pub(super) fn disconnect(&mut self, connection: &str) -> Option<EndpointId> {
        if let Some(id) = self.admitted(connection).map(|it| it.endpoint.id) {
            self.end_lease(id);
        }
        let Attachment { endpoint, ifname, .. } = self.attached(connection)?.clone();
        // A MAC address that the user has chosen is free for other containers meanwhile.
        let network = self.before.intent.networks.get(&endpoint.network);
        let derived = network.and_then(|it| it.derived_mac(it.primary_address(endpoint.addresses())?));
        let mac = derived.unwrap_or(endpoint.mac);
        Some(self.store(Attachment {
            endpoint: Endpoint { mac, aliases: Vec::new(), service: None, ..endpoint },
            netns: NetnsRef::reservation(),
            lease: None,
            ifname,
            ports: Vec::new(),
            awaits_handover: false,
            default_route: DefaultRoute::Fallback,
        }))
    }

    pub(super) fn forget(&mut self, endpoints: &[EndpointId]) {
        let stopped =
            self.reservations().filter(|it| self.stage(it) == Stage::Stopped).map(|it| it.endpoint.id);
        for id in stopped.filter(|id| endpoints.contains(id)).collect::<Vec<_>>() {
            self.missing.remove(&id);
        }
    }
}
