//! Applies policies to the lookups of names outside the cluster.

use std::sync::Arc;

use hickory_proto::op::{Message, ResponseCode};
use overlay_api::Verdict;
use overlay_api::model::{Direction, Peer};
use overlay_core::cluster::intent::Intent;
use overlay_core::diagnosis::denial;
use overlay_core::policies::{Identity, Selection, Talk, is_opened_by_name};
use overlayd_kernel::bpf::NamedAddresses;
use overlayd_kernel::clock;
use tracing::debug;

use crate::policies::recorder::Ledger;

/// A lookup by a container that a policy selects.
pub(super) struct Lookup {
    /// The container, as the data path knows it.
    container: u32,
    identity: Identity,
    intent: Arc<Intent>,
    /// In lower case, without the last dot.
    name: String,
    verdict: Verdict,
}

impl Lookup {
    pub(super) fn judge(query: &Message, container: u32, identity: &Identity, intent: &Arc<Intent>) -> Self {
        let name =
            query.queries.first().map(|question| question.name.to_lowercase().to_ascii()).unwrap_or_default();
        let name = name.trim_end_matches('.').to_owned();
        let verdict = Selection::of(identity, intent).judge_lookup(&name).verdict;
        Self { container, identity: identity.clone(), intent: Arc::clone(intent), name, verdict }
    }

    pub(super) fn is_denied(&self) -> bool {
        self.verdict == Verdict::Denied
    }

    /// Which policy denies the name, and what would allow it.
    pub(super) fn denial(&self) -> Option<String> {
        denial::of_lookup(&self.identity, &self.intent, &self.name).map(|end| end.message)
    }

    /// Tells the data path the addresses in a reply, also those behind aliases. The container must not have them before.
    pub(super) fn note_addresses(&self, reply: &[u8], named: &NamedAddresses) {
        for record in Message::from_vec(reply).map(|reply| reply.answers).unwrap_or_default() {
            let Some(address) = record.data.ip_addr() else { continue };
            let opens = is_opened_by_name(address, &self.intent);
            if let Err(error) = named.add(self.container, &self.name, address, record.ttl, opens) {
                debug!("cannot open {address} for {}: {error:#}", self.name);
            }
        }
    }

    /// Counts the lookup, unless it says nothing about what the container needs: programs try each search domain, look for
    /// containers that do not run, and ask for the names of their clients.
    pub(super) fn record(self, code: Option<ResponseCode>, ledger: &Ledger) {
        let is_telling =
            if self.is_denied() { self.name.contains('.') } else { code == Some(ResponseCode::NoError) };
        let is_reverse = [".in-addr.arpa", ".ip6.arpa"].iter().any(|zone| self.name.ends_with(zone));
        if let Some(pattern) =
            self.name.parse().ok().filter(|_| is_telling && !is_reverse && !self.name.contains('*'))
        {
            let talk = Talk { direction: Direction::Out, peer: Peer::Dns(pattern), ports: None };
            ledger.lock().add(&self.intent, self.identity, talk, (self.verdict, 1), clock::unix_seconds());
        }
    }
}
