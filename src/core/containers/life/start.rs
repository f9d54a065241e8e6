//! The steps before a container joins. Docker asks for addresses before it says for whom, so the agent reserves them.
//!
//! Docker locks a network from a container's first `RequestAddress` until the end of its `CreateEndpoint`
//! (`Network.CreateEndpoint` in libnetwork). So a network has one offer at a time, and a new offer ends the one before.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::{
    CONNECTION_LABEL, CONTAINER_LABEL, Endpoint, EndpointId, MacAddr, Name, NetworkId, Publish, by_family,
};
use overlay_api::{ContainerAdmit, ContainerOffer, ContainerSpec, EndpointAttach};

use super::stage::{self, Stage};
use super::{Halt, Machine, Need, StepError};
use crate::cluster::intent::IntentError;
use crate::cluster::model::{Attachment, Lease, NetnsRef, Network};
use crate::containers::attach::{self, AttachContext, AttachDecision, AttachError, Random};
use crate::containers::docker_ports;
use crate::services::declared::Members;

/// What a start wants of its reservation.
struct Wish {
    /// The agent chooses those of the other families.
    addresses: Vec<IpAddr>,
    /// The addresses that the agent must not choose.
    avoided: Vec<IpAddr>,
    mac: Option<MacAddr>,
    lease: Lease,
}

/// Where a container had its addresses before.
enum Former {
    Reservation(Box<Attachment>),
    /// A container of its name has left these.
    Vacancy(Vec<IpAddr>),
}

impl Former {
    fn of(reservation: &Attachment) -> Self {
        Self::Reservation(Box::new(reservation.clone()))
    }
}

