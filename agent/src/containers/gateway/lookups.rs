//! Notes what the host's resolvers make of the containers' queries, and asks them again for `doctor`.

use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use overlay_core::cluster::facts::Symptom;
use overlay_core::containers::names::{NameServer, ResolvConf};
use overlay_core::diagnosis::doctor::{LookupFailure, LookupLog, PastLookup, ResolverTrial, SLOW_REPLY};
use overlayd_kernel::clock;
use parking_lot::Mutex;

use super::upstream::{self, Reply};

/// A longer query is not kept.
const MAX_QUERY: usize = 512;

static LOG: LazyLock<Mutex<LookupLog>> = LazyLock::new(Mutex::default);

/// Notes the reply that a query has got after a time. `search` has the host's search domains.
pub(super) fn note(query: &[u8], reply: Option<&Reply>, took: Duration, search: &[String]) {
    let Some(question) = upstream::question(query).filter(|_| query.len() <= MAX_QUERY) else { return };
    let mut name = question.name.to_lowercase();
    name.set_fqdn(false);
    let lookup = PastLookup {
        // This escapes all but printable characters.
        name: name.to_ascii(),
        record_type: question.query_type.into(),
        query: query.to_vec(),
        failure: failure(reply, took),
        at: clock::since_boot(),
    };
    LOG.lock().record(lookup, search);
}

/// The look-ups that an examination must repeat. There are none unless some have failed.
pub fn suspect_lookups() -> Vec<PastLookup> {
    LOG.lock().to_repeat(clock::since_boot())
}

/// Asks each of the host's resolvers for the root's name servers, and for the `suspects`. Returns how soon each one replies, and
/// the symptom if look-ups still fail.
pub async fn try_resolvers(
    conf: &ResolvConf,
    suspects: &[PastLookup],
) -> (Vec<(IpAddr, Option<Duration>)>, Option<Symptom>) {
    let root = upstream::root_query().to_vec().unwrap_or_default();
    let trials = join_all(conf.servers.iter().map(|server| try_one(conf, server, &root, suspects))).await;
    (
        trials.iter().map(|trial| (trial.address, trial.replies().then_some(trial.delay))).collect(),
        LOG.lock().judge(suspects, &trials),
    )
}

async fn try_one(
    conf: &ResolvConf,
    server: &NameServer,
    root: &[u8],
    suspects: &[PastLookup],
) -> ResolverTrial {
    let repeated = join_all(suspects.iter().map(|it| ask(conf, server, &it.query)));
    let ((root, delay), repeated) = tokio::join!(ask(conf, server, root), repeated);
    let repeated = repeated.into_iter().map(|(failure, _)| failure).collect();
    ResolverTrial { address: server.address, root, delay, repeated }
}

/// Returns why the query has failed, and how long its reply has taken if it has one.
async fn ask(conf: &ResolvConf, server: &NameServer, query: &[u8]) -> (Option<LookupFailure>, Duration) {
    let start = Instant::now();
    let reply = upstream::try_host(conf, server, query).await;
    let took = if reply.is_some() { start.elapsed() } else { Duration::ZERO };
    (failure(reply.as_ref(), took), took)
}

fn failure(reply: Option<&Reply>, took: Duration) -> Option<LookupFailure> {
    reply
        .map_or(Some(LookupFailure::Timeout), Reply::lookup_failure)
        .or((took >= SLOW_REPLY).then_some(LookupFailure::Late))
}
