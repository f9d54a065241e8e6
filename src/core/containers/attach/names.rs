//! The names of an endpoint. Its own name is unique in the network. Endpoints may share an alias, but not the name of
//! one of them.
//!
//! Docker has no such rules: two hosts may each have a container of one name, and an alias may be another container's name.
//! So a container that Docker attaches is never refused for a name. Its endpoint gets a name that is free, and DNS
//! knows it by the others as well.

use std::iter;

use overlay_api::EndpointAttach;
use overlay_api::model::{CONNECTION_LABEL, ContainerInfo, Endpoint, HOST_LABEL, Name, NodeId};

use super::{AttachContext, AttachError};
use crate::cluster::model::Network;

/// The fields of an endpoint that have its names.
pub(super) struct Names {
    pub(super) name: Name,
    pub(super) aliases: Vec<Name>,
    pub(super) container_info: Option<ContainerInfo>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Name,
    Alias,
}

impl<'a> AttachContext<'a> {
    /// Returns the names that the endpoint gets.
    pub(super) fn names(&self, network: &Network, request: &EndpointAttach) -> Result<Names, AttachError> {
        if [CONNECTION_LABEL, HOST_LABEL].iter().any(|label| request.labels.contains_key(*label)) {
            return Ok(self.free_names(network, request));
        }
        let EndpointAttach { name, aliases, container_info, .. } = request.clone();
        let all: Vec<&Name> = iter::once(&name).chain(&aliases).collect();
        for (index, name) in all.iter().copied().enumerate() {
            if all[..index].iter().any(|earlier| earlier.eq_ignore_case(name)) {
                return Err(AttachError::NameTwice { name: name.clone() });
            }
            let role = if index == 0 { Role::Name } else { Role::Alias };
            if let Some((owner, endpoint)) = self.holder(network, name, role) {
                return Err(AttachError::NameTaken {
                    name: name.clone(),
                    network: network.name.clone(),
                    endpoint: endpoint.name.clone(),
                    hostname: self.intent.hostname(owner),
                });
            }
        }
        Ok(Names { name, aliases, container_info })
    }

    /// Returns the names of the request as far as they are free. The others go to [`ContainerInfo::dns_names`].
    fn free_names(&self, network: &Network, request: &EndpointAttach) -> Names {
        let (wanted, hostname) = (&request.name, self.intent.hostname(self.me));
        let with_host = format!("{wanted}-{}", hostname.split('.').next().unwrap_or_default());
        let numbered = (2..).map(|number: u32| format!("{with_host}-{number}"));
        let candidates = [wanted.to_string(), with_host.clone()].into_iter().chain(numbered);
        let mut candidates = candidates.map(|text| Name::fit(&text));
        let name = candidates.find(|name| self.holder(network, name, Role::Name).is_none());
        let name = name.unwrap_or_else(|| wanted.clone());

        let (mut aliases, mut container_info) = (Vec::new(), request.container_info.clone());
        for alias in iter::once(wanted).chain(&request.aliases) {
            if iter::once(&name).chain(&aliases).any(|earlier| earlier.eq_ignore_case(alias)) {
                continue;
            }
            if self.holder(network, alias, Role::Alias).is_none() {
                aliases.push(alias.clone());
            } else if let Some(ContainerInfo { dns_names, .. }) = &mut container_info
                && !dns_names.iter().any(|known| known == alias.as_str())
            {
                dns_names.push(alias.to_string());
            }
        }
        Names { name, aliases, container_info }
    }

    /// Returns the endpoint that keeps another one from having `name` in this role.
    fn holder(&self, network: &Network, name: &Name, role: Role) -> Option<(NodeId, &'a Endpoint)> {
        self.in_network(network).find(|(_, endpoint)| match role {
            Role::Name => endpoint.names().any(|taken| taken.eq_ignore_case(name)),
            Role::Alias => endpoint.name.eq_ignore_case(name),
        })
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::EndpointUpdate;

    use super::*;
    use crate::containers::attach::tests::attach;
    use crate::containers::attach::{is_replaced, update};
    use crate::fixtures::{World, attach_request, attachment};

    /// Node 2 has the endpoint `c5` with the alias `db`.
    fn world() -> World {
        let mut world = World::new();
        let mut other = attachment(5, &world.network("mynet"), [10, 1, 0, 5]);
        other.endpoint.aliases = vec![Name::fit("db")];
        world.add_remote(2, other);
        world
    }

    fn by_docker(name: &str) -> EndpointAttach {
        let labels = [(CONNECTION_LABEL.to_owned(), "1".to_owned())].into();
        EndpointAttach { labels, ..attach_request("mynet", name) }
    }

    fn names(endpoint: &Endpoint) -> Vec<&str> {
        endpoint.names().map(Name::as_str).collect()
    }

    #[test]
    fn a_container_whose_name_is_taken_gets_another() {
        let mut world = world();
        assert_eq!(names(&attach(&mut world, &by_docker("C5"), 1).unwrap().endpoint), ["C5-host-1"]);
        assert_eq!(names(&attach(&mut world, &by_docker("c5"), 2).unwrap().endpoint), ["c5-host-1-2"]);
        assert_eq!(names(&attach(&mut world, &by_docker("db"), 3).unwrap().endpoint), ["db-host-1", "db"]);
    }

    #[test]
    fn an_alias_that_is_taken_costs_a_container_nothing() {
        let mut world = world();
        let web = attach(&mut world, &by_docker("web"), 1).unwrap();
        world.attachments.clear();
        let change = EndpointUpdate {
            aliases: Some(["c5", "www", "WWW", "Web", "db"].map(Name::fit).into()),
            container_info: Some(ContainerInfo {
                dns_names: vec!["web".to_owned()],
                ..ContainerInfo::default()
            }),
            ..EndpointUpdate::default()
        };
        let changed = update(&web, &change, &world.attach_context()).unwrap();
        assert_eq!(names(&changed.endpoint), ["web", "www", "db"]);
        assert!(changed.endpoint.dns_names().eq(["web", "c5"]));
        assert_eq!(update(&changed, &change, &world.attach_context()).unwrap(), changed);
    }

    #[test]
    fn a_stopped_container_keeps_its_address_beside_a_namesake() {
        let mut world = World::new();
        let stopped = attach(&mut world, &by_docker("c200"), 1).unwrap().endpoint;
        world.attachments.clear();
        world.add_remote(2, attachment(200, &world.network("mynet"), [10, 1, 0, 200]));
        assert!(!is_replaced(&stopped, world.me, &world.intent, &world.view, &world.attachments));
    }
}
