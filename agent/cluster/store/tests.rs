//! Which data survives a restart, a full disk and a damaged file.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use redb::StorageBackend;

use super::*;

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

#[test]
fn values_survive_a_restart_and_only_the_owner_may_read_them() {
    let dir = temp_dir();
    let state = dir.path().join("state");
    let store = Store::open(&state).unwrap();
    assert_eq!(store.get::<String>(Key::Identity).unwrap(), None);
    store.put(Key::Identity, &"me").unwrap();
    store.put(Key::GuardMark, &7_u32).unwrap();
    store.remove(Key::GuardMark).unwrap();
    drop(store);

    let store = Store::open(&state).unwrap();
    assert_eq!(store.get::<String>(Key::Identity).unwrap().as_deref(), Some("me"));
    assert_eq!(store.get::<u32>(Key::GuardMark).unwrap(), None);
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&state), 0o700);
    assert_eq!(mode(&state.join(FILE)), 0o600);
}

#[test]
fn a_directory_with_files_of_others_keeps_its_mode() {
    for (file, expected) in [(LOG_FILE, 0o700), ("notes", 0o755)] {
        let dir = temp_dir();
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        std::fs::write(dir.path().join(file), "").unwrap();
        Store::open(dir.path()).unwrap();
        assert_eq!(dir.path().metadata().unwrap().permissions().mode() & 0o777, expected, "{file}");
    }
}

/// A disk in memory. While it is `full`, every write fails.
#[derive(Debug, Clone, Default)]
struct Disk {
    bytes: Arc<Mutex<Vec<u8>>>,
    full: Arc<AtomicBool>,
    written: Arc<AtomicUsize>,
}

impl StorageBackend for Disk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes.lock().unwrap().len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let offset = offset as usize;
        out.copy_from_slice(&self.bytes.lock().unwrap()[offset..offset + out.len()]);
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.bytes.lock().unwrap().resize(length as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if self.full.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let offset = offset as usize;
        self.bytes.lock().unwrap()[offset..offset + data.len()].copy_from_slice(data);
        self.written.fetch_add(data.len(), Ordering::Relaxed);
        Ok(())
    }
}

#[test]
fn the_store_works_again_after_the_disk_was_full() {
    let disk = Disk::default();
    let opened = disk.clone();
    let open = move || {
        checked_database(Path::new("disk"), || {
            // Without a cache, every read goes to the disk.
            Database::builder().set_cache_size(0).create_with_backend(opened.clone())
        })
    };
    let store = Store::open_with(open, Path::new("disk")).unwrap();
    store.put(Key::GuardMark, &1_u32).unwrap();
    disk.full.store(true, Ordering::Relaxed);
    for _ in 0..2 {
        let error = store.put(Key::GuardMark, &2_u32).unwrap_err();
        assert!(matches!(error, StoreError::Io { .. }), "{error}");
    }
    disk.full.store(false, Ordering::Relaxed);
    assert_eq!(store.get(Key::GuardMark).unwrap(), Some(1_u32));
    store.put(Key::GuardMark, &3_u32).unwrap();
    assert_eq!(store.get(Key::GuardMark).unwrap(), Some(3_u32));
}

#[test]
fn a_store_whose_file_system_was_unmounted_is_not_replaced_by_an_empty_one() {
    let dir = temp_dir();
    let (file, elsewhere) = (dir.path().join(FILE), dir.path().join("elsewhere"));
    let store = Store::open(dir.path()).unwrap();
    store.put(Key::GuardMark, &1_u32).unwrap();
    // As after an I/O error.
    drop(store.database.write().take());
    std::fs::rename(&file, &elsewhere).unwrap();
    let error = store.get::<u32>(Key::GuardMark).unwrap_err();
    assert!(matches!(error, StoreError::Io { .. }), "{error}");
    std::fs::rename(&elsewhere, &file).unwrap();
    assert_eq!(store.get(Key::GuardMark).unwrap(), Some(1_u32));
}

