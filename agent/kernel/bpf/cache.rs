//! The agent's side of the [cache of finished headers](overlay_abi::cache). No packet may follow an earlier decision once a write to a
//! map has returned. So [`Object`] hands out its maps for writing only in a [`Change`], whose end voids all entries.
//!
//! The handles that other threads and the standby have write only what no entry depends on. NAMED counts only when a verdict is
//! stored, entries notice deleted flows by themselves, and they have no next hops.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::programs::Program;
use overlay_abi::cache::map::{CACHE, CACHE_STATE, SCRATCH};
use overlay_abi::cache::word;

use super::mmap::Words;
use super::{DataPath, batch, object, pod, tables};

/// The programs and their maps.
pub(super) struct Object {
    ebpf: Ebpf,
    state: Words<{ word::FIRST_STORES as usize }>,
}

/// The right to write to maps.
pub(super) struct Change<'a>(&'a mut Object);

impl Object {
    /// Takes over the opened object, and lets the programs use their cache.
    pub(super) fn new(ebpf: Ebpf) -> Result<Self> {
        let state = Words::open(tables::data(tables::map(&ebpf, CACHE_STATE)?)?)
            .with_context(|| format!("opening the BPF map {CACHE_STATE}"))?;
        let object = Self { ebpf, state };
        object.use_cache(true)?;
        Ok(object)
    }

    pub(super) const fn change(&mut self) -> Change<'_> {
        Change(self)
    }

    /// Loads a program unless it is loaded.
    pub(super) fn load(&mut self, name: &str) -> Result<()> {
        object::load(&mut self.ebpf, name)
    }

    pub(super) fn program_mut(&mut self, name: &str) -> Result<&mut Program> {
        self.ebpf.program_mut(name).with_context(|| format!("the BPF object has no program {name}"))
    }

    fn use_cache(&self, is_used: bool) -> Result<()> {
        let entries =
            if is_used { tables::data(tables::map(self, CACHE)?)?.info()?.max_entries() } else { 0 };
        self.word(word::ENTRIES).store(entries.into(), Ordering::SeqCst);
        Ok(())
    }

    const fn word(&self, index: u32) -> &AtomicU64 {
        &self.state.get()[index as usize]
    }
}

impl Deref for Object {
    type Target = Ebpf;

    fn deref(&self) -> &Ebpf {
        &self.ebpf
    }
}

impl Deref for Change<'_> {
    type Target = Ebpf;

    fn deref(&self) -> &Ebpf {
        &self.0.ebpf
    }
}

impl DerefMut for Change<'_> {
    fn deref_mut(&mut self) -> &mut Ebpf {
        &mut self.0.ebpf
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        self.0.word(word::GENERATION).fetch_add(1, Ordering::SeqCst);
    }
}

impl DataPath {
    /// Lets packets use the cache or pass it by, for tests that compare both. The entries stay.
    ///
    /// # Errors
    /// The kernel does not tell the size of the map.
    pub fn use_cache(&self, is_used: bool) -> Result<()> {
        self.ebpf.use_cache(is_used)
    }

    /// Returns how many packets the cache has served on all CPUs, for the same tests.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn cache_hits(&self) -> Result<u64> {
        let contexts = self.map_data(SCRATCH)?;
        let cpus = batch::possible_cpus()?;
        let mut sum = 0;
        let read = batch::for_each_raw_entry(contexts, |_, of_all| {
            sum += of_all.chunks(of_all.len() / cpus).map(pod::read::<u64>).sum::<u64>();
            Ok(())
        });
        read.map(|()| sum).with_context(|| format!("reading the BPF map {SCRATCH}"))
    }
}
