//! The replica of the intent on a node's disk. A node starts from it when it reaches no manager.
//!
//! It consists of the whole intent at some revision, and of the changes since then. A change to a large intent
//! therefore costs a small write. The whole intent is written again only once the changes exceed [`MAX_CHANGES_SIZE`].

use std::sync::Arc;

use overlay_api::model::Level;
use overlay_core::cluster::intent::{Intent, IntentDelta, Mark, Revision};

use crate::store::{Key, Store, StoreError, WriteBatch};

/// The largest size of the stored changes, in bytes of JSON. Each write contains all of them.
const MAX_CHANGES_SIZE: usize = 64 << 10;

/// Reads the replica from the store. It is the empty intent if the store has none. Blocks.
///
/// # Errors
/// The store cannot be read, or the replica is damaged.
pub fn stored_intent(store: &Store) -> Result<Intent, StoreError> {
    let mut intent: Intent = store.get(Key::IntentReplica)?.unwrap_or_default();
    let (base, changes): (Revision, Vec<IntentDelta>) = store.get(Key::IntentChanges)?.unwrap_or_default();
    // The changes may belong to an earlier membership, whose last write came after the whole intent was replaced.
    if base == Revision::of(&intent) {
        for change in changes {
            change.apply_to(&mut intent).map_err(|error| store.damaged(Key::IntentChanges, error))?;
        }
        // Up to 0.6.0, the mark is stored beside the changes.
        if let Some((revision, mark)) = store.get::<(Revision, Mark)>(Key::IntentMark)?
            && revision == Revision::of(&intent)
        {
            intent.mark = Some(mark);
        }
    }
    Ok(intent)
}

/// Replaces the replica with `intent`.
pub(crate) fn put(batch: &mut WriteBatch<'_>, intent: &Intent) -> Result<(), StoreError> {
    batch.put(Key::Format, &intent.level().format())?;
    batch.put(Key::IntentReplica, intent)?;
    batch.remove(Key::IntentMark)?;
    batch.remove(Key::IntentChanges)
}

/// Deletes the replica.
pub(crate) fn remove(batch: &mut WriteBatch<'_>) -> Result<(), StoreError> {
    batch.put(Key::Format, &Level::BASE.format())?;
    batch.remove(Key::Forks)?;
    batch.remove(Key::IntentReplica)?;
    batch.remove(Key::IntentMark)?;
    batch.remove(Key::IntentChanges)
}

/// Writes the replica of a node that follows a manager. There must be only one writer at a time.
pub(super) struct Replica {
    store: Store,
    /// The intent that was written last.
    intent: Arc<Intent>,
    /// The revision of the whole intent on disk.
    base: Revision,
    /// The changes since `base`, oldest first.
    changes: Vec<IntentDelta>,
    /// The size of `changes`, in bytes of JSON. [`MAX_CHANGES_SIZE`] makes the next write replace the whole intent.
    changes_size: usize,
}

impl Replica {
    /// Continues the replica in the store, which is `intent`.
    pub(super) fn new(store: Store, intent: Arc<Intent>) -> Self {
        Self { store, intent, base: Revision::default(), changes: Vec::new(), changes_size: MAX_CHANGES_SIZE }
    }

    /// Writes `intent`. It is on disk when this returns. Blocks.
    ///
    /// # Errors
    /// The store cannot be written. The replica is then the previous intent or the new one.
    pub(super) fn write(&mut self, intent: Arc<Intent>) -> Result<(), StoreError> {
        let change = IntentDelta::between(&self.intent, &intent);
        let size = serde_json::to_vec(&change).map_or(MAX_CHANGES_SIZE, |json| json.len());
        let size = self.changes_size.saturating_add(size);
        // If this write fails, the content of the disk is unknown, and the next write must replace all of it.
        self.changes_size = MAX_CHANGES_SIZE;
        if size > MAX_CHANGES_SIZE || intent.level() != self.intent.level() {
            self.store.write(|batch| put(batch, &intent))?;
            self.base = Revision::of(&intent);
            self.changes.clear();
            self.changes_size = 0;
        } else {
            self.changes.push(change);
            self.store.put(Key::IntentChanges, &(self.base, &self.changes))?;
            self.changes_size = size;
        }
        self.intent = intent;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::cluster::intent::{Command, NodeChange, State, Trail, apply};

    use super::*;
    use crate::follower::testing::{initial, network};

    fn changed(state: &mut State, command: &Command) -> Arc<Intent> {
        apply(state, command).unwrap();
        Arc::new(state.intent.clone())
    }

    #[test]
    fn the_whole_intent_is_written_again_once_the_changes_are_too_large() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        assert_eq!(stored_intent(&store).unwrap(), Intent::default());
        let mut state = initial();
        let mut replica = Replica::new(store.clone(), Arc::default());
        let mut full_writes = Vec::new();
        let node = *state.intent.nodes.keys().next().unwrap();
        for number in 0..40 {
            let labels_add = [("long".to_owned(), format!("{number:04000}"))].into();
            let change = NodeChange { labels_add, ..NodeChange::default() };
            let intent = changed(&mut state, &Command::UpdateNode { node, change, at: 0 });
            replica.write(Arc::clone(&intent)).unwrap();
            assert_eq!(stored_intent(&store).unwrap(), *intent, "{number}");
            full_writes.push(store.get::<Intent>(Key::IntentReplica).unwrap().unwrap().version);
        }
        full_writes.dedup();
        assert!((2..10).contains(&full_writes.len()), "the whole intent was written at {full_writes:?}");

        // A node that restarts continues the same replica.
        let mut replica = Replica::new(store.clone(), Arc::new(state.intent.clone()));
        let intent = changed(&mut state, &network("another"));
        replica.write(intent).unwrap();
        assert_eq!(stored_intent(&store).unwrap(), state.intent);
    }

    #[test]
    fn the_mark_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut replica = Replica::new(store.clone(), Arc::default());
        let mut intent = initial().intent;
        for is_marked in [true, true, true, false] {
            intent.version += 1;
            Trail::default().extend(&mut intent, &network("one"));
            intent.mark = intent.mark.filter(|_| is_marked);
            replica.write(Arc::new(intent.clone())).unwrap();
            assert_eq!(stored_intent(&store).unwrap(), intent);
        }
    }

    #[test]
    fn the_format_rises_with_the_level() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut replica = Replica::new(store.clone(), Arc::default());
        let mut intent = initial().intent;
        for (level, format) in [(1, 2), (2, 2), (3, 3)] {
            intent.cluster.as_mut().unwrap().level = Level(level);
            replica.write(Arc::new(intent.clone())).unwrap();
            assert_eq!(store.get(Key::Format).unwrap(), Some(format));
        }
    }

    #[test]
    fn changes_since_another_revision_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut state = initial();
        let mut replica = Replica::new(store.clone(), Arc::default());
        replica.write(changed(&mut state, &network("one"))).unwrap();
        let late = changed(&mut state, &network("two"));
        changed(&mut state, &network("three"));
        store.write(|batch| put(batch, &state.intent)).unwrap();
        replica.write(late).unwrap();
        assert_eq!(stored_intent(&store).unwrap(), state.intent);
        store.write(remove).unwrap();
        assert_eq!(stored_intent(&store).unwrap(), Intent::default());
    }
}
