//! The agent's side of the [cache of finished headers](overlay_abi::cache). No packet may follow an earlier decision once a write to a
//! map has returned. So [`Object`] hands out its maps for writing only in a [`Change`], whose end voids all entries. In a large
//! cluster, some container starts each second. So the steps that this causes on other nodes void only the entries of its addresses.
//!
//! The handles that other threads and the standby have write only what no entry depends on. NAMED counts only when a verdict is
//! stored, entries notice deleted flows by themselves, and they have no next hops.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::programs::Program;
use overlay_abi::cache::map::CACHE_STATE;
use overlay_abi::cache::{Subject, word};
use overlay_abi::map::BACKENDS;
use overlay_abi::notes::{COUNT_ROWS, Count, FIRST_WAITING_ROW, NOTES, ROW_WORDS};
use overlay_abi::services::Backend;
use overlay_core::datapath::reconcile::tables::{PolicyAction, ServiceAction, TableAction};
use overlay_core::services::lb::{BackendSlot, Slot as _};

use super::encode::Encode as _;
use super::mmap::Words;
use super::{DataPath, object, tables};

/// The value of [`word::ENTRIES`] while the cache is used.
const IN_USE: u64 = 1024;

/// The entries that a write may concern.
pub(super) enum Reach {
    All,
    Only(BTreeSet<Subject>),
}

/// The programs and their maps.
pub(super) struct Object {
    ebpf: Ebpf,
    state: Words<{ word::FIRST_STORES as usize }>,
    notes: Words<{ (FIRST_WAITING_ROW * ROW_WORDS) as usize }>,
    /// The reach of the present step.
    reach: Reach,
    /// The reach of the steps on policies since connections were last judged. At first, it covers those of an earlier agent.
    unjudged: Reach,
    /// The arrays of programs that have their stages.
    pub(super) filled: BTreeSet<&'static str>,
}

/// The right to write to maps.
pub(super) struct Change<'a>(&'a mut Object);

impl Object {
    /// Takes over the opened object.
    pub(super) fn new(ebpf: Ebpf) -> Result<Self> {
        let state = Words::open(tables::data(tables::map(&ebpf, CACHE_STATE)?)?)
            .with_context(|| format!("opening the BPF map {CACHE_STATE}"))?;
        let notes = Words::open(tables::data(tables::map(&ebpf, NOTES)?)?)
            .with_context(|| format!("opening the BPF map {NOTES}"))?;
        let mut object =
            Self { ebpf, state, notes, reach: Reach::All, unjudged: Reach::All, filled: BTreeSet::new() };
        // An agent of another build may have changed subjects since these notes were last written.
        drop(object.change());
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

    pub(super) fn use_cache(&self, is_used: bool) {
        self.word(word::ENTRIES).store(if is_used { IN_USE } else { 0 }, Ordering::SeqCst);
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
        let generation = self.0.word(word::GENERATION);
        let step = match &self.0.reach {
            Reach::All => 1,
            Reach::Only(subjects) if subjects.is_empty() => return,
            Reach::Only(subjects) => {
                // A program that sees the next generation must see its subjects, too.
                let next = generation.load(Ordering::SeqCst).wrapping_add(Subject::CHANGE);
                let words = subjects.iter().map(|Subject(index)| COUNT_ROWS * ROW_WORDS + index);
                for word in words.chain([Count::NotedGeneration as u32 * ROW_WORDS]) {
                    self.0.notes.get()[word as usize].store(next, Ordering::SeqCst);
                }
                Subject::CHANGE
            }
        };
        generation.fetch_add(step, Ordering::SeqCst);
    }
}

impl Reach {
    fn only<const N: usize>(subjects: [Subject; N]) -> Self {
        Self::Only(subjects.into())
    }

    pub(super) fn from_table_action(action: &TableAction) -> Self {
        match action {
            TableAction::PutFdb(_, mac, _) | TableAction::DeleteFdb(_, mac) => {
                Self::only([Subject::from_mac(mac.encode())])
            }
            TableAction::PutNeighbour(_, address, _) | TableAction::DeleteNeighbour(_, address) => {
                Self::only([subject(*address)])
            }
            _ => Self::All,
        }
    }

    pub(super) fn from_service_action(action: &ServiceAction, object: &Object) -> Self {
        let of_former_backend = |slot: &BackendSlot| {
            let former = tables::get::<Backend>(object, BACKENDS, slot.get());
            former.map_or(Self::All, |backend| Self::only([Subject::from_mac(backend.mac)]))
        };
        match action {
            // Only packets that store a flow read these.
            ServiceAction::WriteTable(..) | ServiceAction::PutService(..) => Self::only([]),
            ServiceAction::PutBackend(slot, _) | ServiceAction::DeleteBackend(slot) => {
                of_former_backend(slot)
            }
            ServiceAction::PutLocalBackend(_, mac, _) | ServiceAction::DeleteLocalBackend(_, mac) => {
                Self::only([Subject::from_mac(mac.encode())])
            }
            ServiceAction::PutVip(_, address, _) | ServiceAction::DeleteVip(_, address) => {
                Self::only([subject(*address)])
            }
            _ => Self::All,
        }
    }

    /// A flow keeps its verdict until the last step of a plan, which so has the reach of all steps before it.
    pub(super) fn from_policy_action(action: &PolicyAction, object: &mut Object) -> Self {
        match action {
            PolicyAction::Judge(true) => std::mem::replace(&mut object.unjudged, Self::only([])),
            PolicyAction::PutSecurityIdentity(_, Some(_), prefix, _)
            | PolicyAction::DeleteSecurityIdentity(_, Some(_), prefix)
                if prefix.prefix_len() == prefix.max_prefix_len() =>
            {
                if let Self::Only(subjects) = &mut object.unjudged {
                    subjects.insert(subject(prefix.addr()));
                }
                Self::only([])
            }
            _ => {
                object.unjudged = Self::All;
                Self::All
            }
        }
    }
}

fn subject(address: IpAddr) -> Subject {
    Subject::from_address(&address.encode())
}

impl DataPath {
    /// Takes a step whose writes void only the entries within `reach`.
    pub(super) fn within(&mut self, reach: Reach, step: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.ebpf.reach = reach;
        let result = step(self);
        self.ebpf.reach = Reach::All;
        result.inspect_err(|_| self.ebpf.unjudged = Reach::All)
    }

    /// Lets packets use the cache or pass it by. The entries stay.
    pub fn use_cache(&self, is_used: bool) {
        self.ebpf.use_cache(is_used);
    }

    /// Returns how many packets the cache has served on all CPUs.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn cache_hits(&self) -> Result<u64> {
        self.observer.cache_lookups().map(|lookups| lookups.hits)
    }
}
