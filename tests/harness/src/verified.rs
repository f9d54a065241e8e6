//! Passes the verified BPF programs of one test on to a later one. Verifying them would take a third of the labs' CPU time.
//!
//! An agent takes over the programs that it finds with its pinned maps, as after a restart. Here, these maps are empty and the
//! programs are attached to nothing, so the agent goes on as it does when it has loaded them.

mod empty;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result};
use aya::maps::{MapData, MapInfo};
use aya::programs::{ProgramFd, loaded_programs};
use overlay_abi::{ABI_VERSION, map};

/// What earlier tests of this process have passed on.
static SPARE: Mutex<Vec<Verified>> = Mutex::new(Vec::new());

/// The programs of one node, and all their maps. The kernel keeps them at least as long as this value.
pub struct Verified {
    _programs: Vec<ProgramFd>,
    pinned: Vec<(&'static str, MapData)>,
    /// The maps that running programs and agents change.
    changing: Vec<MapData>,
}

impl Verified {
    /// Holds the programs that use the maps below `bpf_dir`. The maps must still have the sizes of a node's first start.
    ///
    /// # Errors
    /// A map is not pinned there.
    pub fn hold(bpf_dir: &Path) -> Result<Self> {
        let pins = pinned_maps(bpf_dir);
        let open = |name| Ok((name, MapData::from_pin(pins.join(name)).context(name)?));
        let pinned: Vec<_> = map::ALL.into_iter().map(open).collect::<Result<_>>()?;
        let node = MapInfo::from_pin(pins.join(map::NODE))?.id();
        let mut ids: BTreeSet<_> =
            pinned.iter().map(|(_, map)| Ok(map.info()?.id())).collect::<Result<_>>()?;
        let mut programs = Vec::new();
        // The programs of other tests may go at any time.
        for program in loaded_programs().flatten() {
            if let Some(maps) = program.map_ids().ok().flatten().filter(|maps| maps.contains(&node)) {
                programs.push(program.fd()?);
                ids.extend(maps);
            }
        }
        let mut changing = Vec::new();
        for id in ids {
            let map = MapData::from_id(id)?;
            if !map
                .info()?
                .name_as_str()
                .is_some_and(|name| name == map::STAMP || name.starts_with(".rodata"))
            {
                changing.push(map);
            }
        }
        Ok(Self { _programs: programs, pinned, changing })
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
        self.changing.iter().try_for_each(empty::empty)?;
        spare().push(self);
        Ok(())
    }
}

/// The folder below `bpf_dir` in which this build pins its maps.
pub fn pinned_maps(bpf_dir: &Path) -> PathBuf {
    bpf_dir.join(format!("v{ABI_VERSION}/maps"))
}

fn spare() -> MutexGuard<'static, Vec<Verified>> {
    SPARE.lock().unwrap_or_else(PoisonError::into_inner)
}
