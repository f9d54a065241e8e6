//! Gets the content of the lists that the intent names. Any node that has a list hands it out, and its digest proves it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use overlay_api::model::{Ban, Name, NodeId};
use overlay_api::{ApiError, ErrorCode};
use overlay_core::backoff::Backoff;
use overlay_core::bans::BanList;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Node;
use overlay_core::cluster::shared::{Change, SharedMap};
use overlayd_cluster::peers::table::{BAN_LIST, STORE_BAN_LIST};
use overlayd_cluster::store::ban_lists;
use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, timeout};

use super::Bans;
use crate::node::state::{AgentState, MemberHandle};

/// The pause between two rounds of requests for a list.
const RETRY: Backoff = Backoff { min: Duration::from_millis(200), max: Duration::from_secs(10) };
/// The workers that are asked in a round, after the managers.
const ASKED_WORKERS: usize = 3;
/// How long a node may take to get a list, until that is reported.
const FETCH_TIME: Duration = Duration::from_secs(20);
/// How long a file stays that the intent does not name. An import stores its file before the managers agree.
const GRACE_TIME: Duration = Duration::from_secs(60);
/// How long a manager waits for its leader before it leaves such a file for later.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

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

/// Sends a list to the other managers, and returns when most of the voters have it on their disks. This node has it already.
///
/// Each majority that can commit a change then has the list too.
pub(crate) async fn store_on_majority(
    member: &MemberHandle,
    name: &Name,
    text: String,
) -> Result<(), ApiError> {
    let (voters, intent) = (member.log.read().await?.voters, member.intent());
    let request = &(name.clone(), text);
    let others = voters.keys().filter(|id| **id != member.node).filter_map(|id| intent.nodes.get(id));
    let mut answers: FuturesUnordered<_> = others
        .map(|node| async move { (node, member.peers.ask(node, STORE_BAN_LIST, request).await) })
        .collect();
    let (mut copies, mut failures) = (usize::from(voters.contains_key(&member.node)), Vec::new());
    while 2 * copies <= voters.len() {
        match answers.next().await {
            Some((_, Ok(()))) => copies += 1,
            Some((node, Err(error))) => failures.push(format!("{}: {error}", node.hostname)),
            None => {
                let cause =
                    format!("most managers must have the list before it holds ({})", failures.join("; "));
                return Err(ApiError::new(ErrorCode::Unavailable, cause).hint(
                    "nothing has changed; import it again when these managers work, and are upgraded",
                ));
            }
        }
    }
    Ok(())
}

/// Returns whether this node's kernel comes to have the list with this digest in time.
pub(crate) async fn wait_until_enforced(mut states: watch::Receiver<Arc<AgentState>>, digest: &str) -> bool {
    matches!(timeout(FETCH_TIME, states.wait_for(|state| state.local.bans.has_list(digest))).await, Ok(Ok(_)))
}

/// Runs until the event loop ends.
pub(super) async fn keep_current(bans: Bans, mut states: watch::Receiver<Arc<AgentState>>) {
    // The node and the bans for which nothing is left to do, and since when it lacks a list. A node that leaves loses its lists.
    let (mut done, mut lacking_since, mut pause) = (None, None, RETRY.min);
    loop {
        let member = states.borrow_and_update().member.clone();
        if let Some(member) = member.filter(|member| !is_done(&mut done, member)) {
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
                pause = RETRY.after(pause);
                continue;
            }
            pause = RETRY.min;
            done = remove_others(bans.store.dir(), &member).await.then(|| (member.node, intent.bans.clone()));
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// Whether the node and the lists are still those in `done`, which then gets the present bans.
fn is_done(done: &mut Option<(NodeId, SharedMap<String, Ban>)>, member: &MemberHandle) -> bool {
    let bans = member.intent().bans.clone();
    let is_list = |(_, before, after): Change<'_, _, Ban>| after.or(before).and_then(Ban::list).is_some();
    let kept =
        done.take().filter(|(node, former)| *node == member.node && !bans.changes_since(former).any(is_list));
    *done = kept.map(|(node, _)| (node, bans));
    done.is_some()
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
async fn remove_others(dir: &Path, member: &MemberHandle) -> bool {
    let others = || -> (Vec<_>, Vec<_>) {
        let intent = member.intent();
        let wanted: BTreeMap<_, _> = intent.bans.values().filter_map(Ban::list).collect();
        let all = ban_lists::all(dir).into_iter();
        let others = all.filter(|(name, digest, _)| wanted.get(name) != Some(&digest.as_str()));
        others.partition(|(.., age)| *age > GRACE_TIME)
    };
    // A manager whose replica is behind may have the only copy of a list that has been committed.
    let must_catch_up = member.intent().is_manager(member.node) && !others().0.is_empty();
    if must_catch_up && !matches!(timeout(READ_TIMEOUT, member.log.read()).await, Ok(Ok(_))) {
        return false;
    }
    let (old, young) = others();
    for (name, digest, _) in &old {
        ban_lists::remove(dir, name, digest);
    }
    young.is_empty()
}
