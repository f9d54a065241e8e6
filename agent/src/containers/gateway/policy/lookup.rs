//! One query for a name outside the cluster.

use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use overlay_api::Verdict;
use overlay_core::cluster::intent::Intent;
use overlay_core::diagnosis::denial;
use overlay_core::policies::{Identity, Selection, is_free_reverse_lookup, is_opened_by_name};
use overlayd_kernel::bpf::NamedAddresses;
use tracing::debug;

use super::resolve;

/// A lookup by a container that a policy selects.
pub(crate) struct Lookup {
    /// The container, as the data path knows it.
    pub(super) container: u32,
    pub(super) identity: Identity,
    pub(super) intent: Arc<Intent>,
    /// In lower case, without the last dot.
    pub(super) name: String,
    pub(super) verdict: Verdict,
    /// Whether it passes without a rule, and so is not recorded.
    pub(super) is_free: bool,
}

impl Lookup {
    pub(crate) fn judge(
        query: &Message,
        container: u32,
        identity: &Identity,
        intent: &Arc<Intent>,
        named: Option<&NamedAddresses>,
    ) -> Self {
        let question = query.queries.first();
        let name = question.map(|question| question.name.to_lowercase().to_ascii()).unwrap_or_default();
        let name = name.trim_end_matches('.').to_owned();
        let selection = Selection::of(identity, intent);
        let judgement = selection.judge_lookup(&name);
        let is_free = judgement.rule.is_none()
            && question.and_then(reversed_address).is_some_and(|address| {
                let known = named.and_then(|named| named.names(container, address));
                is_free_reverse_lookup(
                    &selection,
                    intent,
                    address,
                    &known.map(|it| it.names).unwrap_or_default(),
                )
            });
        let verdict = if is_free { Verdict::Allowed } else { judgement.verdict };
        Self { container, identity: identity.clone(), intent: Arc::clone(intent), name, verdict, is_free }
    }

    pub(crate) fn is_denied(&self) -> bool {
        self.verdict == Verdict::Denied
    }

    /// Which policy denies the name, and what would allow it.
    pub(crate) fn denial(&self) -> Option<String> {
        let end = self.is_denied().then(|| denial::of_lookup(&self.identity, &self.intent, &self.name, None));
        end.flatten().map(|end| end.message)
    }

    /// Tells the data path the addresses in a reply, also those behind aliases. The container must not have them before.
    pub(crate) fn note_addresses(&self, reply: &[u8], named: &NamedAddresses) {
        for (address, ttl) in Message::from_vec(reply).iter().flat_map(resolve::addresses) {
            let opens = is_opened_by_name(address, &self.intent);
            if let Err(error) = named.add(self.container, &self.name, address, ttl, opens) {
                debug!("cannot open {address} for {}: {error:#}", self.name);
            }
        }
    }
}

/// The address whose name a query asks for. Only its one spelling counts, because others could carry data.
fn reversed_address(question: &Query) -> Option<IpAddr> {
    let address = question.name.parse_arpa_name().ok()?.addr();
    (question.query_type == RecordType::PTR && question.name == Name::from(address))
        .then(|| address.to_canonical())
}
