//! Passes the verified BPF programs of one test on to a later one. Verifying them would take a third of the labs' CPU time.
//!
//! An agent takes over the programs that it finds with its pinned maps, as after a restart. Here, these maps are empty and the
//! programs are attached to nothing, so the agent goes on as it does when it has loaded them.

mod empty;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result};
use aya::maps::{MapData, MapInfo};
use aya::programs::{ProgramFd, ProgramInfo, loaded_programs};
use overlay_abi::stage::{STAGES, XDP_STAGES};
use overlay_abi::{ABI_VERSION, map};

/// What earlier tests of this process have passed on.
static SPARE: Mutex<Vec<Verified>> = Mutex::new(Vec::new());

/// The programs of one node, and all their maps. The kernel keeps them at least as long as this value.
pub struct Verified {
    /// The id of the map STAMP, to which an agent binds the programs that belong together.
    stamp: u32,
    programs: BTreeMap<u32, ProgramFd>,
    pinned: Vec<(&'static str, MapData)>,
    /// All maps by their ids.
    maps: BTreeMap<u32, MapData>,
}

impl Verified {
    /// Holds the programs that use the maps below `bpf_dir`. The maps must still have the sizes of a node's first start.
    ///
    /// # Errors
    /// A map is not pinned there, or no program uses them.
    pub fn hold(bpf_dir: &Path) -> Result<Self> {
        let pins = pinned_maps(bpf_dir);
        let open = |name| Ok((name, MapData::from_pin(pins.join(name)).context(name)?));
        let pinned: Vec<_> = map::ALL.into_iter().map(open).collect::<Result<_>>()?;
        let is_stamp =
            |id: &u32| MapInfo::from_id(*id).is_ok_and(|map| map.name_as_str() == Some(map::STAMP));
        let node = MapInfo::from_pin(pins.join(map::NODE))?.id();
        let stamp =
            programs_with(node).flat_map(|(_, maps)| maps).find(is_stamp).context("no program is loaded")?;
        let ids: Vec<_> = pinned.iter().map(|(_, map)| Ok(map.info()?.id())).collect::<Result<_>>()?;
        let mut verified = Self { stamp, programs: BTreeMap::new(), pinned, maps: BTreeMap::new() };
        verified.hold_maps(ids)?;
        verified.hold_later_programs()?;
        Ok(verified)
    }

    /// Also holds the programs that an agent has loaded since. It loads the largest ones only when a port is published.
    ///
    /// # Errors
    /// A map of theirs cannot be opened.
    pub fn hold_later_programs(&mut self) -> Result<()> {
        for (program, maps) in programs_with(self.stamp) {
            // A program of an agent that has ended may go at any time.
            if let Ok(fd) = program.fd() {
                self.programs.insert(program.id(), fd);
                self.hold_maps(maps)?;
            }
        }
        Ok(())
    }

    fn hold_maps(&mut self, ids: Vec<u32>) -> Result<()> {
        for id in ids {
            if let Entry::Vacant(entry) = self.maps.entry(id) {
                entry.insert(MapData::from_id(id)?);
            }
        }
        Ok(())
    }

    /// Pins the maps of spare programs below `bpf_dir`, if an earlier test has passed some on.
    ///
    /// # Errors
    /// `bpf_dir` is not on a bpffs, or has such pins already.
    pub fn reuse(bpf_dir: &Path) -> Result<Option<Self>> {
        let Some(verified) = spare().pop() else { return Ok(None) };
        let pins = pinned_maps(bpf_dir);
        std::fs::create_dir_all(&pins)?;
        for (name, map) in &verified.pinned {
            map.pin(pins.join(name)).context(*name)?;
        }
        Ok(Some(verified))
    }

    /// Empties the maps, and leaves the programs to a later test. No agent may have them any more, and no packet may reach them.
    ///
    /// # Errors
    /// A map cannot be emptied.
    pub fn pass_on(self) -> Result<()> {
        for map in self.maps.values() {
            let is_constant =
                |name: &str| [map::STAMP, STAGES, XDP_STAGES].contains(&name) || name.starts_with(".rodata");
            if !map.info()?.name_as_str().is_some_and(is_constant) {
                empty::empty(map)?;
            }
        }
        spare().push(self);
        Ok(())
    }
}

/// The programs that use a map, each with the ids of all its maps. The programs of other tests may go at any time.
fn programs_with(map: u32) -> impl Iterator<Item = (ProgramInfo, Vec<u32>)> {
    let with_maps = |program: ProgramInfo| program.map_ids().ok()?.map(|maps| (program, maps));
    loaded_programs().flatten().filter_map(with_maps).filter(move |(_, maps)| maps.contains(&map))
}

/// The folder below `bpf_dir` in which this build pins its maps.
pub fn pinned_maps(bpf_dir: &Path) -> PathBuf {
    bpf_dir.join(format!("v{ABI_VERSION}/maps"))
}

fn spare() -> MutexGuard<'static, Vec<Verified>> {
    SPARE.lock().unwrap_or_else(PoisonError::into_inner)
}