#[test]
fn a_second_agent_cannot_open_the_store() {
    let dir = temp_dir();
    let first = Store::open(dir.path()).unwrap();
    let Err(error) = Store::open(dir.path()) else { panic!("opened twice") };
    assert!(matches!(error, StoreError::Busy { .. }), "{error}");
    drop(first);
    Store::open(dir.path()).unwrap();
}

#[test]
fn a_failed_batch_changes_nothing() {
    let dir = temp_dir();
    let store = Store::open(dir.path()).unwrap();
    store.put(Key::GuardMark, &1_u32).unwrap();
    let outcome = store.write(|batch| {
        batch.put(Key::GuardMark, &2_u32)?;
        batch.put(Key::Identity, &"half")?;
        batch.get::<String>(Key::GuardMark)
    });
    assert!(matches!(outcome, Err(StoreError::Damaged { .. })));
    assert_eq!(store.get::<u32>(Key::GuardMark).unwrap(), Some(1));
    assert_eq!(store.get::<String>(Key::Identity).unwrap(), None);
}

#[test]
fn generations_increase_even_when_the_clock_goes_back() {
    let dir = temp_dir();
    let next = |now| Store::open(dir.path()).unwrap().next_generation(now).unwrap();
    assert_eq!(next(1000), 1000);
    assert_eq!(next(2000), 2000);
    assert_eq!(next(500), 2001);
    assert_eq!(next(500), 2002);
    assert_eq!(next(3000), 3000);
}

#[test]
fn a_file_that_is_not_a_database_is_reported_as_damaged() {
    let dir = temp_dir();
    for content in [vec![0; 8192], b"not a store".to_vec(), vec![0xa5; 1 << 20]] {
        std::fs::write(dir.path().join(FILE), &content).unwrap();
        let Err(error) = Store::open(dir.path()) else { panic!("opened {} bytes", content.len()) };
        assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    }
}

