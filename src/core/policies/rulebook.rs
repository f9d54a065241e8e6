//! Compiles policies for the data path, which judges a connection with one lookup of a security identity and a few of rules.
//!
//! The *security identity* of an address stands for the set of all peers in the rules that match it. For an endpoint, it follows
//! from the labels in its [`Identity`]. A *policy set* stands for the policies of a container. Both are hashes of what they stand
//! for, so an agent that starts computes the numbers that the kernel has, and none travels in a packet. They hold within one
//! *epoch*, which is a hash of all policies in the book. Other policies get new entries beside the former ones, and each container
//! changes over in one step.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{Hash, Hasher as _};
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use overlay_api::model::{Direction, Name, Peer, Policy, Ports, Rule, SelectorKey};
use siphasher::sip::SipHasher13;

use super::identity::Identity;
use super::names::name_id;
use super::selection::{GROUPS, Selection, is_group};

/// The VNI under which the results of [`Rulebook::identify_forwarded`] are stored. No network has it.
pub const FORWARDED_VNI: u32 = 2;

/// A policy set, or the other end of a compiled rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub [u32; 2]);

/// What the rules say about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SecurityIdentity {
    /// The peers that match it.
    pub id: Id,
    /// Whether the host has it. No name opens such an address.
    pub is_host: bool,
    /// Whether packets for it stay on the host: it is the host's, or on one of its bridges.
    pub is_near: bool,
}

/// Connections that are allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleEntry {
    /// The containers.
    pub policy_set: Id,
    /// A security identity, [`Id::ANYBODY`], or a name.
    pub peer: Id,
    /// Who opens them.
    pub direction: Direction,
    /// Their protocols and ports.
    pub ports: PortPrefix,
}

/// The first bits of a protocol's number and the port behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortPrefix {
    /// The protocol.
    pub protocol: u8,
    /// The first port.
    pub port: u16,
    /// How many of these 24 bits count.
    pub bits: u8,
}

/// Some policies, with an index of their peers.
#[derive(Debug, Clone, Default)]
pub struct Rulebook {
    policies: Vec<Policy>,
    epoch: u32,
    peers: Vec<Peer>,
    /// The index of each peer in `peers`.
    numbers: HashMap<Peer, usize>,
    /// The selectors, under the values of one of their conditions. Those without such a condition are under `None`.
    selectors: HashMap<Option<(SelectorKey, String)>, Vec<usize>>,
    subnets: HashMap<IpNet, Vec<usize>>,
    prefix_lengths: BTreeSet<u8>,
    /// The security identities so far, and those that have each peer. Some have it only for the containers of one project.
    security_identities: BTreeSet<Id>,
    identities_of_peers: Vec<Vec<(Id, Option<String>)>>,
}

impl Id {
    /// The other end of the rules for everybody, and the policy set without rules.
    pub const ANYBODY: Self = Self([0, 0]);

    /// The other end of the rules for the name with this number.
    pub const fn of_name(name: u32) -> Self {
        Self([name, 0])
    }

    /// The second word tells it from a name.
    fn of(content: &impl Hash) -> Self {
        let mut hasher = SipHasher13::new();
        content.hash(&mut hasher);
        let hash = hasher.finish();
        Self([hash as u32, (hash >> 32) as u32 | 1])
    }
}

impl Rulebook {
    /// Indexes these policies.
    pub fn new(policies: Vec<Policy>) -> Self {
        let texts = policies
            .iter()
            .map(|it| (&it.name, Vec::from_iter(it.all_rules().map(|(way, rule)| (way, rule.to_string())))));
        let mut book = Self { epoch: Id::of(&Vec::from_iter(texts)).0[0], ..Self::default() };
        let peers = policies.iter().flat_map(Policy::all_rules).map(|(_, rule)| &rule.peer);
        for peer in [&Peer::Host, &Peer::Outside].into_iter().chain(peers) {
            if !matches!(peer, Peer::Any | Peer::Dns(_)) && !book.numbers.contains_key(peer) {
                book.index(peer);
            }
        }
        Self { policies, ..book }
    }

