//! A simulated disk that can lose power. Synced writes survive. Of each unsynced write, everything, nothing or only the
//! first sectors survive.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use redb::StorageBackend;

const SECTOR: usize = 512;

/// A disk. Its content survives when its host crashes. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Disk(Arc<Mutex<DiskContent>>);

#[derive(Debug, Default)]
struct DiskContent {
    /// The content with all writes, as the running host reads it.
    current: Vec<u8>,
    /// The content with synced writes only.
    synced: Vec<u8>,
    /// The offset and length of each write since the last sync.
    unsynced: Vec<(usize, usize)>,
    full: bool,
}

/// The disk as one boot of its host uses it. It fails after that boot has lost power.
#[derive(Debug)]
pub(super) struct MountedDisk {
    disk: Disk,
    powered: Arc<AtomicBool>,
}

/// Identifies a boot, whose power [`Disk::lose_power`] cuts.
#[derive(Debug, Clone)]
pub(super) struct PowerSwitch(Arc<AtomicBool>);

impl Disk {
    pub(super) fn mount(&self) -> (MountedDisk, PowerSwitch) {
        let powered = Arc::new(AtomicBool::new(true));
        (MountedDisk { disk: self.clone(), powered: Arc::clone(&powered) }, PowerSwitch(powered))
    }

    /// Stops the host at once. `seed` and the offset of each unsynced write decide whether it is kept, lost or torn.
    pub(super) fn lose_power(&self, power: &PowerSwitch, seed: u64) {
        power.0.store(false, Ordering::Relaxed);
        let mut guard = self.0.lock().unwrap();
        let content = &mut *guard;
        // The result must not depend on the order of the writes, because disks may reorder them.
        content.unsynced.sort_unstable();
        for (offset, length) in std::mem::take(&mut content.unsynced) {
            let mut rng = SmallRng::seed_from_u64(seed ^ offset as u64);
            let kept = match rng.random_range(0..3) {
                0 => 0,
                1 => length,
                _ => rng.random_range(0..=length / SECTOR) * SECTOR,
            };
            let kept = offset..offset + kept.min(length);
            content.synced[kept.clone()].copy_from_slice(&content.current[kept]);
        }
        content.current = content.synced.clone();
    }

    /// Makes the disk full, or frees space on it. A full disk fails all writes.
    pub(super) fn set_full(&self, full: bool) {
        self.0.lock().unwrap().full = full;
    }
}

impl MountedDisk {
    fn with<T>(&self, access: impl FnOnce(&mut DiskContent) -> io::Result<T>) -> io::Result<T> {
        if !self.powered.load(Ordering::Relaxed) {
            return Err(io::Error::other("the host is off"));
        }
        access(&mut self.disk.0.lock().unwrap())
    }
}

impl StorageBackend for MountedDisk {
    fn len(&self) -> io::Result<u64> {
        self.with(|content| Ok(content.current.len() as u64))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let offset = offset as usize;
        self.with(|content| {
            let range = content.current.get(offset..offset + out.len());
            out.copy_from_slice(range.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.with(|content| {
            // The file's length is metadata, which the file system's journal protects.
            for bytes in [&mut content.current, &mut content.synced] {
                // Unless it is optimized, `resize` writes byte by byte.
                bytes.truncate(length as usize);
                bytes.append(&mut vec![0; length as usize - bytes.len()]);
            }
            content.unsynced.retain_mut(|(offset, written)| {
                *written = (*written).min((length as usize).saturating_sub(*offset));
                *written > 0
            });
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with(|content| {
            for (offset, length) in std::mem::take(&mut content.unsynced) {
                let range = offset..offset + length;
                content.synced[range.clone()].copy_from_slice(&content.current[range]);
            }
            Ok(())
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let offset = offset as usize;
        self.with(|content| {
            if content.full {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let range = content.current.get_mut(offset..offset + data.len());
            range.ok_or(io::ErrorKind::UnexpectedEof)?.copy_from_slice(data);
            content.unsynced.push((offset, data.len()));
            Ok(())
        })
    }
}