#[test]
fn a_damaged_file_is_an_error_and_never_a_panic() {
    let dir = temp_dir();
    let path = dir.path().join(FILE);
    let store = Store::open(dir.path()).unwrap();
    store.put(Key::IntentReplica, &"x".repeat(20_000)).unwrap();
    drop(store);
    let whole = std::fs::read(&path).unwrap();
    let used = whole.len().min(200 * 1024);
    let mut damaged: Vec<Vec<u8>> = (0..used)
        .step_by(2039)
        .map(|at| {
            let mut bytes = whole.clone();
            bytes[at..(at + 64).min(used)].iter_mut().for_each(|byte| *byte ^= 0xff);
            bytes
        })
        .collect();
    damaged.extend((0..whole.len()).step_by(whole.len() / 16).map(|length| whole[..length].to_vec()));
    for bytes in damaged {
        std::fs::write(&path, bytes).unwrap();
        // The store still opens if the damaged page is not in use.
        match Store::open(dir.path()) {
            Ok(store) => {
                let value = store.get::<String>(Key::IntentReplica).unwrap();
                assert!(value.is_none_or(|value| value == "x".repeat(20_000)));
            }
            Err(error) => assert!(!matches!(error, StoreError::Busy { .. }), "{error}"),
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_file_that_is_opened_again_does_not_show_what_a_failed_sync_has_lost() {
    let below = testing::Mount::tmpfs();
    let disk = below.thin_disk();
    let path = disk.path().join(FILE);
    let file = open_private(disk.path(), &path, true).unwrap();
    let filler = below.fill();
    std::fs::write(&path, [7; 1 << 18]).unwrap();
    file.sync_data().unwrap_err();
    filler.set_len(0).unwrap();
    open_private(disk.path(), &path, false).unwrap();
    // Depending on the kernel, lost pages are zeros or cannot be read.
    assert!(!std::fs::read(&path).is_ok_and(|bytes| bytes == [7; 1 << 18]));
}

#[test]
#[ignore = "needs root"]
fn the_store_opens_after_a_failed_sync() {
    let below = testing::Mount::tmpfs();
    let disk = below.thin_disk();
    let store = Store::open(disk.path()).unwrap();
    store.put(Key::Identity, &"before").unwrap();
    let filler = below.fill();
    store.put(Key::Identity, &"x".repeat(200_000)).unwrap_err();
    drop(store);
    filler.set_len(0).unwrap();
    assert!(Store::open(disk.path()).unwrap().get::<String>(Key::Identity).unwrap().unwrap() == "before");
}

fn edit(id: u32, text: Option<&str>) -> Edit {
    Edit::new("", "/0", id, text.map(|text| (id, text))).unwrap()
}

#[test]
fn edits_survive_a_crash() {
    let dir = temp_dir();
    let read = |store: &Store| {
        let list: serde_json::Value = store.get(Key::Attachments).unwrap().unwrap();
        format!("{} {list}", store.get::<u32>(Key::Format).unwrap().unwrap())
    };
    let store = Store::open(dir.path()).unwrap();
    store.put(Key::Attachments, &[(1, "a"), (2, "b"), (3, "c")]).unwrap();
    store.edit(Key::Attachments, &[edit(2, None), edit(3, Some("x")), edit(4, Some("d"))]).unwrap();
    store.edit(Key::Attachments, &[edit(4, None), edit(5, Some("e"))]).unwrap();
    // An agent of 0.6.0 marks the format so.
    store.put(Key::Format, &1003).unwrap();
    drop(store);
    assert_eq!(read(&Store::inspect(dir.path()).unwrap()), r#"1003 [[1,"a"],[3,"x"],[5,"e"]]"#);
    let store = Store::open(dir.path()).unwrap();
    assert_eq!(read(&store), r#"3 [[1,"a"],[3,"x"],[5,"e"]]"#);
    store.edit(Key::Attachments, &[edit(6, Some("f"))]).unwrap();
    store.put(Key::Attachments, &[(7, "g")]).unwrap();
    assert_eq!(read(&store), r#"3 [[7,"g"]]"#);
}

#[test]
fn an_edit_writes_no_more_bytes_for_a_longer_list() {
    let text = "x".repeat(400);
    let [short, long] = [400, 4000].map(|count| {
        let disk = Disk::default();
        let written = Arc::clone(&disk.written);
        let open = move || {
            checked_database(Path::new("disk"), || Database::builder().create_with_backend(disk.clone()))
        };
        let store = Store::open_with(open, Path::new("disk")).unwrap();
        store.put(Key::Attachments, &Vec::from_iter((0..count).map(|id| (id, &text)))).unwrap();
        written.store(0, Ordering::Relaxed);
        for id in count..count + 10 {
            store.edit(Key::Attachments, &[edit(id, Some(&text))]).unwrap();
        }
        written.load(Ordering::Relaxed)
    });
    assert!(long <= short * 11 / 10, "{short} bytes beside 400 items, and {long} beside 4,000");
}

#[test]
fn the_edits_that_a_killed_agent_has_left_are_read_whole() {
    use overlay_core::cluster::model::Attachment;
    use overlay_core::containers::quarantine::StoredQuarantine;

    let fixture = testing::fixture("edits");
    let dir = fixture.path().join("n1/state");
    for has_edits in [true, false] {
        let store = if has_edits { Store::inspect(&dir) } else { Store::open(&dir) }.unwrap();
        assert_eq!([Key::Attachments, Key::Quarantine].map(|key| store.has_edits(key)), [has_edits; 2]);
        let attachments: Vec<Attachment> = store.get(Key::Attachments).unwrap().unwrap();
        let quarantine: StoredQuarantine = store.get(Key::Quarantine).unwrap().unwrap();
        assert_eq!((attachments.len(), quarantine.occupants.len()), (67, 67));
        for name in (2..=68).map(|number| format!("c{number}")) {
            let endpoint = &attachments.iter().find(|it| it.endpoint.name.as_str() == name).unwrap().endpoint;
            assert!(quarantine.occupants.contains_key(&(endpoint.network, endpoint.ip4.unwrap().into())));
        }
    }
}
