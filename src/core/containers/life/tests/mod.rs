//! An agent without a kernel, for the tests of single steps and of crashes.

mod crashes;
mod steps;

use std::net::IpAddr;

use overlay_api::model::Name;
use overlay_api::{ContainerAdmit, ContainerJoin, ContainerOffer, ContainerSpec};

use super::*;
use crate::cluster::model::NetnsId;
use crate::fixtures::{World, apply, create, network};

/// The network `both`, which has IPv4 and IPv6.
const NETWORK: NetworkId = NetworkId::from_bytes([2; 16]);

/// Its `world` has the endpoints that are stored.
struct Agent {
    world: World,
    vacated: Vacated,
    /// The outcome for containers that declare a service.
    service: Result<Option<String>, ApiError>,
    /// The number of steps so far, in place of random bits.
    steps: u64,
}

impl Agent {
    fn new() -> Self {
        let mut world = World::new();
        network(&mut world.intent, create(2, "both", &["10.2.0.0/20", "fd00::/64"])).unwrap();
        Self { world, vacated: Vacated::default(), service: Ok(None), steps: 0 }
    }

    /// Takes a step, and returns its endpoint.
    fn step(&mut self, step: &ContainerStep) -> Result<Option<Attachment>, ApiError> {
        self.steps += 1;
        let bits = u128::from(self.steps).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        let netns = match step {
            ContainerStep::Join(join) => sandbox(&join.netns),
            _ => NetnsRef::reservation(),
        };
        let mut input =
            StepInput { netns, service: None, random: Random { id: bits.to_be_bytes(), mac: [2; 6] } };
        let Transition { removed, stored, subject } = loop {
            match decide(step, &input, &self.world.attach_context(), &self.vacated) {
                Ok(transition) => break transition,
                Err(Halt::Needs(Need::Grant(command))) => drop(apply(&mut self.world.intent, &command)?),
                Err(Halt::Needs(Need::Service(..))) => input.service = Some(self.service.clone()),
                Err(Halt::Refused(error)) => return Err((*error).into()),
            }
        };
        removed
            .iter()
            .filter_map(|id| self.world.missing.get(id))
            .for_each(|it| self.vacated.record(&it.endpoint));
        for id in removed.into_iter().chain(stored.iter().map(|it| it.endpoint.id)) {
            self.world.attachments.remove(&id);
            self.world.missing.remove(&id);
        }
        stored.into_iter().for_each(|it| self.insert(it));
        Ok(self.all().find(|it| Some(it.endpoint.id) == subject).cloned())
    }

    fn insert(&mut self, attachment: Attachment) {
        let World { attachments, missing, .. } = &mut self.world;
        let place = if attachment.netns.is_reservation() { missing } else { attachments };
        place.insert(attachment.endpoint.id, attachment);
    }

    fn all(&self) -> impl Iterator<Item = &Attachment> {
        self.world.attachments.values().chain(self.world.missing.values())
    }

    /// Makes reservations of endpoints, as the agent does if their namespace or their interface is gone.
    fn withdraw(&mut self, is_gone: impl Fn(&Attachment) -> bool) {
        let gone: Vec<_> = self.world.attachments.values().filter(|it| is_gone(it)).cloned().collect();
        for mut attachment in gone {
            self.world.attachments.remove(&attachment.endpoint.id);
            assert!(attachment.reserve());
            self.insert(attachment);
        }
    }
}

/// The network namespace whose path is this number.
fn sandbox(number: &str) -> NetnsRef {
    NetnsRef { path: number.into(), id: NetnsId { dev: 4, ino: number.parse().unwrap() } }
}

/// The container whose id and name are this text.
fn spec(name: &str) -> ContainerSpec {
    ContainerSpec::new(name.to_owned(), Name::fit(name))
}

fn address_of(attachment: &Attachment, ipv6: bool) -> IpAddr {
    attachment.endpoint.addresses().find(|address| address.is_ipv6() == ipv6).unwrap()
}

/// The `Describe` of a container whose id and name are this text.
fn describe(connection: &str, name: &str) -> ContainerStep {
    let info = overlay_api::model::ContainerInfo {
        id: name.to_owned(),
        dns_names: vec![name.to_owned()],
        ..Default::default()
    };
    let change = overlay_api::EndpointUpdate {
        name: Some(Name::fit(name)),
        container_info: Some(info),
        ..Default::default()
    };
    ContainerStep::Describe {
        connection: connection.to_owned(),
        change: change.into(),
        labels: Labels::new(),
    }
}

fn disconnect(connection: &str) -> ContainerStep {
    ContainerStep::Disconnect { connection: connection.to_owned() }
}