impl Machine<'_> {
    /// Reserves the address that the user has chosen, or the one that a container of this name had before, or a new one.
    pub(super) fn offer(&mut self, offer: &ContainerOffer) -> Result<EndpointId, Halt> {
        let network = self.network(offer.network)?;
        let has_family = |ipv6| network.subnets.iter().any(|subnet| subnet.gateway.is_ipv6() == ipv6);
        if !has_family(offer.ipv6) {
            return Err(StepError::NoSuchFamily { network: network.name.clone(), ipv6: offer.ipv6 }.into());
        }
        if !offer.ipv6 || !has_family(false) {
            self.end_earlier_starts(network.id, offer.name.as_ref());
        }
        let is_asked = |address: &IpAddr| address.is_ipv6() == offer.ipv6;
        let begun = self.reservations_in(network.id).find(|it| self.stage(it) == Stage::Offered);
        let mut lease = begun.and_then(|it| it.lease.clone()).unwrap_or_default();
        lease.name.clone_from(&offer.name);
        lease.chosen.retain(|address| !is_asked(address));
        lease.chosen.extend(offer.chosen);

        let former = match begun.map(Former::of).or_else(|| self.former(offer)) {
            Some(Former::Reservation(reservation)) => *reservation,
            Some(Former::Vacancy(addresses)) => return self.reserve_anew(network, &addresses, &lease),
            None => return self.reserve_anew(network, &[], &lease),
        };
        let (had, mut addresses): (Vec<_>, Vec<_>) = former.endpoint.addresses().partition(is_asked);
        let had = had.first().copied();
        // If another container got a static address, its own could not start.
        let avoided = had.filter(|had| stage::is_static(&former.endpoint, *had));
        addresses.extend(offer.chosen.or(had.filter(|_| avoided.is_none())));
        let avoided = avoided.filter(|_| offer.chosen.is_none()).into_iter().collect();
        self.reserve(network, Some(former), Wish { addresses, avoided, mac: None, lease })
    }

    /// Reserves addresses for a container that has none: those that its predecessor has `vacated`, or else some that no other
    /// container has vacated. Neither is worth a new grant, for which the managers would have to answer.
    fn reserve_anew(
        &mut self,
        network: &Network,
        vacated: &[IpAddr],
        lease: &Lease,
    ) -> Result<EndpointId, Halt> {
        let wish = |addresses, avoided| Wish { addresses, avoided, mac: None, lease: lease.clone() };
        let same = (!vacated.is_empty()).then(|| wish(vacated.to_vec(), Vec::new()));
        let other = wish(Vec::new(), self.vacated.addresses_in(network.id).collect());
        for preferred in same.into_iter().chain([other]).filter(|_| lease.chosen.is_empty()) {
            let mut attempt = self.clone();
            // Nor is either worth an address out of the quarantine.
            attempt.before.exhausted = const { &BTreeSet::new() };
            if let Ok(id) = attempt.reserve(network, None, preferred) {
                *self = attempt;
                return Ok(id);
            }
        }
        self.reserve(network, None, wish(lease.chosen.clone(), Vec::new()))
    }

    /// Gives a container that has never run the reservation that it would have after a stop.
    pub(super) fn set_aside(&mut self, network: NetworkId, spec: &ContainerSpec) -> Result<EndpointId, Halt> {
        let is_its = |reserved: &&Attachment| {
            reserved.endpoint.network == network && stage::owner(&reserved.endpoint) == Some(spec.id.as_str())
        };
        if let Some(known) = self.present.values().chain(self.missing.values()).find(is_its) {
            return Ok(known.endpoint.id);
        }
        let id = self.reserve_anew(self.network(network)?, &[], &Lease::default())?;
        // Docker has one container of a name, so the one that had it before is gone.
        let former = self.reservations_in(network).filter(|it| it.endpoint.name == spec.name);
        self.forget(&Vec::from_iter(former.map(|it| it.endpoint.id)));
        if let Some(Attachment { endpoint, .. }) = self.missing.get_mut(&id) {
            endpoint.name.clone_from(&spec.name);
            endpoint.labels.insert(CONTAINER_LABEL.to_owned(), spec.id.clone());
        }
        self.end_lease(id);
        Ok(id)
    }

    pub(super) fn cancel(&mut self, network: NetworkId) {
        self.end_earlier_starts(network, None);
    }

    /// Ends the offer in a network. Docker has one connection of a name in a network, so an earlier one of `name` ends too.
    fn end_earlier_starts(&mut self, network: NetworkId, name: Option<&String>) {
        let is_over =
            |lease: &Lease| lease.connection.is_none() || (name.is_some() && lease.name.as_ref() == name);
        let over = self.reservations_in(network).filter(|it| it.lease.as_ref().is_some_and(is_over));
        for id in over.map(|it| it.endpoint.id).collect::<Vec<_>>() {
            self.end_lease(id);
        }
    }

    /// The addresses that an offer is for. Without the container's name, several that start at the same moment may get each
    /// other's address.
    fn former(&self, offer: &ContainerOffer) -> Option<Former> {
        let stopped = || self.reservations_in(offer.network).filter(|it| self.stage(it) == Stage::Stopped);
        if let Some(chosen) = offer.chosen {
            return stopped()
                .find(|it| it.endpoint.addresses().any(|address| address == chosen))
                .map(Former::of);
        }
        let is_dynamic = |reserved: &&Attachment| {
            let mut asked = reserved.endpoint.addresses().filter(|address| address.is_ipv6() == offer.ipv6);
            !asked.any(|address| stage::is_static(&reserved.endpoint, address))
        };
        let dynamic = || stopped().filter(is_dynamic);
        let named = |name: &String| {
            let reservation = dynamic().find(|it| self.is_named(&it.endpoint, name)).map(Former::of);
            reservation.or_else(|| self.vacancy(offer.network, name))
        };
        let candidate = |id: &String| {
            let own = dynamic().find(|it| stage::owner(&it.endpoint) == Some(id.as_str()));
            own.map(Former::of).or_else(|| named(offer.candidate_names.get(id)?))
        };
        offer.name.as_ref().map_or_else(|| offer.candidates.iter().find_map(candidate), named)
    }

    /// The addresses that are held for a container of this name, or that the last one has left, unless an endpoint of this node has
    /// one of them by now. The reservation of a held container that has stopped does not count.
    fn vacancy(&self, network: NetworkId, container: &str) -> Option<Former> {
        let is_free = |addresses: &[IpAddr], counts: &dyn Fn(&Attachment) -> bool| {
            let local = self.present.values().chain(self.missing.values().filter(|it| counts(it)));
            let local = local.map(|it| &it.endpoint).filter(|it| it.network == network);
            !local.flat_map(Endpoint::addresses).any(|address| addresses.contains(&address))
        };
        let mut held = self.vacated.heritage(network, container).into_iter();
        let held = held.find(|addresses| is_free(addresses, &|it| self.stage(it) != Stage::Stopped));
        let AttachContext { quarantine, intent, .. } = self.before;
        let is_safe =
            |addresses: &&[IpAddr]| addresses.iter().all(|it| quarantine.may_inherit((network, *it), intent));
        let left = || self.vacated.of(network, container).filter(is_safe).filter(|it| is_free(it, &|_| true));
        held.or_else(|| left().map(<[IpAddr]>::to_vec)).map(Former::Vacancy)
    }

    /// Whether the endpoint is of the container with this name. Until `Describe`, only the endpoint's own name tells. That ends
    /// with the host's name if Compose has made it up, or if it was taken.
    fn is_named(&self, endpoint: &Endpoint, container: &str) -> bool {
        let hostname = self.before.intent.hostname(self.before.me);
        let with_host = format!("{container}-{}", hostname.split('.').next().unwrap_or_default());
        match endpoint.dns_names().next() {
            Some(name) => name == container,
            None => [container, with_host.as_str()].map(Name::fit).contains(&endpoint.name),
        }
    }

    /// Gives the addresses to the connection, and refuses whatever its `Join` would refuse.
    pub(super) fn admit(&mut self, admit: &ContainerAdmit) -> Result<EndpointId, Halt> {
        self.check_host_ports(&admit.host_ports)?;
        let holder = |stage| {
            self.reservations().find(|reserved| {
                self.stage(reserved) == stage
                    && admit.network.is_none_or(|network| network == reserved.endpoint.network)
                    && reserved.endpoint.addresses().any(|address| admit.addresses.contains(&address))
            })
        };
        let leased = self.admitted(&admit.connection).or_else(|| holder(Stage::Offered));
        let network = leased.map(|it| it.endpoint.network).or(admit.network).ok_or(StepError::NotReserved)?;
        let network = self.network(network)?;
        let mut lease = leased.and_then(|it| it.lease.clone()).unwrap_or_default();
        lease.connection = Some(admit.connection.clone());
        lease.ifname = admit.ifname.clone();
        lease.without_ipv6 = admit.without_ipv6;

        let former = leased.or_else(|| holder(Stage::Stopped)).cloned();
        // Docker does not answer while it starts itself. Then the container is as it was when it last ran.
        let named =
            former.as_ref().zip(lease.name.as_ref()).filter(|(it, name)| self.is_named(&it.endpoint, name));
        let known = named.and_then(|(it, _)| stage::owner(&it.endpoint));
        let container = admit.spec.as_ref().map(|spec| spec.id.as_str()).or(known).map(str::to_owned);
        // Docker asks for no IPv6 address if the container has IPv6 turned off.
        let kept = former.iter().flat_map(|it| it.endpoint.addresses());
        let addresses = admit.addresses.iter().copied().chain(kept).collect();
        let id =
            self.reserve(network, former, Wish { addresses, avoided: Vec::new(), mac: admit.mac, lease })?;
        if let Some(container) = container {
            self.rehearse_join(admit, container)?;
        }
        Ok(id)
    }

    /// Refuses ports that a service publishes: it would get their clients.
    fn check_host_ports(&self, ports: &[Publish]) -> Result<(), Halt> {
        let AttachContext { me, intent, view, .. } = self.before;
        if ports.is_empty() {
            return Ok(());
        }
        let members = Members::of(intent, view.endpoints_with(me, &self.present));
        intent.services_publishing(ports).try_for_each(|service| {
            let port = docker_ports::first_shadowed(ports, &members.open_ports(service));
            port.map_or(Ok(()), |port| {
                Err(StepError::PortPublished { port, service: service.name.clone() }.into())
            })
        })
    }

    /// Stores the reservation of a start. It takes the place of the `former` one, and still belongs to the same container.
    fn reserve(
        &mut self,
        network: &Network,
        former: Option<Attachment>,
        wish: Wish,
    ) -> Result<EndpointId, Halt> {
        let AttachContext { me, intent, released, .. } = self.before;
        intent.check_in_network(me, network).map_err(IntentError::from).map_err(AttachError::from)?;
        let (ip, ip6) = by_family(&wish.addresses);
        let request = EndpointAttach {
            ip,
            ip6,
            mac: wish.mac,
            labels: [(CONNECTION_LABEL.to_owned(), String::new())].into(),
            ..EndpointAttach::new("", network.id.to_string(), stage::placeholder(self.input.random.id))
        };
        let count = self.missing.len();
        self.missing.retain(|id, _| former.as_ref().is_none_or(|it| it.endpoint.id != *id));
        let is_in_the_way = |reserved: &&Attachment| {
            self.stage(reserved) == Stage::Admitted && attach::replaces(&request, &reserved.endpoint, intent)
        };
        if let Some(address) =
            self.reservations().filter(is_in_the_way).find_map(|it| it.endpoint.addresses().next())
        {
            return Err(StepError::AddressAdmitted { address }.into());
        }
        self.missing.retain(|_, it| !attach::replaces(&request, &it.endpoint, intent));
        // A node that takes no new endpoints lets those come back that it has.
        if self.missing.len() == count {
            self.before.check_node()?;
        }

        let held = self.vacated.held_in(network.id).flat_map(Endpoint::addresses);
        let avoided =
            held.filter(|address| !wish.addresses.contains(address)).chain(wish.avoided.iter().copied());
        let released = released.iter().copied().chain(avoided.map(|address| (network.id, address))).collect();
        let context = AttachContext { released: &released, ..self.context() };
        // With the same bits, the endpoint keeps its id.
        let same = |it: &Attachment| Random { id: *it.endpoint.id.as_bytes(), mac: it.endpoint.mac.bytes() };
        let random = former.as_ref().map_or(self.input.random, same);
        let mut reservation = plan(&request, NetnsRef::reservation(), &context, random)?;
        if let Some(Attachment { endpoint: former, .. }) = former {
            let Endpoint { id, mac, ip4, ip6, .. } = reservation.endpoint;
            reservation.endpoint = Endpoint { id, mac, ip4, ip6, ..former };
        }
        wish.lease.grant(&mut reservation, self.now());
        Ok(self.store(reservation))
    }
}

/// As [`attach::plan`].
pub(super) fn plan(
    request: &EndpointAttach,
    netns: NetnsRef,
    context: &AttachContext<'_>,
    random: Random,
) -> Result<Attachment, Halt> {
    match attach::plan(request, netns, context, random)? {
        AttachDecision::Ready(attachment) => Ok(attachment),
        AttachDecision::NeedsGrant(command) => Err(Halt::Needs(Need::Grant(Box::new(command)))),
    }
}
