//! Runs the Raft library's own test suite on the storage, and tests restarts.

use std::io::Cursor;

use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use openraft::testing::{StoreBuilder, Suite, blank_ent};
use openraft::{EmptyNode, Entry, RaftSnapshotBuilder as _, StorageError, Vote};
use overlay_api::model::NodeId;
use overlay_core::cluster::codec;
use overlay_core::cluster::intent::Command;
use redb::{ReadableDatabase as _, ReadableTable as _};
use tempfile::TempDir;

use super::snapshot_store::read_snapshot;
use super::{Journal, LogStore, StateMachine};
use crate::managers::raft::types::{CommandResult, TypeConfig};
use crate::store::LOG_FILE;
use crate::store::format::LOG;
use crate::store::testing::{Mount, fixture};

openraft::declare_raft_types!(
    /// The suite's type parameters. Its node ids are numbers.
    SuiteTypeConfig:
        D = Command,
        R = CommandResult,
        NodeId = u64,
        Node = EmptyNode,
        Entry = Entry<SuiteTypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = crate::managers::raft::runtime::Runtime,
);

impl crate::managers::raft::types::IntentTypeConfig for SuiteTypeConfig {}

struct StorageBuilder;

impl StoreBuilder<SuiteTypeConfig, LogStore<SuiteTypeConfig>, StateMachine<SuiteTypeConfig>, TempDir>
    for StorageBuilder
{
    async fn build(
        &self,
    ) -> Result<(TempDir, LogStore<SuiteTypeConfig>, StateMachine<SuiteTypeConfig>), StorageError<u64>> {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::open(dir.path()).unwrap();
        let machine = StateMachine::open(journal.clone()).unwrap();
        Ok((dir, LogStore::new(u64::MAX, journal), machine))
    }
}

#[test]
fn the_storage_passes_the_librarys_suite() {
    Suite::test_all(StorageBuilder).unwrap();
}

#[tokio::test]
async fn a_leader_that_restarts_must_be_elected_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = LogStore::<SuiteTypeConfig>::new(1, Journal::open(dir.path()).unwrap());
    store.save_vote(&Vote::new_committed(3, 1)).await.unwrap();
    assert_eq!(
        store.read_vote().await.unwrap(),
        Some(Vote::new(3, 1)),
        "its own vote must not make it the leader"
    );
    store.save_vote(&Vote::new_committed(4, 2)).await.unwrap();
    assert_eq!(
        store.read_vote().await.unwrap(),
        Some(Vote::new_committed(4, 2)),
        "a vote for another leader stays as it was"
    );
}

#[tokio::test]
async fn a_slow_snapshot_does_not_replace_the_leaders_newer_one() {
    let (_leaders_dir, _, mut leader) = StorageBuilder.build().await.unwrap();
    let (_dir, _, mut follower) = StorageBuilder.build().await.unwrap();
    leader.apply((1..=9).map(|index| blank_ent(1, 1, index))).await.unwrap();
    follower.apply([blank_ent(1, 1, 1)]).await.unwrap();
    let mut slow = follower.get_snapshot_builder().await;
    let newer = leader.get_snapshot_builder().await.build_snapshot().await.unwrap();
    follower.install_snapshot(&newer.meta, newer.snapshot).await.unwrap();
    slow.build_snapshot().await.unwrap();
    assert_eq!(follower.get_current_snapshot().await.unwrap().unwrap().meta, newer.meta);
}

#[test]
#[ignore = "needs root"]
fn after_a_failed_sync_the_log_has_only_what_is_on_the_disk() {
    let below = Mount::tmpfs();
    let disk = below.thin_disk();
    let append = |journal: &Journal, index, size| journal.append([(index, "x".repeat(size))].into_iter());
    let sizes = |journal: &Journal| -> Vec<usize> {
        journal.entries::<String>(.., usize::MAX).unwrap().iter().map(String::len).collect()
    };
    let journal = Journal::open(disk.path()).unwrap();
    append(&journal, 1, 10).unwrap();
    let filler = below.fill();
    append(&journal, 2, 200_000).unwrap_err();
    drop(journal);
    filler.set_len(0).unwrap();

    let journal = Journal::open_existing(disk.path()).unwrap();
    assert_eq!(sizes(&journal), [10]);
    append(&journal, 2, 20).unwrap();
    assert_eq!(sizes(&journal), [10, 20]);
}

/// Fails for a new field that is written although nobody uses it. Older nodes would drop or refuse that field.
#[test]
fn entries_and_snapshots_of_level_2_are_encoded_as_98b5dfd_did() {
    is_encoded_as_in("98b5dfd");
}

#[test]
fn entries_of_level_3_keep_their_encoding() {
    is_encoded_as_in("format3");
}

#[test]
fn entries_of_level_4_keep_their_encoding() {
    is_encoded_as_in("format4");
}

#[test]
fn entries_of_level_5_keep_their_encoding() {
    is_encoded_as_in("format5");
    is_encoded_as_in("173ed4e");
    is_encoded_as_in("9dd4d0e");
    is_encoded_as_in("7b6202d");
}

#[test]
fn entries_of_level_6_keep_their_encoding() {
    is_encoded_as_in("format6");
    is_encoded_as_in("ce2c40d");
}

#[test]
fn entries_of_level_7_keep_their_encoding() {
    is_encoded_as_in("format7");
    is_encoded_as_in("eb28f16");
}

#[test]
fn entries_of_level_8_keep_their_encoding() {
    is_encoded_as_in("format8");
}

fn is_encoded_as_in(release: &str) {
    let fixture = fixture(release);
    let dir = fixture.path().join("n1/state");
    let (snapshot, bytes) = read_snapshot::<NodeId>(&Journal::open(&dir).unwrap()).unwrap().unwrap();
    assert!(snapshot.encode().unwrap() == bytes, "{snapshot:?}");
    let database = redb::Database::open(dir.join(LOG_FILE)).unwrap();
    let entries = database.begin_read().unwrap().open_table(LOG).unwrap();
    assert!(entries.iter().unwrap().count() > 40);
    for (_, bytes) in entries.iter().unwrap().map(Result::unwrap) {
        let entry: Entry<TypeConfig> = codec::decode_exact(bytes.value()).unwrap();
        assert!(
            codec::encode(&entry).unwrap() == bytes.value(),
            "{}",
            String::from_utf8_lossy(bytes.value())
        );
    }
}
