//! Gives the ends of open sockets the names that a rule would use. A record has only the moment at which a connection was opened, and
//! only for a container that a policy selects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{Direction, Endpoint, Peer, Ports};

use super::roster::Roster;
use crate::containers::attach::ResolvedEndpoint;
use crate::policies::{Identity, OpenConnection};

/// The number of a port's outside clients above which they count as one.
const MAX_CLIENTS: usize = 16;

/// The sockets of a container that have the same other end and the same server's port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenSocket {
    /// Who has opened them.
    pub direction: Direction,
    /// The server's port.
    pub port: Ports,
    /// The other end.
    pub other: IpAddr,
    /// Whether that is an address of the container's host.
    pub is_with_host: bool,
}

impl Roster<'_> {
    /// The connections of a container with these endpoints. `outside` names an address that is in none of its networks.
    pub fn open_connections(
        &self,
        (identity, endpoints): (&Identity, &[&Endpoint]),
        sockets: &BTreeSet<OpenSocket>,
        outside: impl Fn(&OpenSocket) -> Peer,
    ) -> BTreeSet<OpenConnection> {
        let own = Peer::Containers(identity.workload());
        let mut connections = BTreeSet::new();
        let mut clients = BTreeMap::<Ports, usize>::new();
        for socket @ &OpenSocket { direction, port, other, is_with_host } in sockets {
            let peers = self.peers_inside(endpoints, other).unwrap_or_else(|| {
                let count = clients.entry(port).or_default();
                *count += usize::from(direction == Direction::In);
                let is_one_of_many = direction == Direction::In && *count > MAX_CLIENTS;
                vec![if is_one_of_many { Peer::Outside } else { outside(socket) }]
            });
            connections.extend(peers.into_iter().map(|peer| match direction {
                Direction::In => OpenConnection { from: peer, to: own.clone(), port, is_with_host },
                Direction::Out => OpenConnection { from: own.clone(), to: peer, port, is_with_host },
            }));
        }
        connections
    }

    /// Who has an address in the networks of these endpoints, if it is in one. The gateway, which needs no rule, is nobody.
    fn peers_inside(&self, endpoints: &[&Endpoint], address: IpAddr) -> Option<Vec<Peer>> {
        let mut networks = endpoints.iter().filter_map(|it| self.intent.networks.get(&it.network));
        let network = networks.find(|network| network.subnet_of(address).is_some())?;
        let service = self.service_at(network.id, address).or_else(|| self.sharing(network, address));
        let backends = service.into_iter().flat_map(|service| self.backends(service));
        let owners = backends
            .filter(|it| it.endpoint.network == network.id)
            .chain(self.endpoint_at(network.id, address));
        let peer = |owner: ResolvedEndpoint<'_>| match owner.endpoint.is_of_host() {
            true => Peer::Host,
            false => Peer::Containers(self.identity(owner).workload()),
        };
        Some(owners.map(peer).collect())
    }
}
