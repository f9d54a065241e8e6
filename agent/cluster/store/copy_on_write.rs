//! Lets redb read a file without changing it. By itself, redb writes to every file that it opens or repairs.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use parking_lot::Mutex;
use redb::StorageBackend;

/// A file whose changes stay in memory.
#[derive(Debug)]
pub(super) struct CopyOnWrite {
    file: File,
    file_length: u64,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    length: u64,
    /// The offset and the bytes of each write, oldest first. A repair makes few.
    writes: Vec<(u64, Vec<u8>)>,
}

impl CopyOnWrite {
    pub(super) fn new(file: File) -> io::Result<Self> {
        let length = file.metadata()?.len();
        Ok(Self { file, file_length: length, changes: Mutex::new(Changes { length, writes: Vec::new() }) })
    }
}

impl StorageBackend for CopyOnWrite {
    fn len(&self) -> io::Result<u64> {
        Ok(self.changes.lock().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let stored = self.file_length.saturating_sub(offset).min(out.len() as u64) as usize;
        self.file.read_exact_at(&mut out[..stored], offset)?;
        out[stored..].fill(0);
        for (at, bytes) in &self.changes.lock().writes {
            let to = out.iter_mut().skip(at.saturating_sub(offset) as usize);
            to.zip(bytes.iter().skip(offset.saturating_sub(*at) as usize)).for_each(|(to, byte)| *to = *byte);
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.changes.lock().length = length;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.changes.lock().writes.push((offset, data.to_vec()));
        Ok(())
    }
}
