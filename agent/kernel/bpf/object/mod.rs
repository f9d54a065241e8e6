//! The BPF object: creates its maps, and loads its programs.
//!
//! Verifying the programs is most of the work of an agent's start. So each program is bound to the map STAMP, which tells what it
//! was made of. An agent that finds programs with its own stamp takes them over, with the maps that are not pinned.

mod apart;
#[cfg(test)]
mod stack;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::path::Path;

use anyhow::{Context as _, Result};
use aya::maps::{Array, Map, MapData, MapInfo};
use aya::programs::{Program, ProgramError, ProgramInfo, SchedClassifier, Xdp, loaded_programs};
use aya::{Ebpf, EbpfLoader};
use aya_obj::programs::XdpAttachType;
use overlay_abi::cache::map::CACHE;
use overlay_abi::map::{self, STAMP};
use overlay_abi::stage::{STAGES, XDP_STAGES};
use overlay_api::text::Hinted;

pub(super) use self::apart::{RUN_BY_AGENT, load_apart};
use super::bpffs::Staging;
use super::sizes::Sizes;
use super::syscall::bpf;
use super::tables;

/// The BPF object with all programs, built by `build.rs`.
static OBJECT: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/overlay-programs"));

/// The maximum number of attempts to load a program; libbpf uses the same number.
const MAX_LOAD_ATTEMPTS: usize = 5;

/// The kernel keeps so many bytes of a map's name.
const MAX_NAME_LENGTH: usize = 15;

/// The maps with constants. aya writes them at each load, which the kernel allows only once. So they are always new.
const CONSTANTS: &str = ".rodata";

/// The command `BPF_PROG_BIND_MAP` of bpf(2).
const BIND_MAP: libc::c_long = 35;

/// Maps that are not pinned, by name.
type Unpinned = BTreeMap<String, MapData>;

/// Opens the object with the maps that are pinned in `map_pins`, and with the programs that an earlier agent has made of both.
/// Missing maps are created with `sizes`.
pub(super) fn open(staging: &Staging, map_pins: &Path, sizes: &Sizes) -> Result<Ebpf> {
    let (programs, unpinned) = find_loaded(map_pins).unwrap_or_default();
    let mut ebpf = open_with(staging, map_pins, sizes, &unpinned)?;
    for info in programs {
        take_over(&mut ebpf, info);
    }
    Ok(ebpf)
}

/// Opens the object as [`open`] does, but with the unpinned maps of `former`, so that all handles to these stay valid. The
/// programs that `former` has are loaded.
pub(super) fn open_again(staging: &Staging, map_pins: &Path, sizes: &Sizes, former: &Ebpf) -> Result<Ebpf> {
    // The entries of the cache refer to slots of the former flow table, and the stages to the former maps.
    let is_kept = |name: &&str| is_unpinned(name) && ![STAMP, CACHE, STAGES, XDP_STAGES].contains(name);
    let names = former.maps().map(|(name, _)| name).filter(is_kept);
    let unpinned = names.map(|name| Ok((name.to_owned(), tables::duplicate(former, name)?)));
    let mut ebpf = open_with(staging, map_pins, sizes, &unpinned.collect::<Result<_>>()?)?;
    for (name, program) in former.programs() {
        if program.fd().is_err() {
            continue;
        }
        if RUN_BY_AGENT.contains(&name) {
            load_apart(&mut ebpf, staging.path(), &[name])?;
        } else if matches!(program, Program::SchedClassifier(_) | Program::Xdp(_)) {
            load(&mut ebpf, name)?;
        }
    }
    Ok(ebpf)
}

fn open_with(staging: &Staging, map_pins: &Path, sizes: &Sizes, unpinned: &Unpinned) -> Result<Ebpf> {
    let mut loader = loader();
    for (name, size) in sizes {
        loader.map_max_entries(name, *size);
    }
    // aya checks indexes against the size that it was told, also for a map that exists.
    for name in map::ALL {
        if let Ok(pinned) = MapInfo::from_pin(map_pins.join(name)) {
            loader.map_max_entries(name, pinned.max_entries());
        }
    }
    // aya uses an existing map only if it has a pin.
    for (number, (name, map)) in unpinned.iter().enumerate() {
        let pin = staging.path().join(number.to_string());
        map.pin(&pin).with_context(|| format!("pinning {}", pin.display()))?;
        loader.map_pin_path(name, pin);
    }
    let mut ebpf = loader.default_map_pin_directory(map_pins).load(OBJECT).context(Hinted::new(
        "creating the data path's maps",
        "the agent needs CAP_BPF and CAP_NET_ADMIN, and memory for max_flows",
    ))?;
    debug_assert!(ebpf.maps().all(|(name, _)| name.starts_with(CONSTANTS) || name.len() <= MAX_NAME_LENGTH));
    let map = ebpf.map_mut(STAMP).context("the BPF object has no map STAMP")?;
    Array::try_from(map)?.set(0, stamp(map_pins)?, 0)?;
    Ok(ebpf)
}

/// The programs refer to no type of the kernel, whose parsed BTF would stay in memory during the whole load.
fn loader<'a>() -> EbpfLoader<'a> {
    let mut loader = EbpfLoader::new();
    loader.btf(None);
    loader
}

