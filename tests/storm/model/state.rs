//! The state of the model: the versions of the configuration that each node may have, the containers, and the time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Instant;

use super::answer::Answer;
use super::config::{Config, Member};
use super::faults::{Avoidance, Burst, Faults};
use super::harm::Victim;
use super::names::{Addresses, Availability, ContainerId, Floating, Host, NetworkName, ServiceName, Tier};

/// All that the storm knows about the cluster without asking it.
#[derive(Debug, Clone)]
pub(crate) struct Model {
    latest: Rc<Config>,
    /// For each host, the versions that it may still act on. A node without its agent or its managers keeps an old one.
    versions: [Vec<Rc<Config>>; Host::ALL.len()],
    pub(crate) containers: BTreeMap<ContainerId, Container>,
    pub(crate) faults: Faults,
    pub(crate) burst: Burst,
    /// Whether each host has had the time to reach a manager.
    is_healed: bool,
    /// The ephemeral workers that have expired, and cannot return by themselves.
    pub(crate) locked_out: BTreeMap<Host, LockedOut>,
    /// The time up to which the model knows the faults, and the time at which the burst has begun.
    pub(crate) now: Instant,
    burst_start: Instant,
    /// The hosts that have lost packets.
    avoidances: BTreeMap<Host, Avoidance>,
    /// The last time at which each place may have suffered.
    pub(super) harm: BTreeMap<Victim, Instant>,
    /// The hosts that had each floating IP when the burst began. The cluster chooses them.
    pub(crate) holders: BTreeMap<Floating, BTreeSet<Host>>,
    /// The first container that has had each address.
    pub(crate) first_users: BTreeMap<IpAddr, ContainerId>,
    /// Whether the cluster has this release's level.
    pub(crate) is_raised: Answer,
    /// Whether networks without IPv6 serve IPv6 clients. The model does not know when each node has heard of a rise.
    pub(crate) translates: Answer,
    /// Whether an operator has chosen clear text between any addresses.
    pub(crate) allows_clear_text: Answer,
    /// The configuration at the time of the backup, while a backup can be restored.
    pub(crate) backup: Option<Rc<Config>>,
    /// Whether the workers' token has ever been rotated, so that a worker's ticket may be outdated.
    pub(crate) has_new_token: bool,
    /// The host whose agent is of the last release.
    pub(crate) older_node: Option<Host>,
    /// Whether the nodes are members by their IPv6 addresses.
    pub(crate) is_over_ipv6: bool,
    /// Whether the hosts have firewalls.
    pub(crate) has_firewalls: bool,
    /// The highest number that a container has had.
    pub(crate) last_container: u32,
}

/// A network namespace with one endpoint, and with servers for both protocols.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Container {
    pub(crate) id: ContainerId,
    pub(crate) host: Host,
    pub(crate) network: NetworkName,
    pub(crate) service: Option<ServiceName>,
    pub(crate) tier: Tier,
    pub(crate) addresses: Addresses,
    /// Whether it was removed in this burst. What it has received before is still judged.
    pub(crate) is_gone: bool,
}

/// An ephemeral worker that is no member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockedOut {
    pub(crate) member: Member,
    /// Whether the current token lets it return. Otherwise it must leave, and join as a new node.
    pub(crate) needs_only_token: bool,
}

impl Model {
    pub(crate) fn new(config: Config, older_node: Option<Host>, now: Instant) -> Self {
        let latest = Rc::new(config);
        Self {
            versions: Host::ALL.map(|_| vec![latest.clone()]),
            latest,
            containers: BTreeMap::new(),
            faults: Faults::default(),
            burst: Burst::default(),
            is_healed: false,
            locked_out: BTreeMap::new(),
            now,
            burst_start: now,
            avoidances: BTreeMap::new(),
            harm: BTreeMap::new(),
            holders: BTreeMap::new(),
            first_users: BTreeMap::new(),
            is_raised: Answer::Yes,
            translates: Answer::Yes,
            allows_clear_text: Answer::No,
            backup: None,
            has_new_token: false,
            older_node,
            is_over_ipv6: false,
            has_firewalls: false,
            last_container: 0,
        }
    }

    /// What the operator has asked for by now.
    pub(crate) const fn config(&self) -> &Rc<Config> {
        &self.latest
    }

    /// Adds a version, which each node may get at any time from now on.
    pub(crate) fn change(&mut self, edit: impl FnOnce(&mut Config)) {
        edit(Rc::make_mut(&mut self.latest));
        self.versions.iter_mut().for_each(|versions| versions.push(self.latest.clone()));
        self.burst.has_changed = true;
        for Container { id, host, .. } in self.containers.values() {
            if self.latest.drained.contains(id) || self.latest.is(*host, Availability::Drain) {
                self.burst.drains.entry(*id).or_insert(self.now);
            }
        }
    }

