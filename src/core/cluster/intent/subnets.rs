//! The subnets of networks: which ones a new network gets, and whether they overlap others.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use overlay_api::model::{Network, Node, Subnet};

use super::{CreateNetwork, Intent, IntentError};

/// The range that provides a network's IPv4 subnet if the user gives none.
const DEFAULT_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8);
/// The prefix length of subnets from the default pool.
const DEFAULT_PREFIX: u8 = 20;

/// The subnets of a new network with their gateways, IPv4 first.
pub(super) fn of_new_network(intent: &Intent, request: &CreateNetwork) -> Result<Vec<Subnet>, IntentError> {
    let mut nets = request.subnets.clone();
    if !nets.iter().any(|net| matches!(net, IpNet::V4(_))) {
        nets.push(free_subnet_from_pool(intent)?);
    }
    nets.sort();
    if let Some(pair) =
        nets.windows(2).find(|pair| pair[0].network().is_ipv4() == pair[1].network().is_ipv4())
    {
        return Err(IntentError::TwoSubnetsOfOneFamily { first: pair[0], second: pair[1] });
    }
    if let Some(gateway) =
        request.gateways.iter().find(|gateway| !nets.iter().any(|net| net.contains(*gateway)))
    {
        return Err(IntentError::GatewayOutside { gateway: *gateway, subnets: nets });
    }
    nets.into_iter().map(|net| with_gateway(net, &request.gateways)).collect()
}

fn with_gateway(net: IpNet, gateways: &[IpAddr]) -> Result<Subnet, IntentError> {
    let mut inside = gateways.iter().copied().filter(|gateway| net.contains(gateway));
    let gateway = inside.next();
    if let (Some(first), Some(second)) = (gateway, inside.next()) {
        return Err(IntentError::TwoGateways { first, second, subnet: net });
    }
    Subnet::new(net, gateway).map_err(|invalid| IntentError::InvalidSubnet { what: invalid.to_string() })
}

/// The lowest subnet of the default pool that overlaps neither a network nor a subnet of a node's own interfaces.
fn free_subnet_from_pool(intent: &Intent) -> Result<IpNet, IntentError> {
    let networks = intent.networks.values().flat_map(|network| &network.subnets).map(|subnet| subnet.net);
    let underlays = intent.nodes.values().flat_map(|node| &node.underlay).copied();
    let taken: Vec<IpNet> = IpNet::aggregate(&networks.chain(underlays).map(|net| net.trunc()).collect());
    let exhausted = IntentError::PoolExhausted { pool: DEFAULT_POOL.into(), prefix: DEFAULT_PREFIX };
    DEFAULT_POOL
        .subnets(DEFAULT_PREFIX)
        .ok()
        .and_then(|mut candidates| {
            candidates.find(|candidate| !taken.iter().any(|taken| overlap(&IpNet::from(*candidate), taken)))
        })
        .map(IpNet::from)
        .ok_or(exhausted)
}

/// Checks that a network overlaps neither the nodes' own subnets nor, unless it may, another network.
pub(super) fn check_overlap(intent: &Intent, network: &Network) -> Result<(), IntentError> {
    for node in intent.nodes.values() {
        if let Some((subnet, underlay)) = underlay_overlap(&network.subnets, node) {
            return Err(IntentError::UnderlayOverlap { subnet, underlay, hostname: node.hostname.clone() });
        }
    }
    if network.options.allow_overlap {
        return Ok(());
    }
    for other in intent.networks.values().filter(|other| other.id != network.id) {
        for (mine, theirs) in pairs(&network.subnets, &other.subnets) {
            if mine.overlaps(&theirs.net) {
                return Err(IntentError::NetworkOverlap {
                    subnet: mine.net,
                    network: other.name.clone(),
                    theirs: theirs.net,
                });
            }
        }
    }
    Ok(())
}

/// The first of `subnets` that overlaps a subnet of the node's own interfaces, and that subnet.
pub(super) fn underlay_overlap(subnets: &[Subnet], node: &Node) -> Option<(IpNet, IpNet)> {
    pairs(subnets, &node.underlay)
        .find(|(subnet, underlay)| subnet.overlaps(underlay))
        .map(|(subnet, underlay)| (subnet.net, *underlay))
}

fn pairs<'a, A, B>(left: &'a [A], right: &'a [B]) -> impl Iterator<Item = (&'a A, &'a B)> {
    left.iter().flat_map(move |one| right.iter().map(move |other| (one, other)))
}

fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}
