//! Record type 9: the state of one of the node's [spares](crate::spares). Record type 10, without a body: the node asks for cover.
//! Record type 11, without a body: its Docker is down. Record type 12: a Compose service with a container that has failed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::RecordKey;

pub(super) const STATE: u8 = 9;
pub(super) const COVER: u8 = 10;
pub(super) const DOCKER_DOWN: u8 = 11;
pub(super) const FAILED: u8 = 12;

/// How many spares, and how many failed services, a node announces at most.
const MAX_SPARES: usize = 1024;

/// What a node announces about spares and other containers that do not run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpareFacts {
    /// The states of its own spares, by `PROJECT/SERVICE`.
    pub states: BTreeMap<String, SpareState>,
    /// Whether it is about to be drained or to shut down, and waits for spares to stand in. Its containers still get clients.
    pub asks_for_cover: bool,
    /// Whether its Docker does not answer, and so restarts no container. Its endpoints tell which containers still run.
    pub is_docker_down: bool,
    /// Each `PROJECT/SERVICE` with a regular container that has exited with a code other than 0.
    pub failed: BTreeSet<String>,
}

/// What a spare does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpareState {
    /// It is stopped, and can start.
    Ready,
    /// It runs, and does not serve yet.
    Starting,
    /// It serves.
    Serving,
    /// It runs, and has not served for so long that the next spare starts.
    Late,
    /// It gets no new clients, and is about to stop.
    Draining,
    /// It has not started, or has ended by itself. Its node tries again later.
    Failed,
    /// Docker does not have it.
    Missing,
    /// Docker does not answer.
    #[default]
    #[serde(other)]
    Unknown,
}

impl SpareFacts {
    pub(super) fn encode(&self) -> impl Iterator<Item = (RecordKey, Vec<u8>)> {
        let states = self.states.iter().take(MAX_SPARES);
        let states = states.map(|it| (RecordKey::hashed(STATE, it.0.as_bytes()), super::encode(&it)));
        let failed = self.failed.iter().take(MAX_SPARES);
        let failed = failed.map(|it| (RecordKey::hashed(FAILED, it.as_bytes()), super::encode(it)));
        let flags = [self.asks_for_cover.then_some(COVER), self.is_docker_down.then_some(DOCKER_DOWN)];
        states
            .chain(failed)
            .chain(flags.into_iter().flatten().map(|kind| (RecordKey { kind, id: [0; 16] }, Vec::new())))
    }

    /// Adds a record, within the limit.
    pub(super) fn decode(&mut self, kind: u8, body: &[u8]) {
        match kind {
            COVER => self.asks_for_cover = true,
            DOCKER_DOWN => self.is_docker_down = true,
            FAILED if self.failed.len() < MAX_SPARES => self.failed.extend(super::decode::<String>(body)),
            STATE if self.states.len() < MAX_SPARES => self.states.extend(super::decode::<(_, _)>(body)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::facts::{FactStore, NodeFact};
    use crate::fixtures::{fact, node_id};

    #[test]
    fn spares_travel_and_are_withdrawn() {
        let [mut owner, mut other] = [1, 2].map(|n| FactStore::new(node_id(n), 1));
        let states = [("shop/web".to_owned(), SpareState::Late), ("shop/api".to_owned(), SpareState::Ready)];
        for spares in [
            SpareFacts {
                states: states.into(),
                asks_for_cover: true,
                is_docker_down: true,
                failed: ["shop/setup".to_owned()].into(),
            },
            SpareFacts::default(),
        ] {
            let sent = NodeFact { spares, ..fact(1, 1500) };
            other.merge(owner.announce(&sent, &[]).unwrap());
            assert_eq!(other.node_fact(node_id(1)), Some(&sent));
        }
    }
}
