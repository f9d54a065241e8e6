//! Translates between [`PortFaults`] and the sentences in [`Health::error`], which is where the releases up to 0.4.0 read and write
//! them. The faults are stored and announced together with the state, so an earlier agent that takes over leaves nothing stale.
//!
//! An error must never quote text of a backend, which could pass for these words.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{Endpoint, Health, HealthState};

use super::faults::{MAX_PORTS, PortFaults};

/// What stands between two causes.
const SEPARATOR: &str = "; ";

/// The words before and after a list of ports: for one port, and for several. Other nodes read them, so they never change.
type Wording = [(&'static str, &'static str); 2];

const SILENT: Wording = [("TCP port ", " accepts no connection"), ("TCP ports ", " accept no connection")];
const CLOSED: Wording = [("UDP port ", " is closed"), ("UDP ports ", " are closed")];
const AWAITED: Wording = [("UDP port ", " is not open yet"), ("UDP ports ", " are not open yet")];

impl PortFaults {
    /// The faults that an endpoint's node announces.
    pub fn of(endpoint: &Endpoint) -> Self {
        let health = endpoint.service.as_ref().and_then(|membership| membership.health.as_ref());
        health.map(Self::of_health).unwrap_or_default()
    }

    /// Reads the faults from a backend's health.
    pub fn of_health(health: &Health) -> Self {
        let Some(error) = health.error.as_deref().filter(|_| health.state != HealthState::Starting) else {
            return Self::default();
        };
        // A check that the user has chosen times out in the same words, but closes no port.
        let silent = &read(error, SILENT) & &health.closed_ports;
        let awaited_udp = read(error, AWAITED);
        Self { silent, closed_udp: &read(error, CLOSED) | &awaited_udp, awaited_udp }
    }
}

/// Says that the checks of these TCP ports time out, if there are any.
pub fn describe_silent(ports: &BTreeSet<u16>, timeout: Duration) -> Option<String> {
    write(ports, SILENT).map(|text| format!("{text} in {} s", timeout.as_secs()))
}

/// Says that these UDP ports are closed, and that those are not open yet, if there are any.
pub(super) fn describe_udp(closed: &BTreeSet<u16>, awaited: &BTreeSet<u16>) -> Option<String> {
    join([write(closed, CLOSED), write(awaited, AWAITED)])
}

/// Makes one error of several causes.
pub(super) fn join(causes: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    causes.into_iter().flatten().reduce(|all, cause| format!("{all}{SEPARATOR}{cause}"))
}

/// The first cause in an error that [`PortFaults`] does not stand for.
pub(super) fn other_cause(health: &Health) -> Option<String> {
    let is_other = |cause: &&str| !is_of_udp(cause) && read(cause, SILENT).is_disjoint(&health.closed_ports);
    health.error.as_deref()?.split(SEPARATOR).find(is_other).map(str::to_owned)
}

/// What remains of a health without its UDP ports.
pub(super) fn without_udp(health: Health) -> Health {
    let causes = health.error.iter().flat_map(|error| error.split(SEPARATOR));
    let error = join(causes.map(|cause| (!is_of_udp(cause)).then(|| cause.to_owned())));
    Health { error, ..health }
}

fn is_of_udp(cause: &str) -> bool {
    [CLOSED, AWAITED].into_iter().any(|wording| !read(cause, wording).is_empty())
}

fn write(ports: &BTreeSet<u16>, wording: Wording) -> Option<String> {
    let (before, after) = wording[usize::from(ports.len() > 1)];
    let list: Vec<String> = ports.iter().take(MAX_PORTS).map(u16::to_string).collect();
    (!list.is_empty()).then(|| format!("{before}{}{after}", list.join(", ")))
}

fn read(error: &str, wording: Wording) -> BTreeSet<u16> {
    let lists = error.split(SEPARATOR).flat_map(|cause| {
        wording.map(|(before, after)| Some(cause.strip_prefix(before)?.split_once(after)?.0))
    });
    let ports = lists.flatten().flat_map(|list| list.split(", ")).filter_map(|port| port.parse().ok());
    ports.take(MAX_PORTS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_are_those_that_other_nodes_read() {
        let one = "TCP port 1 accepts no connection in 2 s; UDP port 3 is closed; UDP port 5 is not open yet";
        let two = "TCP ports 1, 2 accept no connection in 2 s; UDP ports 3, 4 are closed; UDP ports 5, 6 are not open yet";
        for (count, words) in [(1, one), (2, two)] {
            let [silent, closed, awaited_udp] =
                [1, 3, 5].map(|first| BTreeSet::from_iter(first..first + count));
            let error =
                join([describe_silent(&silent, Duration::from_secs(2)), describe_udp(&closed, &awaited_udp)]);
            assert_eq!(error.as_deref(), Some(words));
            let health =
                Health { state: HealthState::Unhealthy, since: 0, error, closed_ports: silent.clone() };
            let closed_udp = &closed | &awaited_udp;
            assert_eq!(PortFaults::of_health(&health), PortFaults { silent, closed_udp, awaited_udp });
        }
    }

    #[test]
    fn the_path_of_a_check_cannot_pass_for_a_fault() {
        assert!("http://:80/; UDP port 53 is closed".parse::<overlay_api::model::HealthCheck>().is_err());
    }
}
