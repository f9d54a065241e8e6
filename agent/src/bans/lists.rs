//! Gets the content of the lists that the intent names. Any node that has a list hands it out, and its digest proves it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use overlay_api::model::{Ban, Name, Node};
use overlay_core::bans::BanList;
use overlay_core::cluster::intent::Intent;
use overlayd_cluster::peers::table::BAN_LIST;
use overlayd_cluster::store::ban_lists;
use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, timeout};

use super::Bans;
use crate::node::state::{AgentState, MemberHandle};

/// The pause between two rounds of requests for a list. It doubles from the shortest to the longest.
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The workers that are asked in a round, after the managers.
const ASKED_WORKERS: usize = 3;
/// How long a node may take to get a list, until that is reported.
const FETCH_TIME: Duration = Duration::from_secs(20);
/// How long a file stays that the intent does not name. An import stores its file before the managers agree.
const GRACE_TIME: Duration = Duration::from_secs(60);

/// Reads the stored lists. Of one that the node has not got in its present version, it takes the latest that it has.
pub(super) fn load(dir: &Path, intent: &Intent) -> BTreeMap<Name, Arc<BanList>> {
    let stored = ban_lists::all(dir);
    let latest = |(name, wanted): (&Name, &str)| {
        let mut versions: Vec<_> = stored.iter().filter(|(of, ..)| of == name).collect();
        versions.sort_by_key(|(_, digest, age)| (digest != wanted, *age));
        Some((name.clone(), versions.into_iter().find_map(|(_, digest, _)| read(dir, name, digest))?))
    };
    intent.bans.values().filter_map(Ban::list).filter_map(latest).collect()
}

fn read(dir: &Path, name: &Name, digest: &str) -> Option<Arc<BanList>> {
    BanList::from_stored(digest.to_owned(), &ban_lists::read(dir, name, digest)?).map(Arc::new)
}

/// Returns whether this node's kernel comes to have the list with this digest in time.
pub(crate) async fn wait_until_enforced(mut states: watch::Receiver<Arc<AgentState>>, digest: &str) -> bool {
    matches!(timeout(FETCH_TIME, states.wait_for(|state| state.local.bans.has_list(digest))).await, Ok(Ok(_)))
}

/// Runs until the event loop ends.
pub(super) async fn keep_current(bans: Bans, mut states: watch::Receiver<Arc<AgentState>>) {
    // The node and the bans for which nothing is left to do, and since when it lacks a list. A node that leaves loses its lists.
    let (mut done, mut lacking_since, mut pause) = (None, None, MIN_RETRY_INTERVAL);
    loop {
        let member = states.borrow_and_update().member.clone();
        if let Some(member) =
            member.filter(|member| done != Some((member.node, member.intent().bans.clone())))
        {
            let intent = member.intent();
            let wanted: BTreeMap<_, _> = intent.bans.values().filter_map(Ban::list).collect();
            let error = update(&bans, &member, &wanted).await.err();
            lacking_since = error.as_ref().map(|_| lacking_since.unwrap_or_else(Instant::now));
            let failure = error.filter(|_| lacking_since.is_some_and(|since| since.elapsed() > FETCH_TIME));
            let failure = failure.map(|error| format!("{error:#}"));
            bans.change(|sources| std::mem::replace(&mut sources.failure, failure.clone()) != failure);
            if lacking_since.is_some() {
                drop(member);
                sleep(pause).await;
                pause = MAX_RETRY_INTERVAL.min(2 * pause);
                continue;
            }
            pause = MIN_RETRY_INTERVAL;
            done = remove_others(bans.store.dir(), &wanted).then(|| (member.node, intent.bans.clone()));
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// Tries once to get each list in its `wanted` version, and forgets all other lists.
async fn update(bans: &Bans, member: &MemberHandle, wanted: &BTreeMap<&Name, &str>) -> Result<()> {
    bans.change(|sources| sources.lists.extract_if(.., |name, _| !wanted.contains_key(name)).count() > 0);
    let (dir, mut outcome) = (bans.store.dir(), Ok(()));
    for (name, digest) in wanted {
        if bans.current().lists.get(*name).is_some_and(|list| list.digest == *digest) {
            continue;
        }
        let list = match block_in_place(|| read(dir, name, digest)) {
            Some(list) => Ok(list),
            None => fetch(member, name, digest).await.and_then(|text| {
                block_in_place(|| {
                    ban_lists::write(dir, name, &text).context("it cannot be stored")?;
                    BanList::from_stored((*digest).to_owned(), &text).map(Arc::new).context("it is malformed")
                })
            }),
        };
        match list {
            Ok(list) => bans
                .sources
                .send_modify(|sources| drop(Arc::make_mut(sources).lists.insert((*name).clone(), list))),
            Err(error) => {
                outcome = Err(error.context(format!("the list {name} has not arrived; import it again")));
            }
        }
    }
    outcome
}

async fn fetch(member: &MemberHandle, name: &Name, digest: &str) -> Result<String> {
    let (intent, snapshot) = (member.intent(), member.snapshot());
    let mut others: Vec<&Node> =
        intent.nodes.values().filter(|it| it.id != member.node && snapshot.alive.contains(&it.id)).collect();
    others.shuffle(&mut rand::rng());
    let (managers, workers): (Vec<&Node>, Vec<_>) = others.into_iter().partition(|node| node.manager);
    let request = (name.clone(), digest.to_owned());
    for node in managers.into_iter().chain(workers.into_iter().take(ASKED_WORKERS)) {
        let text = member.peers.ask(node, BAN_LIST, &request).await.ok().flatten();
        if let Some(text) = text.filter(|text| ban_lists::digest(text) == digest) {
            return Ok(text);
        }
    }
    Err(anyhow!("no node that answers has it"))
}

/// Removes the files of other lists and versions, and returns whether none is left.
fn remove_others(dir: &Path, wanted: &BTreeMap<&Name, &str>) -> bool {
    let others = ban_lists::all(dir)
        .into_iter()
        .filter(|(name, digest, _)| wanted.get(name) != Some(&digest.as_str()));
    let (old, young): (Vec<_>, Vec<_>) = others.partition(|(.., age)| *age > GRACE_TIME);
    for (name, digest, _) in &old {
        ban_lists::remove(dir, name, digest);
    }
    young.is_empty()
}
