//! Compiles policies for the data path, which judges a connection with one lookup of a class and a few of rules.
//!
//! The *class* of an address stands for the set of all peers in the rules that match it. A *subject* stands for the policies of a
//! container. Both are hashes of what they stand for, so an agent that starts computes the numbers that the kernel has, and none
//! travels in a packet. They hold within one *epoch*, which is a hash of all policies in the book. Other policies get new entries
//! beside the former ones, and each container changes over in one step.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{Hash, Hasher as _};
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use overlay_api::model::{Direction, Name, Peer, Policy, Ports, Rule, SelectorKey};
use siphasher::sip::SipHasher13;

use super::identity::Identity;
use super::names::name_id;
use super::selection::{GROUPS, Selection, is_group};

/// A subject, or the other end of a compiled rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub [u32; 2]);

/// What the rules say about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Class {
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
    pub subject: Id,
    /// A class, [`Id::ANYBODY`], or a name.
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
    /// The places in `peers`.
    numbers: HashMap<Peer, usize>,
    /// The selectors, under the values of one of their conditions. Those without such a condition are under `None`.
    selectors: HashMap<Option<(SelectorKey, String)>, Vec<usize>>,
    subnets: HashMap<IpNet, Vec<usize>>,
    prefix_lengths: BTreeSet<u8>,
    /// The classes so far, and those that have each peer.
    classes: BTreeSet<Id>,
    classes_with: Vec<Vec<Id>>,
}

impl Id {
    /// The other end of the rules for everybody, and the subject without rules.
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
        self.classes_with.push(Vec::new());
    }

    /// Whether it has exactly these policies.
    pub fn has<'a>(&self, policies: impl IntoIterator<Item = &'a Policy>) -> bool {
        self.policies.iter().eq(policies)
    }

    /// The epoch.
    pub const fn epoch(&self) -> u32 {
        self.epoch
    }

    /// The number of classes so far. A new one needs rules.
    pub fn class_count(&self) -> usize {
        self.classes.len()
    }

    /// The class of an endpoint's address.
    pub fn class_of_endpoint(&mut self, identity: &Identity, address: IpAddr) -> Class {
        let keys = identity.pairs().map(|(key, value)| Some((key, value.clone()))).chain([None]);
        let candidates = keys.filter_map(|key| self.selectors.get(&key)).flatten().copied();
        let matches = |number: &usize| matches!(&self.peers[*number], Peer::Containers(it) if identity.matches(it) == Some(true));
        let numbers = candidates.filter(matches).chain(self.subnets_around(address.into())).collect();
        Class { id: self.class(&numbers), is_host: false, is_near: false }
    }

    /// The class of an endpoint through which any node's host reaches the network.
    pub fn class_of_host(&mut self, address: IpAddr) -> Class {
        let numbers = self.subnets_around(address.into()).chain([self.numbers[&Peer::Host]]).collect();
        Class { id: self.class(&numbers), is_host: true, is_near: false }
    }

    /// The classes of all that is no endpoint. The longest prefix counts.
    pub fn classes_outside(&mut self, host: &BTreeSet<IpAddr>, bridges: &[IpNet]) -> BTreeMap<IpNet, Class> {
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
        let class = |(prefix, is_host): (IpNet, bool)| {
            let kind = self.numbers[if is_host { &Peer::Host } else { &Peer::Outside }];
            let numbers = self.subnets_around(prefix).chain((!is_group(prefix)).then_some(kind)).collect();
            let is_near = is_host || bridges.iter().any(|subnet| subnet.contains(&prefix));
            (prefix, Class { id: self.class(&numbers), is_host, is_near })
        };
        prefixes.into_iter().map(class).collect()
    }

    fn subnets_around(&self, prefix: IpNet) -> impl Iterator<Item = usize> {
        let lengths = self.prefix_lengths.range(..=prefix.prefix_len());
        let around = lengths
            .filter_map(move |length| self.subnets.get(&IpNet::new(prefix.addr(), *length).ok()?.trunc()));
        around.flatten().copied().filter(move |number| {
            matches!(&self.peers[*number], Peer::Subnet(_, except) if !except.iter().any(|net| net.contains(&prefix)))
        })
    }

    fn class(&mut self, numbers: &BTreeSet<usize>) -> Id {
        let id = Id::of(numbers);
        if self.classes.insert(id) {
            numbers.iter().for_each(|number| self.classes_with[*number].push(id));
        }
        id
    }

    /// The subject of a container. The book must have the policies that are in force for it.
    pub fn subject(&self, selection: &Selection<'_>) -> Id {
        let names =
            |direction| Vec::from_iter(selection.in_force(direction).map(|policy| policy.name.clone()));
        self.subject_of(&names(Direction::In), &names(Direction::Out))
    }

    /// The same by the names of those policies.
    pub fn subject_of(&self, incoming: &[Name], outgoing: &[Name]) -> Id {
        Id::of(&(self.epoch, incoming, outgoing))
    }

    /// The rules of that subject for the classes so far. Some may come twice.
    pub fn rules<'a>(&'a self, selection: &'a Selection<'_>) -> impl Iterator<Item = RuleEntry> + 'a {
        let subject = self.subject(selection);
        let of_direction = move |direction| {
            let rules =
                selection.in_force(direction).filter_map(move |policy| policy.rules(direction)).flatten();
            rules.flat_map(move |rule| {
                let peers = self.peers_of(rule, direction);
                prefixes(rule).into_iter().flat_map(move |ports| {
                    peers.clone().into_iter().map(move |peer| RuleEntry { subject, peer, direction, ports })
                })
            })
        };
        of_direction(Direction::In).chain(of_direction(Direction::Out))
    }

    fn peers_of(&self, rule: &Rule, direction: Direction) -> Vec<Id> {
        let classes = |peer| self.numbers.get(peer).map_or(&[][..], |number| &self.classes_with[*number]);
        match &rule.peer {
            Peer::Any => vec![Id::ANYBODY],
            Peer::Dns(pattern) => vec![Id::of_name(name_id(pattern))],
            Peer::Outside if direction == Direction::In => {
                [classes(&Peer::Outside), classes(&Peer::Host)].concat()
            }
            peer => classes(peer).to_vec(),
        }
    }
}

fn prefixes(rule: &Rule) -> Vec<PortPrefix> {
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
