//! Loads the programs that the agent runs itself, with per-CPU scratch maps of their own.
//!
//! Linux 6.1 runs such a program with softirqs enabled (`bpf_test_run`, net/bpf/test_run.c, before commit af2d0d09eabe). So the program
//! of a packet can interrupt it on its CPU, and would overwrite scratch data that both have.

use std::path::Path;

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::Map;
use overlay_abi::map;
use overlay_abi::program::{ADOPT_FLOW, CARRY_FLOW};

use super::{OBJECT, is_loaded, load, loader, take_over};
use crate::bpf::bpffs::Staging;
use crate::bpf::tables;

/// The programs that the agent runs, and that have scratch data.
pub(in crate::bpf) const RUN_BY_AGENT: [&str; 2] = [CARRY_FLOW, ADOPT_FLOW];

/// Loads those of these programs that `ebpf` lacks from a second copy of the object. `dir` is on a bpffs.
pub(in crate::bpf) fn load_apart(ebpf: &mut Ebpf, dir: &Path, names: &[&str]) -> Result<()> {
    let missing: Vec<_> = names.iter().filter(|name| !is_loaded(ebpf, name)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let mut copy = open_copy(ebpf, &Staging::new(dir)?)?;
    for name in missing {
        load(&mut copy, name)?;
        let program = copy.program(name).with_context(|| format!("the BPF object has no program {name}"))?;
        take_over(ebpf, program.info()?).with_context(|| format!("opening the BPF program {name}"))?;
    }
    Ok(())
}

fn open_copy(ebpf: &Ebpf, staging: &Staging) -> Result<Ebpf> {
    let mut loader = loader();
    for (name, _) in ebpf.maps().filter(|(name, map)| is_shared(name, map)) {
        let pin = staging.path().join(name);
        tables::duplicate(ebpf, name)?.pin(&pin).with_context(|| format!("pinning {}", pin.display()))?;
        loader.map_pin_path(name, pin);
    }
    loader.load(OBJECT).context("creating the scratch maps of the agent's own BPF programs")
}

/// Scratch maps are the per-CPU arrays without a pin. The sections of variables, such as `.bss`, are not shared either, because aya
/// clears them at each load.
fn is_shared(name: &str, map: &Map) -> bool {
    map::ALL.contains(&name) || !matches!(map, Map::PerCpuArray(_)) && !name.starts_with('.')
}
