//! Reads what has become of attempts to open TCP connections.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use aya::maps::Array;
use overlay_abi::attempts::{self as abi, Account, EndpointDropKey, mark, state};
use overlay_abi::services::Backend;
use overlay_abi::{Address, DropReason, LocalEndpoint};
use overlay_api::model::EndpointId;
use overlay_core::datapath::attempts::{Answers, Attempt, AttemptLocation, AttemptOutcome, Reading, Way};
use overlay_core::services::lb::BackendSlot;

use super::Observer;
use crate::bpf::{batch, tables};

impl Observer {
    /// Returns the attempts that have ended within these times since the host's boot, and takes what the programs have counted
    /// since the last call. So there may be only one caller.
    ///
    /// # Errors
    /// A map cannot be read.
    pub fn attempts(&self, ended: Range<Duration>) -> Result<Reading> {
        let maps = self.maps();
        let answers = batch::take::<Account, abi::Answers>(&maps.answers)?;
        let drops = batch::take::<EndpointDropKey, u64>(&maps.endpoint_drops)?;
        let has_ended = |attempt: &abi::Attempt| attempt.way != 0 && ended.contains(&end_of(attempt));
        let mut attempts = Vec::from_iter(maps.attempts.read_where(has_ended).into_values());
        attempts.sort_by_key(end_of);
        if attempts.is_empty() && answers.is_empty() && drops.is_empty() {
            return Ok(Reading::default());
        }

        let mut endpoints = BTreeMap::new();
        batch::for_each_entry(&maps.endpoints, |ifindex: &u32, endpoint: &LocalEndpoint| {
            endpoints.insert(*ifindex, AttemptLocation::Endpoint(endpoint.vni, endpoint.mac));
            Ok(())
        })?;
        let place = |way: u32, at: u32| match decode_way(way)? {
            Way::Ingress => Some((AttemptLocation::Port(at.try_into().ok()?), Way::Ingress)),
            way => Some((*endpoints.get(&at)?, way)),
        };
        let slots = Array::<_, Backend>::try_from(&maps.backends)?;
        let mut backends = BTreeMap::new();
        let mut backend = |slot: u16| {
            let read = || slots.get(&slot.into(), 0).ok().filter(tables::is_backend);
            *backends.entry(slot).or_insert_with(|| read().map(|it| EndpointId::from_bytes(it.endpoint)))
        };
        let attempt =
            |raw: &abi::Attempt| Some(decode(raw, place(raw.way.into(), raw.ends.at)?, backend(raw.backend)));
        let answers = answers.iter().filter_map(|(account, cpus)| {
            let (location, way) = place(account.way, account.at)?;
            let sum = |field: fn(&abi::Answers) -> u64| cpus.iter().map(field).sum();
            Some((
                location,
                way,
                Answers {
                    answered: sum(|it| it.answered),
                    micros: sum(|it| it.micros),
                    refused: sum(|it| it.refused),
                },
            ))
        });
        let drops = drops.iter().filter_map(|(key, cpus)| {
            let reason = DropReason::ALL.iter().find(|reason| **reason as u32 == key.reason)?;
            Some((*endpoints.get(&key.ifindex)?, reason.name(), cpus.iter().sum()))
        });
        Ok(Reading {
            attempts: attempts.iter().filter_map(attempt).collect(),
            answers: answers.collect(),
            drops: drops.collect(),
        })
    }

    /// The slot of a backend.
    ///
    /// # Errors
    /// As for [`Observer::backends`].
    pub fn slot_of(&self, backend: EndpointId) -> Result<Option<BackendSlot>> {
        Ok(self
            .backend_entries()?
            .into_iter()
            .find(|(_, entry)| entry.endpoint == backend)
            .map(|(slot, _)| slot))
    }
}

fn end_of(attempt: &abi::Attempt) -> Duration {
    Duration::from_nanos(attempt.began) + Duration::from_micros(attempt.took.into())
}

fn decode_way(number: u32) -> Option<Way> {
    Some(match abi::Way::ALL.into_iter().find(|way| *way as u32 == number)? {
        abi::Way::Served => Way::Served,
        abi::Way::Published => Way::Published,
        abi::Way::Inside => Way::Inside,
        abi::Way::Outside => Way::Outside,
        abi::Way::Ingress => Way::Ingress,
    })
}

fn decode(
    raw: &abi::Attempt,
    (location, way): (AttemptLocation, Way),
    backend: Option<EndpointId>,
) -> Attempt {
    let ip = |address: Address| IpAddr::from(Ipv6Addr::from(address.0)).to_canonical();
    let outcome = match raw.state {
        state::ANSWERED => AttemptOutcome::Answered,
        state::REFUSED => AttemptOutcome::Refused,
        state::IGNORED => AttemptOutcome::Ignored,
        _ => AttemptOutcome::Unanswered,
    };
    Attempt {
        location,
        way,
        client: ip(raw.ends.client),
        server: SocketAddr::new(ip(raw.ends.server), raw.ends.server_port),
        backend,
        outcome,
        is_repeated: raw.marks & mark::REPEATED != 0,
        is_crafted: raw.marks & mark::CRAFTED != 0,
        at: end_of(raw),
    }
}