    /// Lets time pass. Call this before and after each change of the faults, because they count for all time between two calls.
    pub(crate) fn advance_to(&mut self, now: Instant) {
        self.burst.extend_faults(&self.faults, self.now, now);
        self.faults.extend_avoidances(&mut self.avoidances, now);
        self.now = now;
    }

    /// Whether the others may have avoided the host in this burst, because it has lost packets.
    pub(super) fn may_be_avoided(&self, host: Host) -> bool {
        self.avoidances.get(&host).is_some_and(|avoidance| avoidance.until > self.burst_start)
    }

    /// Returns the model in which each version has had this edit.
    pub(super) fn with_each_version(&self, edit: impl Fn(&mut Config)) -> Self {
        let mut model = self.clone();
        let versions = model.versions.iter_mut().flatten().chain([&mut model.latest]);
        versions.for_each(|version| edit(Rc::make_mut(version)));
        model
    }

    /// The versions that a host may act on.
    pub(crate) fn versions(&self, host: Host) -> impl Iterator<Item = &Config> {
        self.versions[host as usize].iter().map(|version| &**version)
    }

    /// Answers a question that this host decides.
    pub(crate) fn at<T: Into<Answer>>(&self, host: Host, question: impl Fn(&Config) -> T) -> Answer {
        Answer::common(self.versions(host).map(|version| question(version).into()))
    }

    /// Whether a value is the same in all versions that any member may act on.
    pub(crate) fn is_constant<T: PartialEq>(&self, value: impl Fn(&Config) -> T) -> bool {
        let latest = value(&self.latest);
        self.members().flat_map(|host| self.versions(host)).all(|version| value(version) == latest)
    }

    /// Returns the model of the healed cluster. All members have the latest version, and other hosts keep theirs.
    pub(crate) fn healed(&self) -> Self {
        let mut healed =
            Self { burst: Burst::default(), burst_start: self.now, is_healed: true, ..self.clone() };
        self.members().for_each(|host| healed.versions[host as usize] = vec![self.latest.clone()]);
        healed.containers.retain(|_, container| !container.is_gone);
        healed
    }

    /// Begins the next burst.
    pub(crate) fn settle(&mut self) {
        *self = Self { is_healed: false, ..self.healed() };
    }

    /// Whether the host has learned from a manager that it is no member.
    pub(super) fn knows_of_lockout(&self, host: Host) -> bool {
        self.is_healed && !self.is_member(host)
    }

    /// Notes that the CA or the managers are replaced. A worker that has expired can then return only as a new node.
    pub(crate) fn replace_trust(&mut self) {
        self.burst.has_new_trust = true;
        self.locked_out.values_mut().for_each(|worker| worker.needs_only_token = false);
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = Host> {
        self.latest.members.keys().copied()
    }

    pub(crate) fn is_member(&self, host: Host) -> bool {
        self.latest.members.contains_key(&host)
    }

    /// The containers that have not been removed.
    pub(crate) fn present(&self) -> impl Iterator<Item = &Container> {
        self.containers.values().filter(|container| !container.is_gone)
    }

    /// Whether the host's agent answers commands.
    pub(crate) fn is_attended(&self, host: Host) -> bool {
        !self.faults.outages.contains_key(&host)
    }

    /// Whether the agents of two hosts can talk to each other.
    pub(crate) fn are_linked(&self, one: Host, other: Host) -> bool {
        let Faults { unplugged, blocked, lossy, .. } = &self.faults;
        let hears =
            |from, to| !unplugged.contains(&to) && !lossy.contains(&to) && !blocked.contains(&(from, to));
        self.is_attended(one)
            && self.is_attended(other)
            && (one == other || hears(one, other) && hears(other, one))
    }

    /// The managers that reach a quorum, so that they take commands.
    pub(crate) fn working_managers(&self) -> Vec<Host> {
        let managers = self.latest.managers();
        let links = |host| managers.iter().filter(|other| self.are_linked(host, **other)).count();
        managers.iter().copied().filter(|host| 2 * links(*host) > managers.len()).collect()
    }

    /// Whether the host is an ephemeral worker that the managers may have removed in this burst.
    pub(crate) fn may_have_expired(&self, host: Host) -> bool {
        self.latest.is_ephemeral(host) && self.burst.has_touched(host)
    }

    /// Whether the managers surely list the host.
    pub(crate) fn is_listed(&self, host: Host) -> bool {
        self.is_member(host) && !self.may_have_expired(host)
    }

    /// Whether the host is a member that reaches the working managers.
    pub(crate) fn is_in_touch(&self, host: Host) -> bool {
        let managers = self.working_managers();
        self.is_listed(host)
            && !managers.is_empty()
            && managers.iter().all(|manager| self.are_linked(host, *manager))
    }

    /// Whether no fault lasts.
    pub(crate) fn is_whole(&self) -> bool {
        self.faults == Faults::default()
    }
}
