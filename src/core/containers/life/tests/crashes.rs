//! Docker starts, stops and removes containers in any order, while the agent and the driver crash at any step.
//!
//! The model has Docker's order of calls and its lock on the network, and all that the driver remembers.

use std::collections::BTreeSet;

use overlay_api::model::CONNECTION_LABEL;
use overlay_api::{EndpointLocal, EndpointRow};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::containers::life::stage::{self, LEASE};

/// The last one has `--ip`, and the one before it `--ip6`.
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// What happens to one request of the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// The agent crashes after it has stored the step, and before the kernel has it. The driver repeats the request.
    AgentCrashes,
    /// The driver crashes before it has passed the answer on. Docker repeats its call.
    DriverCrashes,
    /// The agent crashes before it has stored the step, and stays away until the driver gives up.
    RequestLost,
    /// The same after it has stored the step.
    AnswerLost,
}

#[derive(Debug, Clone, Copy)]
enum Event {
    /// Docker makes its next call for a container that does not run yet.
    Advance(usize, Fault),
    Stop(usize, Fault),
    /// `docker network disconnect`: the namespace stays.
    Leave(usize, Fault),
    Remove(usize),
    /// The driver's regular look at Docker's containers.
    Sweep(Fault),
    DriverCrashes,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// Docker has no such container in the network.
    #[default]
    Absent,
    Stopped,
    HasIpv4,
    HasIpv6,
    Admitted,
    Joined,
    HandedOver,
    Running,
}

#[derive(Debug, Clone, Default)]
struct Container {
    phase: Phase,
    /// Also the number of its network namespace.
    connection: String,
    /// The addresses that Docker has for it.
    addresses: Vec<IpAddr>,
    /// The addresses with which it has last joined.
    home: Vec<IpAddr>,
}

/// What Docker tells, and so what the agent can promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Docker {
    /// Docker 29.
    TellsNames,
    /// Docker 28, with one start at a time.
    StartsOneByOne,
    /// Docker 28. Containers may get each other's addresses.
    StartsTogether,
}

struct Host {
    docker: Docker,
    containers: [Container; NAMES.len()],
    connections: u16,
    agent: Agent,
    /// The driver's memory: the connections whose end the agent has not confirmed.
    ended: BTreeSet<String>,
}

impl Host {
    /// Returns `None` if the driver gives up. No step of these containers is ever refused.
    fn request(&mut self, step: &ContainerStep, fault: Fault) -> Option<Option<Attachment>> {
        if fault == Fault::RequestLost {
            return None;
        }
        let attached: Vec<_> = self.agent.world.attachments.keys().copied().collect();
        let answer = self.agent.step(step).unwrap_or_else(|error| panic!("{step:?}: {error}"));
        self.check();
        match fault {
            Fault::None => return Some(answer),
            Fault::DriverCrashes => self.ended.clear(),
            _ => self.agent.withdraw(|it| !attached.contains(&it.endpoint.id)),
        }
        if fault == Fault::AnswerLost { None } else { self.request(step, Fault::None) }
    }

    fn report_ends(&mut self, fault: Fault) -> Option<()> {
        for connection in self.ended.clone() {
            self.request(&disconnect(&connection), fault)?;
            self.ended.remove(&connection);
        }
        Some(())
    }

    fn any_in(&self, phases: std::ops::RangeInclusive<Phase>) -> bool {
        self.containers.iter().any(|it| phases.contains(&it.phase))
    }

    fn advance(&mut self, index: usize, fault: Fault) {
        let (name, Container { phase, connection, addresses, .. }) =
            (NAMES[index], self.containers[index].clone());
        let done = match phase {
            Phase::Absent | Phase::Stopped => {
                let last =
                    if self.docker == Docker::StartsOneByOne { Phase::HandedOver } else { Phase::HasIpv6 };
                if self.any_in(Phase::HasIpv4..=last) {
                    return;
                }
                if self.docker != Docker::TellsNames && !self.wait_for_lost_leases() {
                    return;
                }
                self.connections += 1;
                self.containers[index].connection = self.connections.to_string();
                self.offer(index, false, fault).map(|()| Phase::HasIpv4)
            }
            Phase::HasIpv4 => self.offer(index, true, fault).map(|()| Phase::HasIpv6),
            Phase::HasIpv6 => {
                let mut admit = ContainerAdmit::new(connection, addresses);
                admit.spec = (self.docker == Docker::TellsNames).then(|| spec(name));
                self.request(&ContainerStep::Admit(admit), fault).map(|_| Phase::Admitted)
            }
            Phase::Admitted => {
                let mut join = ContainerJoin::new(connection.clone(), name.to_owned(), connection);
                join.spec = Some(spec(name));
                self.request(&ContainerStep::Join(join), fault).map(|joined| {
                    assert!(joined.unwrap().endpoint.addresses().eq(addresses.iter().copied()));
                    let home = std::mem::replace(&mut self.containers[index].home, addresses.clone());
                    assert!(self.docker == Docker::StartsTogether || home.is_empty() || home == addresses);
                    Phase::Joined
                })
            }
            // Docker ignores an error.
            Phase::Joined => {
                self.request(&ContainerStep::HandOver { connection }, fault);
                Some(Phase::HandedOver)
            }
            // The driver tries again.
            Phase::HandedOver | Phase::Running => {
                Some(self.request(&describe(&connection, name), fault).map_or(phase, |_| Phase::Running))
            }
        };
        match done {
            Some(phase) => self.containers[index].phase = phase,
            None => self.end(index, Phase::Stopped, fault),
        }
    }

