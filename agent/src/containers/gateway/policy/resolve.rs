//! The node's own queries for the addresses of names.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use overlay_core::cluster::model::NetnsRef;
use overlay_core::policies::{Answer, LookupOutcome, Question, ResolvedNames, Upstream};
use tokio::time::timeout;

use crate::containers::gateway::upstream;
use crate::node::resolv_conf;

/// How long a command waits for resolvers, and for how many names.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_OF_COMMAND: usize = 32;

/// Asks the host's resolvers for names on behalf of a command.
pub(crate) async fn resolve_names(conf: &Path, names: BTreeSet<&str>) -> ResolvedNames {
    let names = Vec::from_iter(names.into_iter().take(MAX_OF_COMMAND).map(str::to_owned));
    let addresses = join_all(names.iter().map(|name| resolve_name(conf, name))).await;
    names.into_iter().zip(addresses).collect()
}

/// Returns `None` if it is unknown whether the name has an address.
async fn resolve_name(conf: &Path, name: &str) -> Option<BTreeSet<IpAddr>> {
    let [ip4, ip6] = Question::both(name, Upstream::Host);
    let (ip4, ip6) = tokio::join!(
        timeout(COMMAND_TIMEOUT, ask(&ip4, conf, None)),
        timeout(COMMAND_TIMEOUT, ask(&ip6, conf, None))
    );
    let answers = [ip4, ip6].map(|answer| answer.ok().flatten());
    let is_complete = answers.iter().all(Option::is_some);
    let addresses = BTreeSet::from_iter(answers.into_iter().flatten().flat_map(|answer| answer.addresses));
    (is_complete || !addresses.is_empty()).then_some(addresses)
}

/// Asks Docker's resolver in a container, or else the resolvers in the host's `conf`. Returns `None` if they fail.
pub(super) async fn ask(question: &Question, conf: &Path, docker: Option<&NetnsRef>) -> Option<Answer> {
    let name = Name::from_ascii(format!("{}.", question.name)).ok()?;
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name, if question.is_ipv6 { RecordType::AAAA } else { RecordType::A }));
    let query = query.to_vec().ok()?;
    let reply = match docker {
        Some(netns) => upstream::ask_docker(netns, &query).await?,
        None => upstream::ask_host(&resolv_conf::of_host(conf), &query).await?,
    };
    let message =
        Message::from_vec(&reply.bytes).ok().filter(|_| reply.outcome() != LookupOutcome::Failed)?;
    let ttl = addresses(&message).map(|(_, ttl)| ttl).min().unwrap_or(0);
    Some(Answer {
        addresses: addresses(&message).map(|(address, _)| address).collect(),
        ttl: Duration::from_secs(ttl.into()),
    })
}

/// The addresses in a reply, also those behind aliases, with their times to live.
pub(super) fn addresses(reply: &Message) -> impl Iterator<Item = (IpAddr, u32)> {
    reply.answers.iter().filter_map(|record| Some((record.data.ip_addr()?.to_canonical(), record.ttl)))
}