fn is_unpinned(name: &str) -> bool {
    !map::ALL.contains(&name) && !name.starts_with(CONSTANTS)
}

fn stamp(map_pins: &Path) -> Result<u64> {
    let mut hasher = DefaultHasher::new();
    hasher.write(OBJECT);
    for name in map::ALL {
        hasher.write_u32(MapInfo::from_pin(map_pins.join(name))?.id());
    }
    Ok(hasher.finish())
}

/// Finds the programs in the kernel that have the stamp of this object and these pins, and their other maps.
fn find_loaded(map_pins: &Path) -> Option<(Vec<ProgramInfo>, Unpinned)> {
    let stamp = stamp(map_pins).ok()?;
    let node = MapInfo::from_pin(map_pins.join(map::NODE)).ok()?.id();
    // Programs may go at any time.
    let with_maps = |info: ProgramInfo| Some((info.map_ids().ok()??, info));
    let all: Vec<_> = loaded_programs().flatten().filter_map(with_maps).collect();
    let of_this_node = all.iter().filter(|(maps, _)| maps.contains(&node));
    let stamp_map = of_this_node.flat_map(|(maps, _)| maps).copied().find(|id| holds_stamp(*id, stamp))?;
    let mut programs = Vec::new();
    let mut unpinned = Unpinned::new();
    for (maps, info) in all.into_iter().filter(|(maps, _)| maps.contains(&stamp_map)) {
        let has_own_scratch = RUN_BY_AGENT.contains(&info.name_as_str()?);
        for id in maps.into_iter().filter(|_| !has_own_scratch) {
            let map = MapData::from_id(id).ok()?;
            let name = map.info().ok()?.name_as_str()?.to_owned();
            unpinned.extend(is_unpinned(&name).then_some((name, map)));
        }
        programs.push(info);
    }
    Some((programs, unpinned))
}

fn holds_stamp(map: u32, stamp: u64) -> bool {
    let read = || {
        MapInfo::from_id(map).ok().filter(|info| info.name_as_str() == Some(STAMP))?;
        Array::<_, u64>::try_from(Map::Array(MapData::from_id(map).ok()?)).ok()?.get(&0, 0).ok()
    };
    read() == Some(stamp)
}

/// Puts a program of the kernel in the place of the object's. If it has gone meanwhile, the object's is loaded when it is needed.
fn take_over(ebpf: &mut Ebpf, info: ProgramInfo) -> Option<()> {
    let name = info.name_as_str()?.to_owned();
    let program = ebpf.program_mut(&name)?;
    *program = match program {
        Program::Xdp(_) => {
            Program::Xdp(Xdp::from_program_info(info, name.into(), XdpAttachType::Interface).ok()?)
        }
        _ => Program::SchedClassifier(SchedClassifier::from_program_info(info, name.into()).ok()?),
    };
    Some(())
}

fn is_loaded(ebpf: &Ebpf, name: &str) -> bool {
    ebpf.program(name).is_some_and(|program| program.fd().is_ok())
}

/// Loads a program unless it is loaded, and tries again if the kernel interrupts the verification because the thread got a
/// signal (`EAGAIN`, kernel/bpf/verifier.c).
pub(super) fn load(ebpf: &mut Ebpf, name: &str) -> Result<()> {
    if is_loaded(ebpf, name) {
        return Ok(());
    }
    let stamp = tables::duplicate(ebpf, STAMP)?;
    let program = ebpf.program_mut(name).with_context(|| format!("the BPF object has no program {name}"))?;
    let mut attempts = 0;
    while program.fd().is_err() {
        attempts += 1;
        let loaded = match &mut *program {
            Program::Xdp(xdp) => xdp.load(),
            other => <&mut SchedClassifier>::try_from(other)?.load(),
        };
        match loaded {
            Err(ProgramError::LoadError { io_error, .. })
                if io_error.kind() == ErrorKind::WouldBlock && attempts < MAX_LOAD_ATTEMPTS => {}
            result => result.with_context(|| {
                Hinted::new(
                    format!("loading the BPF program {name}"),
                    "it needs the verifier of Linux 6.1 or later",
                )
            })?,
        }
    }
    bind(program.fd()?.as_fd(), stamp.fd().as_fd()).with_context(|| format!("binding {STAMP} to {name}"))
}

/// Makes a program keep a map that it does not use.
fn bind(program: BorrowedFd<'_>, map: BorrowedFd<'_>) -> io::Result<()> {
    let mut attributes = [program.as_raw_fd(), map.as_raw_fd(), 0];
    // SAFETY: these are the command's three attributes in `union bpf_attr`, and the kernel only reads them.
    unsafe { bpf(BIND_MAP, &mut attributes) }.map(drop)
}

#[cfg(test)]
mod tests {
    use super::OBJECT;

    /// Without that section, aya would claim a license in our place.
    #[test]
    fn the_object_declares_its_license() {
        assert!(OBJECT.windows(9).any(|name| name == b"\0license\0"));
        assert_eq!(aya_obj::Object::parse(OBJECT).unwrap().license.as_c_str(), c"GPL");
    }
}