    /// Without a name, nothing tells that a start is over whose end a crash has lost. Its lease must run out, which takes much
    /// longer than any start. Returns whether there is no such lease.
    fn wait_for_lost_leases(&mut self) -> bool {
        let is_known = |it: &str| {
            self.ended.contains(it)
                || self.containers.iter().any(|c| c.phase > Phase::Stopped && c.connection == it)
        };
        let now = self.agent.world.now;
        let admitted = self.agent.all().filter(|it| stage::Stage::of(it, now) == stage::Stage::Admitted);
        if admitted.filter_map(|it| it.lease.as_ref()?.connection.as_deref()).all(is_known) {
            return true;
        }
        let may_wait = !self.any_in(Phase::HasIpv4..=Phase::Joined);
        self.agent.world.now += if may_wait { LEASE } else { Duration::ZERO };
        may_wait
    }

    fn offer(&mut self, index: usize, ipv6: bool, fault: Fault) -> Option<()> {
        self.report_ends(fault)?;
        let mut offer = ContainerOffer::new(NETWORK, ipv6);
        let is_static = match NAMES.len() - index {
            1 => !ipv6,
            // A container that gets this one's IPv4 address frees its IPv6 address.
            2 => ipv6 && self.docker != Docker::StartsTogether,
            _ => false,
        };
        // A new container chooses an address that nobody has had.
        let [high, low] = (self.connections + 1).to_be_bytes();
        let unused = [
            IpAddr::from([10, 2, high, low]),
            IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, self.connections + 1]),
        ];
        let home = self.containers[index].home.get(usize::from(ipv6));
        offer.chosen = is_static.then(|| *home.unwrap_or(&unused[usize::from(ipv6)]));
        match self.docker {
            Docker::TellsNames => offer.name = Some(NAMES[index].to_owned()),
            Docker::StartsOneByOne => offer.candidates = vec![NAMES[index].to_owned()],
            Docker::StartsTogether => offer.candidates = NAMES.map(str::to_owned).into(),
        }
        let offered = self.request(&ContainerStep::Offer(offer.clone()), fault)?.unwrap();
        let address = address_of(&offered, ipv6);
        assert!(offer.chosen.is_none_or(|chosen| chosen == address));
        self.containers[index].addresses.push(address);
        Some(())
    }

    /// The container's connection ends, and with `Phase::Stopped` its namespace too.
    fn end(&mut self, index: usize, phase: Phase, fault: Fault) {
        let container = &mut self.containers[index];
        let (before, connection) =
            (std::mem::replace(&mut container.phase, phase), container.connection.clone());
        container.addresses.clear();
        if phase == Phase::Absent {
            container.home.clear();
        }
        if before >= Phase::HasIpv6 {
            self.ended.insert(connection.clone());
        }
        if self.report_ends(fault).is_some() && before < Phase::Admitted {
            self.request(&ContainerStep::Cancel { network: NETWORK }, fault);
        }
        if phase == Phase::Stopped {
            self.agent.withdraw(|it| it.netns == sandbox(&connection));
        }
    }

    /// A driver that has started compares the attached endpoints with Docker's connections, as soon as the agent answers.
    fn report_lost_ends(&mut self, fault: Fault) -> Option<()> {
        let attached =
            self.agent.world.attachments.values().map(|it| it.endpoint.labels[CONNECTION_LABEL].clone());
        let is_over =
            |id: &String| !self.containers.iter().any(|it| it.phase > Phase::Stopped && it.connection == *id);
        for connection in attached.filter(is_over).collect::<Vec<_>>() {
            self.request(&disconnect(&connection), fault)?;
        }
        Some(())
    }

    fn sweep(&mut self, fault: Fault) -> Option<()> {
        self.report_ends(fault)?;
        self.report_lost_ends(fault)?;
        let known = NAMES.iter().zip(&self.containers).filter(|(_, it)| it.phase != Phase::Absent);
        let known = known.map(|(name, _)| ((*name).to_owned(), ["both".to_owned()].into())).collect();
        let abandoned = self.agent.all().filter(|it| is_abandoned(&row(it), &known));
        let endpoints = abandoned.map(|it| it.endpoint.id).collect();
        self.request(&ContainerStep::Forget { endpoints }, fault).map(drop)
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Advance(index, fault) => self.advance(index, fault),
            Event::Stop(index, fault) if self.containers[index].phase >= Phase::Admitted => {
                self.end(index, Phase::Stopped, fault);
            }
            Event::Leave(index, fault) if self.containers[index].phase >= Phase::HandedOver => {
                self.end(index, Phase::Absent, fault);
            }
            Event::Remove(index) if self.containers[index].phase == Phase::Stopped => {
                self.containers[index] = Container::default();
            }
            Event::Sweep(fault) => drop(self.sweep(fault)),
            Event::DriverCrashes => self.ended.clear(),
            _ => {}
        }
        self.check();
        self.check_addresses_in_use();
    }

    /// What holds for each state of the store.
    fn check(&self) {
        let stored: Vec<_> = self.agent.all().flat_map(|it| it.endpoint.addresses()).collect();
        assert_eq!(stored.iter().collect::<BTreeSet<_>>().len(), stored.len(), "an address is stored twice");
        for (name, Container { home, .. }) in NAMES.iter().zip(&self.containers) {
            let is_home = |it: &Attachment| {
                stage::owner(&it.endpoint) == Some(name) && it.endpoint.addresses().eq(home.iter().copied())
            };
            let is_kept = home.is_empty() || self.agent.all().any(is_home);
            assert!(is_kept || self.docker == Docker::StartsTogether, "{name} has lost {home:?}");
        }
    }

    /// What holds between two calls of Docker.
    fn check_addresses_in_use(&self) {
        let in_use: Vec<_> = self.containers.iter().flat_map(|it| &it.addresses).collect();
        assert_eq!(in_use.iter().collect::<BTreeSet<_>>().len(), in_use.len(), "Docker has an address twice");
        let stored: Vec<_> = self.agent.all().flat_map(|it| it.endpoint.addresses()).collect();
        assert!(in_use.iter().all(|address| stored.contains(address)), "Docker has an address that is free");
    }

    /// Without further faults, all containers run. When they are removed, nothing is left.
    fn settle(&mut self) {
        for _ in 0..NAMES.len() * 8 {
            (0..NAMES.len()).for_each(|index| self.handle(Event::Advance(index, Fault::None)));
        }
        self.agent.world.now += LEASE;
        self.handle(Event::Sweep(Fault::None));
        let is_whole =
            |it: &Attachment| !it.netns.is_reservation() && !it.awaits_handover && it.lease.is_none();
        assert!(self.agent.all().all(is_whole), "{:#?}", self.agent.world.missing);
        let mut names: Vec<_> = self.agent.all().map(|it| it.endpoint.name.as_str()).collect();
        names.sort_unstable();
        assert_eq!(names, NAMES);
        for index in 0..NAMES.len() {
            self.handle(Event::Stop(index, Fault::None));
            self.handle(Event::Remove(index));
        }
        self.handle(Event::Sweep(Fault::None));
        assert_eq!(self.agent.all().next(), None);
    }
}

