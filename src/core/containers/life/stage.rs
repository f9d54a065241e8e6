//! How an endpoint stores its stage. All of it is in labels.

use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::{
    Attachment, CONNECTION_LABEL, CONTAINER_LABEL, Endpoint, EndpointId, LEASE_LABEL, Name, NetworkId,
    STATIC_LABEL,
};
use serde::{Deserialize, Serialize};

use super::Machine;

/// How long a start may take from one step to the next. Docker repeats a call for 30 s, and the driver a request for 10 s.
/// A lease runs out only if a crash has lost the step that ends it.
pub(super) const LEASE: Duration = Duration::from_secs(120);

/// The claim of one start on an endpoint's addresses, from `Offer` until `HandOver`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Lease {
    /// The time of the latest step, in seconds since the Unix epoch.
    pub(super) since: u64,
    /// The name of the container that starts, if Docker has told it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
    /// The addresses that the user has chosen.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) chosen: Vec<IpAddr>,
    /// The connection, since `Admit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) connection: Option<String>,
    /// The name of the interface, if the user has chosen it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ifname: Option<String>,
    /// Whether the container has IPv6 turned off on the interface.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) without_ipv6: bool,
}

impl Lease {
    pub(super) fn of(endpoint: &Endpoint) -> Option<Self> {
        serde_json::from_str(endpoint.labels.get(LEASE_LABEL)?).ok()
    }

    /// Gives the lease to an endpoint, for the time [`LEASE`] from now.
    pub(super) fn grant(self, endpoint: &mut Endpoint, now: Duration) {
        let text = serde_json::to_string(&Self { since: now.as_secs(), ..self }).unwrap_or_default();
        endpoint.labels.insert(LEASE_LABEL.to_owned(), text);
    }

    pub(super) fn is_for(&self, connection: &str) -> bool {
        self.connection.as_deref() == Some(connection)
    }
}

/// The stage of a reservation, which is an endpoint of Docker's driver without a network namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Docker has the address, and creates the connection next.
    Offered,
    /// A connection has the addresses, and joins next.
    Admitted,
    /// No start has the addresses. They wait for the container that had them, if there is one.
    Stopped,
}

impl Stage {
    pub(super) fn of(reservation: &Endpoint, now: Duration) -> Self {
        // The clock may have been set back.
        match Lease::of(reservation).filter(|lease| lease.since.abs_diff(now.as_secs()) < LEASE.as_secs()) {
            Some(Lease { connection: None, .. }) => Self::Offered,
            Some(_) => Self::Admitted,
            None => Self::Stopped,
        }
    }
}

/// The id of the container that has or had the endpoint.
pub(super) fn owner(endpoint: &Endpoint) -> Option<&str> {
    endpoint.labels.get(CONTAINER_LABEL).filter(|_| endpoint.is_joined_by_docker()).map(String::as_str)
}

/// Whether the endpoint's container has this address from `--ip` or `--ip6`.
pub(super) fn is_static(endpoint: &Endpoint, address: IpAddr) -> bool {
    let listed = endpoint.labels.get(STATIC_LABEL);
    listed.is_some_and(|listed| listed.split(',').any(|text| text.parse() == Ok(address)))
}

/// The name of a reservation that belongs to no container.
pub(super) fn placeholder(id: [u8; 16]) -> Name {
    Name::fit(&format!("reserved-{}", EndpointId::from_bytes(id).short()))
}

impl Machine<'_> {
    pub(super) fn stage(&self, reservation: &Attachment) -> Stage {
        Stage::of(&reservation.endpoint, self.now())
    }

    pub(super) fn reservations(&self) -> impl Iterator<Item = &Attachment> {
        self.missing.values().filter(|it| it.netns.is_reservation() && it.endpoint.is_joined_by_docker())
    }

    pub(super) fn reservations_in(&self, network: NetworkId) -> impl Iterator<Item = &Attachment> {
        self.reservations().filter(move |it| it.endpoint.network == network)
    }

    /// The reservation that was admitted for the connection.
    pub(super) fn admitted(&self, connection: &str) -> Option<&Attachment> {
        self.reservations().find(|it| Lease::of(&it.endpoint).is_some_and(|lease| lease.is_for(connection)))
    }

    /// The endpoint of a connection that has joined.
    pub(super) fn attached(&self, connection: &str) -> Option<&Attachment> {
        self.present
            .values()
            .find(|it| it.endpoint.labels.get(CONNECTION_LABEL).is_some_and(|id| id == connection))
    }

    /// Ends the lease of a reservation. One that belongs to no container goes with it.
    pub(super) fn end_lease(&mut self, id: EndpointId) {
        if let Some(mut reservation) = self.missing.remove(&id).filter(|it| owner(&it.endpoint).is_some()) {
            reservation.endpoint.labels.remove(LEASE_LABEL);
            self.store(reservation);
        }
    }
}
