//! The commands that change the managers' bans. A list is stored with its digest only, so the log does not grow with its prefixes.

use std::collections::BTreeSet;

use overlay_api::model::{Ban, BanTarget, NodeId};
use serde::{Deserialize, Serialize};

use super::{Intent, IntentError};

/// The most bans of the managers.
pub const MAX_BANS: usize = 20_000;
/// The most prefixes in all lists. Each counts once for each service that its list names.
pub const MAX_LISTED: usize = 500_000;

/// Changes the bans. Those that have ended are forgotten.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BanCommand {
    /// The bans to make. Each replaces the one with its [key](ban_key).
    pub add: Vec<Ban>,
    /// The keys of the bans to end.
    pub remove: Vec<String>,
    /// The bans of workers to end. A worker may be away, so the managers remember these until they would have ended.
    pub lift: Vec<(NodeId, Ban)>,
    /// The time of the request, in seconds since the Unix epoch.
    pub now: u64,
}

/// What tells a ban from all others. Authors have bans of their own, so that a program cannot shorten or end an operator's.
pub fn ban_key(ban: &Ban) -> String {
    match ban.prefix() {
        Some(prefix) => ban
            .services
            .iter()
            .fold(format!("{prefix} {}", ban.author), |key, name| key + " " + name.as_str()),
        None => ban.target.to_string(),
    }
}

fn lifted_key(node: NodeId, ban: &Ban) -> String {
    format!("{node} {} {} {}", ban.since, ban.target, ban.user())
}

impl Intent {
    /// Whether a manager has ended this ban of a worker.
    pub fn has_lifted(&self, node: NodeId, ban: &Ban) -> bool {
        !self.lifted_bans.is_empty() && self.lifted_bans.contains_key(&lifted_key(node, ban))
    }
}

pub(super) fn execute(
    intent: &mut Intent,
    BanCommand { add, remove, lift, now }: &BanCommand,
) -> Result<bool, IntentError> {
    let (mut bans, mut lifted) = (intent.bans.clone(), intent.lifted_bans.clone());
    let remove = BTreeSet::from_iter(remove);
    bans.retain(|key, ban| !ban.has_ended(*now) && !remove.contains(key));
    lifted.retain(|_, ban| !ban.has_ended(*now));
    for ban in add {
        bans.insert(ban_key(ban), ban.clone());
    }
    for (node, ban) in lift {
        lifted.insert(lifted_key(*node, ban), ban.clone());
    }
    let listed = |ban: &Ban| match ban.target {
        BanTarget::List { prefixes, .. } => prefixes.saturating_mul(ban.services.len().max(1)),
        _ => 0,
    };
    if bans.len() > MAX_BANS || bans.values().map(listed).fold(0, usize::saturating_add) > MAX_LISTED {
        return Err(IntentError::TooManyBans { bans: MAX_BANS, listed: MAX_LISTED });
    }
    let is_changed = (&bans, &lifted) != (&intent.bans, &intent.lifted_bans);
    (intent.bans, intent.lifted_bans) = (bans, lifted);
    Ok(is_changed)
}