/// The endpoint as the driver reads it.
fn row(Attachment { endpoint, netns, .. }: &Attachment) -> EndpointRow {
    let local = serde_json::json!({"netns": netns.path, "ifname": "", "host_ifname": ""});
    EndpointRow {
        endpoint: endpoint.clone(),
        network_name: Name::fit("both"),
        node: Default::default(),
        hostname: String::new(),
        local: Some(serde_json::from_value::<EndpointLocal>(local).unwrap()),
        ignored: None,
    }
}

fn event() -> impl Strategy<Value = Event> {
    let fault = || {
        prop_oneof![
            12 => Just(Fault::None),
            2 => Just(Fault::AgentCrashes),
            2 => Just(Fault::DriverCrashes),
            1 => Just(Fault::RequestLost),
            1 => Just(Fault::AnswerLost),
        ]
    };
    let index = || 0..NAMES.len();
    prop_oneof![
        24 => (index(), fault()).prop_map(|(index, fault)| Event::Advance(index, fault)),
        5 => (index(), fault()).prop_map(|(index, fault)| Event::Stop(index, fault)),
        1 => (index(), fault()).prop_map(|(index, fault)| Event::Leave(index, fault)),
        1 => index().prop_map(Event::Remove),
        2 => fault().prop_map(Event::Sweep),
        2 => Just(Event::DriverCrashes),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::with_cases(150) })]

    #[test]
    fn no_crash_loses_an_address_gives_one_twice_or_leaks_one(
        docker in prop_oneof![Just(Docker::TellsNames), Just(Docker::StartsOneByOne), Just(Docker::StartsTogether)],
        events in prop::collection::vec(event(), 0..400),
    ) {
        let mut host = Host { docker, containers: Default::default(), connections: 0, agent: Agent::new(), ended: BTreeSet::new() };
        events.into_iter().for_each(|event| host.handle(event));
        host.settle();
    }
}