    fn index(&mut self, peer: &Peer) {
        let number = self.peers.len();
        match peer {
            Peer::Containers(selector) => {
                // The later keys, such as the service, tell containers apart better than the project does.
                let term = selector.terms().filter(|term| !term.is_negated && !term.values.is_empty()).last();
                let keys = term.map_or(vec![None], |term| {
                    term.values.iter().map(|value| Some((term.key.clone(), value.clone()))).collect()
                });
                keys.into_iter().for_each(|key| self.selectors.entry(key).or_default().push(number));
            }
            Peer::Subnet(net, _) => {
                self.subnets.entry(*net).or_default().push(number);
                self.prefix_lengths.insert(net.prefix_len());
            }
            _ => {}
        }
        self.numbers.insert(peer.clone(), number);
        self.peers.push(peer.clone());
        self.identities_of_peers.push(Vec::new());
    }

    /// Whether it has exactly these policies.
    pub fn has<'a>(&self, policies: impl IntoIterator<Item = &'a Policy>) -> bool {
        self.policies.iter().eq(policies)
    }

    /// The epoch.
    pub const fn epoch(&self) -> u32 {
        self.epoch
    }

    /// The number of security identities so far. A new one needs rules.
    pub fn security_identity_count(&self) -> usize {
        self.security_identities.len()
    }

    /// The security identity of an endpoint's address.
    pub fn identify_endpoint(&mut self, identity: &Identity, address: IpAddr) -> SecurityIdentity {
        let keys = identity.pairs().map(|(key, value)| Some((key, value.clone()))).chain([None]);
        let candidates = keys.filter_map(|key| self.selectors.get(&key)).flatten().copied();
        let matches = |number: &usize| matches!(&self.peers[*number], Peer::Containers(it) if identity.matches(it) == Some(true));
        let numbers: BTreeSet<_> =
            candidates.filter(matches).chain(self.subnets_around(address.into())).collect();
        let project = |number: &usize| match &self.peers[*number] {
            Peer::Containers(selector) => Some((*number, identity.confined_to(selector)?)),
            _ => None,
        };
        let projects = numbers.iter().filter_map(project).collect();
        SecurityIdentity { id: self.confined_identity(&numbers, &projects), is_host: false, is_near: false }
    }

    /// The security identity of an endpoint through which any node's host reaches the network.
    pub fn identify_host(&mut self, address: IpAddr) -> SecurityIdentity {
        let numbers = self.subnets_around(address.into()).chain([self.numbers[&Peer::Host]]).collect();
        SecurityIdentity { id: self.security_identity(&numbers), is_host: true, is_near: false }
    }

    /// The security identity of the clients to which NAT has given this address of the host.
    pub fn identify_forwarded(&mut self, address: IpAddr) -> SecurityIdentity {
        let numbers = self.subnets_around(address.into()).chain([self.numbers[&Peer::Outside]]).collect();
        SecurityIdentity { id: self.security_identity(&numbers), is_host: false, is_near: true }
    }

    /// The security identities of all that is no endpoint. The longest prefix counts.
    pub fn identify_outside(
        &mut self,
        host: &BTreeSet<IpAddr>,
        bridges: &[IpNet],
    ) -> BTreeMap<IpNet, SecurityIdentity> {
        let mut prefixes =
            BTreeMap::from([Ipv4Net::default().into(), Ipv6Net::default().into()].map(|all| (all, false)));
        for peer in &self.peers {
            if let Peer::Subnet(net, except) = peer {
                prefixes.extend(except.iter().chain([net]).map(|net| (*net, false)));
            }
        }
        prefixes.extend(GROUPS.map(|groups| (groups, false)));
        prefixes.extend(bridges.iter().map(|subnet| (*subnet, false)));
        prefixes.extend(host.iter().map(|address| ((*address).into(), true)));
        let security_identity = |(prefix, is_host): (IpNet, bool)| {
            let kind = self.numbers[if is_host { &Peer::Host } else { &Peer::Outside }];
            let numbers = self.subnets_around(prefix).chain((!is_group(prefix)).then_some(kind)).collect();
            let is_near = is_host || bridges.iter().any(|subnet| subnet.contains(&prefix));
            (prefix, SecurityIdentity { id: self.security_identity(&numbers), is_host, is_near })
        };
        prefixes.into_iter().map(security_identity).collect()
    }

    fn subnets_around(&self, prefix: IpNet) -> impl Iterator<Item = usize> {
        let lengths = self.prefix_lengths.range(..=prefix.prefix_len());
        let around = lengths
            .filter_map(move |length| self.subnets.get(&IpNet::new(prefix.addr(), *length).ok()?.trunc()));
        around.flatten().copied().filter(move |number| {
            matches!(&self.peers[*number], Peer::Subnet(_, except) if !except.iter().any(|net| net.contains(&prefix)))
        })
    }

    fn security_identity(&mut self, numbers: &BTreeSet<usize>) -> Id {
        self.confined_identity(numbers, &BTreeMap::new())
    }

    /// The security identity of these peers, of which some match only for the containers of a project.
    fn confined_identity(&mut self, numbers: &BTreeSet<usize>, projects: &BTreeMap<usize, &str>) -> Id {
        let id = if projects.is_empty() { Id::of(numbers) } else { Id::of(&(numbers, projects)) };
        if self.security_identities.insert(id) {
            for number in numbers {
                self.identities_of_peers[*number]
                    .push((id, projects.get(number).copied().map(str::to_owned)));
            }
        }
        id
    }

    /// The policy set of a container. The book must have the policies that are in force for it.
    pub fn policy_set(&self, selection: &Selection<'_>) -> Id {
        let names =
            |direction| Vec::from_iter(selection.in_force(direction).map(|policy| policy.name.clone()));
        self.policy_set_of(&names(Direction::In), &names(Direction::Out), selection.project.as_deref())
    }

    /// The policy set of a container, by the names of the policies that are in force for it, and by [`Selection::project`].
    pub fn policy_set_of(&self, incoming: &[Name], outgoing: &[Name], project: Option<&str>) -> Id {
        let id = Id::of(&(self.epoch, incoming, outgoing));
        project.map_or(id, |project| Id::of(&(id, project)))
    }

    /// The rules of that policy set for the security identities so far. Some may come twice.
    pub fn rules<'a>(&'a self, selection: &'a Selection<'_>) -> impl Iterator<Item = RuleEntry> + 'a {
        let policy_set = self.policy_set(selection);
        let of_direction = move |direction| {
            let rules =
                selection.in_force(direction).filter_map(move |policy| policy.rules(direction)).flatten();
            rules.flat_map(move |rule| {
                let peers = self.peers_of(rule, direction, selection.project.as_deref());
                prefixes(rule).into_iter().flat_map(move |ports| {
                    peers.clone().into_iter().map(move |peer| RuleEntry {
                        policy_set,
                        peer,
                        direction,
                        ports,
                    })
                })
            })
        };
        of_direction(Direction::In).chain(of_direction(Direction::Out))
    }

    fn peers_of(&self, rule: &Rule, direction: Direction, project: Option<&str>) -> Vec<Id> {
        let security_identities = |peer| {
            let all =
                self.numbers.get(peer).into_iter().flat_map(|number| &self.identities_of_peers[*number]);
            all.filter(|(_, only)| only.is_none() || only.as_deref() == project).map(|(id, _)| *id)
        };
        match &rule.peer {
            Peer::Any => vec![Id::ANYBODY],
            Peer::Dns(pattern) => vec![Id::of_name(name_id(pattern))],
            Peer::Outside if direction == Direction::In => {
                security_identities(&Peer::Outside).chain(security_identities(&Peer::Host)).collect()
            }
            peer => security_identities(peer).collect(),
        }
    }
}

/// Returns the aligned blocks that cover the ports of a rule.
pub(super) fn prefixes(rule: &Rule) -> Vec<PortPrefix> {
    match &rule.ports {
        None => vec![PortPrefix { protocol: 0, port: 0, bits: 0 }],
        Some(all) => all.iter().copied().flat_map(prefixes_of).collect(),
    }
}

/// Covers a range with as few aligned blocks as possible.
fn prefixes_of(ports: Ports) -> impl Iterator<Item = PortPrefix> {
    let (mut first, end) =
        ports.range().map_or((0, 1 << 16), |range| (u32::from(range.first()), u32::from(range.last()) + 1));
    std::iter::from_fn(move || {
        let free_bits = first.trailing_zeros().min((end - first).checked_ilog2()?);
        let prefix =
            PortPrefix { protocol: ports.protocol(), port: first as u16, bits: 24 - free_bits as u8 };
        first += 1 << free_bits;
        Some(prefix)
    })
}
