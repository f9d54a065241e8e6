//! Stores what this node keeps of an earlier epoch for its endpoints: see [`Leftovers`].

use overlay_api::model::{NodeId, ServiceId};
use overlay_core::cluster::intent::{Intent, Leftovers, Revision};
use overlay_core::cluster::model::Attachment;
use overlayd_kernel::clock::unix_seconds;

use crate::store::{Key, Store, StoreError};

/// Reads the leftovers. Blocks.
pub(crate) fn load(store: &Store) -> Result<Leftovers, StoreError> {
    Ok(store.get(Key::Leftovers)?.unwrap_or_default())
}

/// Returns and stores what is left when the managers' intent changes from `before` to `after`. A user has `removed` these
/// services. Call this before `after` is stored. Blocks.
pub(crate) fn update(
    store: &Store,
    me: NodeId,
    before: &Intent,
    after: &Intent,
    removed: &[ServiceId],
) -> Result<Leftovers, StoreError> {
    let (stored, now) = (load(store)?, unix_seconds());
    let mut leftovers =
        if is_new_epoch(before, after) { Leftovers::of(&stored.add_to(before), now) } else { stored.clone() };
    let attachments: Vec<Attachment> = store.get(Key::Attachments)?.unwrap_or_default();
    let endpoints: Vec<_> = attachments.into_iter().map(|attachment| attachment.endpoint).collect();
    leftovers.give_up(removed);
    leftovers.prune(me, after, &endpoints, now);
    if leftovers.is_empty() {
        leftovers = Leftovers::default();
    }
    if leftovers != stored
        && let Err(error) = store.put(Key::Leftovers, &leftovers)
    {
        tracing::warn!(%error, "cannot store what this node keeps of the previous epoch");
    }
    Ok(leftovers)
}

/// Whether a recovery lies between the two.
pub(super) fn is_new_epoch(before: &Intent, after: &Intent) -> bool {
    Revision::of(before).epoch != Revision::of(after).epoch
}
