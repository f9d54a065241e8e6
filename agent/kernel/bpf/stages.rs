//! Loads the [stages](overlay_abi::stage), and keeps their arrays pinned for as long as a program jumps to them.
//!
//! The kernel empties an array of programs that has no pin and that no process has open. Programs of an earlier build run until the
//! agent has replaced the last of them, so each array has a pin of its own among those of the maps.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use aya::maps::{Map, ProgramArray};
use overlay_abi::ABI_VERSION;
use overlay_abi::stage::{STAGES, Stage, XDP_END, XDP_STAGES};
use overlay_core::datapath::reconcile::tables::Program;

use super::{DataPath, bpffs, pins, tables};

impl DataPath {
    /// Fills the array that a program may jump to, unless that is done.
    pub(super) fn load_stages(&mut self, program: Program) -> Result<()> {
        let (array, stages) = match program {
            Program::XdpEntry => return Ok(()),
            Program::XdpUnderlay => (XDP_STAGES, vec![(0, XDP_END)]),
            _ => (STAGES, Stage::ALL.map(|(stage, name)| (stage as u32, name)).into()),
        };
        if self.ebpf.filled.contains(array) {
            return Ok(());
        }
        self.pin_stages(array)?;
        let mut slots = ProgramArray::try_from(Map::ProgramArray(tables::duplicate(&self.ebpf, array)?))?;
        for (slot, name) in stages {
            self.ebpf.load(name)?;
            let program = self.ebpf.program_mut(name)?.fd()?;
            slots.set(slot, program, 0).with_context(|| format!("writing {name} to {array}"))?;
        }
        self.ebpf.filled.insert(array);
        Ok(())
    }

    /// Returns whether the pin was missing.
    pub(super) fn pin_stages(&self, array: &str) -> Result<bool> {
        let pin = self.pin_of_stages(array)?;
        if pin.exists() {
            return Ok(false);
        }
        self.map_data(array)?.pin(&pin).with_context(|| format!("pinning {}", pin.display()))?;
        Ok(true)
    }

    /// Frees the stages of earlier builds, unless a hook may still have a program that jumps to them.
    pub(super) fn release_former_stages(&self) -> Result<()> {
        let own = [self.pin_of_stages(STAGES)?, self.pin_of_stages(XDP_STAGES)?];
        let mut former = bpffs::stage_pins(&self.dir)?;
        former.retain(|pin| !own.contains(pin));
        let may_jump =
            |(program, ifname): &(_, String)| self.runs_earlier_program(*program, ifname).unwrap_or(true);
        if former.is_empty() || self.links()?.iter().any(may_jump) {
            return Ok(());
        }
        former.iter().try_for_each(|pin| pins::unpin(pin))
    }

    /// The name has only capitals and digits, so that any release removes it after going back.
    fn pin_of_stages(&self, array: &str) -> Result<PathBuf> {
        let name = format!("{STAGES}_{}", self.map_data(array)?.info()?.id());
        Ok(bpffs::map_pins(&self.dir, ABI_VERSION).join(name))
    }
}
