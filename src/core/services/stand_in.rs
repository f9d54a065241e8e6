//! A service that stands in for containers which others know by an alias, such as the name of a service of Compose.
//!
//! On a bridge, an alias leads to the containers themselves, so replacing one breaks its clients. Two labels of the service
//! hide that: the alias leads to the virtual address, and a new container gets clients only once it listens.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::EndpointSockets;
use overlay_api::model::{ContainerInfo, EndpointMode, Service};

use crate::cluster::intent::Intent;
pub use crate::cluster::typed::{ALIASES_LABEL, AWAIT_LABEL, Awaited};

/// Whether the aliases of its backends lead to the service.
pub fn has_aliases(intent: &Intent, service: &Service) -> bool {
    service.options.endpoint_mode == EndpointMode::Vip && intent.services.typed(service.id).takes_aliases
}

impl Awaited {
    /// A container that listens on no port for so long is taken for one that never will.
    pub const TIMEOUT: Duration = Duration::from_secs(10);

    /// The kernel chooses ports from here on for sockets that name none (`ip_local_port_range`).
    pub const FIRST_EPHEMERAL: u16 = 32768;

    /// What a backend of the service waits for. Its own health check knows better.
    pub fn of_backend(intent: &Intent, service: &Service, container: Option<&ContainerInfo>) -> Option<Self> {
        let awaited = &intent.services.typed(service.id).awaited;
        awaited.clone().filter(|_| container.is_none_or(|it| it.health.is_none()))
    }

    /// What to expect of a new container. Files and images name ports that never open, so a port is certain only if the
    /// containers before have `listened` on it.
    pub fn after(listened: &BTreeSet<u16>, in_file: &BTreeSet<u16>, in_image: &BTreeSet<u16>) -> Self {
        let named = if in_file.is_empty() { in_image } else { in_file };
        let ports = match listened & named {
            kept if !kept.is_empty() => kept,
            _ if in_file.len() == 1 && !listened.is_empty() => in_file.clone(),
            _ if !in_file.is_empty() => BTreeSet::new(),
            _ => listened.range(..Self::FIRST_EPHEMERAL).copied().collect(),
        };
        if ports.is_empty() { Self::AnyPort } else { Self::Ports(ports) }
    }

    /// What a container with these sockets lacks, after it has run for `age`.
    pub fn lack(&self, sockets: &EndpointSockets, age: Duration) -> Option<String> {
        match self {
            Self::AnyPort => {
                // A query to DNS has a UDP port, too.
                let listens = !sockets.tcp.is_empty()
                    || sockets.udp.first().is_some_and(|it| *it < Self::FIRST_EPHEMERAL);
                (!listens && age < Self::TIMEOUT).then(|| "it listens on no port".to_owned())
            }
            Self::Ports(ports) => ports
                .difference(&sockets.tcp)
                .next()
                .map(|port| format!("it does not listen on TCP port {port}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ports_that_are_known_to_open_are_awaited() {
        for (listened, in_file, in_image, expected) in [
            (&[][..], &[80][..], &[80][..], "any"),
            (&[80, 9100], &[80, 443], &[9100], "80"),
            (&[8080, 9100], &[], &[80, 8080], "8080"),
            (&[3000, 41234], &[], &[80], "3000"),
            (&[3000], &[4000], &[3000], "4000"),
            (&[3000], &[4000, 4001], &[], "any"),
        ] {
            let [listened, in_file, in_image] =
                [listened, in_file, in_image].map(|it| it.iter().copied().collect());
            let awaited = Awaited::after(&listened, &in_file, &in_image);
            assert_eq!(awaited.to_string(), expected, "{listened:?} {in_file:?} {in_image:?}");
            assert_eq!(expected.parse(), Ok(awaited));
        }
    }

    #[test]
    fn only_the_wait_for_any_port_ends_by_itself() {
        let mut sockets = EndpointSockets::default();
        let port = Awaited::Ports([80].into());
        sockets.udp.insert(40_000);
        assert!(Awaited::AnyPort.lack(&sockets, Duration::ZERO).is_some());
        assert_eq!(Awaited::AnyPort.lack(&sockets, Awaited::TIMEOUT), None);
        sockets.tcp.insert(81);
        assert_eq!(Awaited::AnyPort.lack(&sockets, Duration::ZERO), None);
        assert_eq!(port.lack(&sockets, Duration::MAX).unwrap(), "it does not listen on TCP port 80");
        sockets.tcp.insert(80);
        assert_eq!(port.lack(&sockets, Duration::ZERO), None);
    }
}
