//! The subnets of networks: which ones a new network gets, and whether they overlap others.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use overlay_api::model::{AddressPool, Subnet};
use overlay_api::text::Hinted;

use super::{CreateNetwork, Intent, IntentError};
use crate::cluster::model::{Network, Node};

/// The range that provides a network's IPv4 subnet if the user gives none.
const DEFAULT_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8);
/// The prefix length of subnets from the default pool.
const DEFAULT_PREFIX: u8 = 20;

/// The part of that range with which proposers begin. LANs, clouds, VPNs and the pools of Docker, Podman and Kubernetes keep to
/// other parts by default.
const RARE_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 72, 0, 0), 13);

/// The ranges from which Docker takes the subnets of its bridges, unless it is told otherwise.
const DOCKER_POOLS: [Ipv4Net; 2] = [
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
];
/// The part of those that Docker leaves out.
const NOT_DOCKERS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 16);

/// The warning for a new network with these subnets, if Docker likes to give one of them to a bridge.
pub fn warning_of_docker_pool(subnets: &[IpNet]) -> Option<Hinted> {
    let is_dockers = |subnet: &&IpNet| {
        DOCKER_POOLS.iter().any(|pool| overlap(subnet, &(*pool).into()))
            && !IpNet::from(NOT_DOCKERS).contains(*subnet)
    };
    let subnet = subnets.iter().find(is_dockers)?;
    Some(Hinted::new(
        format!(
            "{subnet} is in Docker's pool for bridges: the nodes of this version keep Docker off it, but a host that has such \
             a bridge cannot join"
        ),
        "if you can, leave the subnet out, and the network gets one that Docker does not use",
    ))
}

impl Intent {
    /// Gives each of these new networks an IPv4 subnet of the cluster's pool, unless it names one or an IPv4 gateway. Call this
    /// before proposing: `apply` must decide as it does in all releases, and begins at 10.0.0.0.
    ///
    /// # Errors
    /// The operator has chosen a pool, and it is used up.
    pub fn choose_subnets(&self, networks: &mut [CreateNetwork]) -> Result<(), IntentError> {
        let AddressPool(chosen) = self.options().default_addr_pool();
        let pools = if chosen.is_empty() { &[RARE_POOL][..] } else { &chosen };
        let mut named: Vec<IpNet> = networks.iter().flat_map(|network| network.subnets.clone()).collect();
        for network in networks {
            let mut addresses =
                network.subnets.iter().map(IpNet::addr).chain(network.gateways.iter().copied());
            if addresses.any(|address| address.is_ipv4()) {
                continue;
            }
            if let Some(subnet) = pools.iter().find_map(|pool| free_subnet(self, *pool, &named)) {
                network.subnets.push(subnet);
                named.push(subnet);
            } else if let Some(pool) = chosen.last() {
                return Err(IntentError::PoolExhausted { pool: (*pool).into(), prefix: prefix_in(*pool) });
            }
        }
        Ok(())
    }
}

/// The prefix length of the subnets from a pool. A small pool gives smaller ones, so that it has room for several networks.
fn prefix_in(pool: Ipv4Net) -> u8 {
    (pool.prefix_len() + 4).clamp(DEFAULT_PREFIX, AddressPool::MAX_PREFIX)
}

/// The subnets of a new network with their gateways, IPv4 first.
pub(super) fn of_new_network(intent: &Intent, request: &CreateNetwork) -> Result<Vec<Subnet>, IntentError> {
    let mut nets = request.subnets.clone();
    if !nets.iter().any(|net| matches!(net, IpNet::V4(_))) {
        let exhausted = IntentError::PoolExhausted { pool: DEFAULT_POOL.into(), prefix: DEFAULT_PREFIX };
        nets.push(free_subnet(intent, DEFAULT_POOL, &[]).ok_or(exhausted)?);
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

/// The lowest subnet of a pool that overlaps neither a network, nor a subnet of a node's own interfaces, nor one of `others`.
fn free_subnet(intent: &Intent, pool: Ipv4Net, others: &[IpNet]) -> Option<IpNet> {
    let networks = intent.networks.values().flat_map(|network| &network.subnets).map(|subnet| subnet.net);
    let underlays = intent.nodes.values().flat_map(|node| &node.underlay).chain(others).copied();
    let taken: Vec<IpNet> = IpNet::aggregate(&networks.chain(underlays).map(|net| net.trunc()).collect());
    let mut candidates = pool.subnets(prefix_in(pool)).ok()?.map(IpNet::from);
    candidates.find(|candidate| !taken.iter().any(|taken| overlap(candidate, taken)))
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

#[cfg(test)]
mod tests {
    use crate::fixtures::{cluster, create, network, node_id};

    #[test]
    fn only_a_subnet_that_docker_would_choose_gets_a_warning() {
        let warns = |subnet: &str| super::warning_of_docker_pool(&[subnet.parse().unwrap()]).is_some();
        assert!(["172.20.0.0/16", "172.31.5.0/24", "192.168.0.0/20", "172.0.0.0/8"].into_iter().all(warns));
        assert!(!["172.16.0.0/16", "172.32.0.0/16", "10.7.0.0/16", "fd00::/64"].into_iter().any(warns));
    }

    #[test]
    fn proposers_choose_rare_subnets_that_are_free() {
        let mut intent = cluster(1);
        intent.nodes.get_mut(&node_id(1)).unwrap().underlay.push("10.72.0.0/24".parse().unwrap());
        network(&mut intent, create(9, "old", &["10.72.16.0/24"])).unwrap();
        let mut new =
            [create(1, "a", &[]), create(2, "b", &["10.72.32.0/24"]), create(3, "c", &["fd00::/64"])];
        intent.choose_subnets(&mut new).unwrap();
        let subnets = new.map(|network| format!("{:?}", network.subnets));
        assert_eq!(subnets, ["[10.72.48.0/20]", "[10.72.32.0/24]", "[fd00::/64, 10.72.64.0/20]"]);
    }

    #[test]
    fn an_operators_pool_is_the_only_one() {
        let mut intent = cluster(1);
        let options = &mut intent.cluster.as_mut().unwrap().later_options;
        options.default_addr_pool = Some("172.30.0.0/23, 10.20.0.0/24".parse().unwrap());
        let mut new = [1, 2, 3, 4].map(|number| create(number, "a", &[]));
        assert!(matches!(intent.choose_subnets(&mut new), Err(super::IntentError::PoolExhausted { .. })));
        let subnets = new.map(|network| format!("{:?}", network.subnets));
        assert_eq!(subnets, ["[172.30.0.0/24]", "[172.30.1.0/24]", "[10.20.0.0/24]", "[]"]);
        for invalid in ["", "fd00::/16", "10.0.0.0/25", "10.20.0.1/16"] {
            invalid.parse::<super::AddressPool>().unwrap_err();
        }
    }
}
