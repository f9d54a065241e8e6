//! The clients and servers between which a recorded connection may have been made.

use overlay_api::AffectedConnection;
use overlay_api::model::{NetworkId, Peer};

use super::parties::{Parties, Party};
use super::ruling::KnownEnd;

/// A client and a server.
pub(super) type Pair<'c, 'p> = [End<'c, 'p>; 2];

/// An end of a connection.
#[derive(Clone, Copy)]
pub(super) struct End<'c, 'p> {
    /// The containers, if it is any.
    pub(super) party: Option<&'c Party<'p>>,
    /// What the other end's rules see of it.
    pub(super) known_as: KnownEnd<'c>,
}

impl<'c, 'p> End<'c, 'p> {
    fn of(party: &'c Party<'p>) -> Self {
        let identity = &party.identity;
        let known_as =
            if party.is_sketchy { KnownEnd::Workload(identity) } else { KnownEnd::Replicas(identity, &[]) };
        Self { party: Some(party), known_as }
    }

    fn in_network(party: &'c Party<'p>, network: NetworkId) -> Self {
        let (identity, addresses) = &party.networks[&network];
        Self { party: Some(party), known_as: KnownEnd::Replicas(identity, addresses) }
    }
}

/// All of them. Running containers meet in each network that they share. With `is_with_host`, an address is the container's host.
pub(super) fn pairs<'c, 'p>(
    parties: &'c Parties<'p>,
    connection: &'c AffectedConnection,
    is_with_host: bool,
) -> Vec<Pair<'c, 'p>> {
    let ends = |peer: &'c Peer| match (parties.of(peer), peer) {
        ([], Peer::Subnet(net, _)) if is_with_host => {
            vec![End { party: None, known_as: KnownEnd::Host(net.addr()) }]
        }
        ([], _) => vec![End { party: None, known_as: KnownEnd::Other(peer) }],
        (parties, _) => parties.iter().map(End::of).collect(),
    };
    let mut pairs = Vec::new();
    let servers = ends(&connection.to);
    for client in ends(&connection.from) {
        for server in servers.iter().copied() {
            let running = [client, server].map(|end| end.party.filter(|party| party.replicas > 0));
            let [Some(one), Some(other)] = running else {
                pairs.push([client, server]);
                continue;
            };
            let shared = one.networks.keys().filter(|network| other.networks.contains_key(network));
            pairs.extend(shared.map(|network| [one, other].map(|party| End::in_network(party, *network))));
        }
    }
    pairs
}
