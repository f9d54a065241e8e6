//! What a migration does to the files. `managers::tests::releases` checks what they mean afterwards.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::*;
use crate::store::Store;
use crate::store::testing::{Mount, fixture};

fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let read =
        |entry: fs::DirEntry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap());
    fs::read_dir(dir).unwrap().map(Result::unwrap).map(read).collect()
}

fn contents(dir: &Path) -> [Contents; 2] {
    [FILE, LOG_FILE].map(|name| Original::read(&dir.join(name)).unwrap().unwrap().contents)
}

fn rewrite(file: &Path, change: impl FnOnce(&mut Contents)) {
    let mut contents = Original::read(file).unwrap().unwrap().contents;
    change(&mut contents);
    fs::remove_file(file).unwrap();
    contents.write(File::create_new(file).unwrap()).unwrap();
}

#[test]
fn a_migration_keeps_private_copies_and_happens_once() {
    let fixture = fixture("3b8f79e");
    let dir = fixture.path().join("n1/state");
    let old = files(&dir);
    migrate(&dir).unwrap();
    let new = files(&dir);
    assert_eq!(Vec::from_iter(new.keys()), [FILE, "overlay.redb.format-1", LOG_FILE, "raft.redb.format-1"]);
    for (name, bytes) in &old {
        assert!(new[&format!("{name}.format-1")] == *bytes, "{name}");
    }
    for name in new.keys() {
        assert_eq!(dir.join(name).metadata().unwrap().permissions().mode() & 0o777, 0o600, "{name}");
    }
    migrate(&dir).unwrap();
    assert!(files(&dir) == new);
}

#[test]
fn format_2_needs_no_migration() {
    let fixture = fixture("98b5dfd");
    let dir = fixture.path().join("n1/state");
    let old = files(&dir);
    migrate(&dir).unwrap();
    assert!(files(&dir) == old);
}

#[test]
fn the_format_is_found_without_reading_the_log() {
    let fixture = fixture("98b5dfd");
    let dir = fixture.path().join("n1/state");
    rewrite(&dir.join(LOG_FILE), |contents| {
        contents.entries.extend((1000..1040).map(|n| (n, vec![7; 100_000])));
    });
    let bytes_read = || {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse::<u64>().ok()).unwrap()
    };
    let before = bytes_read();
    migrate(&dir).unwrap();
    let read = bytes_read() - before;
    assert!(read < 1 << 20, "{read} bytes were read");
}

#[test]
fn the_files_of_a_running_agent_are_not_migrated() {
    let fixture = fixture("3b8f79e");
    let dir = fixture.path().join("n1/state");
    let _running = redb::Database::open(dir.join(FILE)).unwrap();
    assert!(matches!(migrate(&dir), Err(StoreError::Busy { .. })));
    assert_eq!(files(&dir).len(), 2);
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_gets_full_at_any_point_loses_nothing() {
    let (fixture, disk) = (fixture("3b8f79e"), Mount::tmpfs());
    let reference = fixture.path().join("n1/state");
    let old = files(&reference);
    migrate(&reference).unwrap();
    let expected = contents(&reference);
    let mut failed_files = Vec::new();
    for free in (0..).step_by(32 << 10) {
        let dir = tempfile::tempdir_in(disk.path()).unwrap();
        old.iter().for_each(|(name, bytes)| fs::write(dir.path().join(name), bytes).unwrap());
        let filler = disk.fill();
        filler.set_len(filler.metadata().unwrap().len() - free).unwrap();
        let outcome = migrate(dir.path());
        filler.set_len(0).unwrap();
        migrate(dir.path()).unwrap();
        assert!(contents(dir.path()) == expected, "with {free} free bytes");
        let new = files(dir.path());
        assert!(new.len() == 4 && old.iter().all(|(name, bytes)| new[&format!("{name}.format-1")] == *bytes));
        match outcome {
            Ok(()) => break,
            Err(StoreError::Io { path, cause }) if cause.contains("No space") => {
                failed_files.push(path.file_name().unwrap().to_owned());
            }
            Err(error) => panic!("with {free} free bytes: {error}"),
        }
    }
    failed_files.dedup();
    assert_eq!(failed_files, [LOG_FILE, FILE]);
}

#[test]
fn a_later_format_is_left_untouched_and_names_its_version() {
    let writer = "7.0.0+1a2b3c4.level99";
    for (name, format, encoded_writer) in [
        (FILE, b"99".to_vec(), serde_json::to_vec(writer).unwrap()),
        (LOG_FILE, codec::encode(&99).unwrap(), codec::encode(writer).unwrap()),
    ] {
        let fixture = fixture("3b8f79e");
        let dir = fixture.path().join("n1/state");
        let marks = [(FORMAT_KEY.to_owned(), format), (WRITER_KEY.to_owned(), encoded_writer)];
        rewrite(&dir.join(name), |contents| contents.values.extend(marks));
        let old = files(&dir);
        let error = Store::open(&dir).err().unwrap().to_string();
        assert!(error.contains(&format!("{name} has format 99 and needs overlayd {writer}")), "{error}");
        assert!(files(&dir) == old);
    }
}

#[test]
fn a_damaged_log_stays_as_it_is_and_does_not_stop_the_agent() {
    let fixture = fixture("3b8f79e");
    let dir = fixture.path().join("n1/state");
    rewrite(&dir.join(LOG_FILE), |contents| contents.entries.last_entry().unwrap().get_mut().truncate(9));
    let old = files(&dir);
    Store::open(&dir).unwrap();
    assert!(files(&dir)[LOG_FILE] == old[LOG_FILE]);
}
