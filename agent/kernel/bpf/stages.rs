//! Loads the [stages](overlay_abi::stage), and keeps their array pinned for as long as a program jumps to them.
//!
//! The kernel empties an array of programs that has no pin and that no process has open. Programs of an earlier build run until the
//! agent has replaced the last of them, so each array has a pin of its own among those of the maps.

use anyhow::{Context as _, Result};
use aya::maps::{Map, ProgramArray};
use overlay_abi::ABI_VERSION;
use overlay_abi::stage::{STAGES, Stage};

use super::{DataPath, bpffs, links, pins, tables};

impl DataPath {
    /// Fills this build's array, unless that is done. No hook may be attached before.
    pub(super) fn load_stages(&mut self) -> Result<()> {
        if self.ebpf.has_stages {
            return Ok(());
        }
        self.pin_stages()?;
        let mut array = ProgramArray::try_from(Map::ProgramArray(tables::duplicate(&self.ebpf, STAGES)?))?;
        for (stage, name) in Stage::ALL {
            self.ebpf.load(name)?;
            let program = self.ebpf.program_mut(name)?.fd()?;
            array.set(stage as u32, program, 0).with_context(|| format!("writing {name} to {STAGES}"))?;
        }
        self.ebpf.has_stages = true;
        Ok(())
    }

    /// Returns whether the pin was missing.
    pub(super) fn pin_stages(&self) -> Result<bool> {
        let pin = bpffs::map_pins(&self.dir, ABI_VERSION).join(self.name_of_stages()?);
        if pin.exists() {
            return Ok(false);
        }
        self.map_data(STAGES)?.pin(&pin).with_context(|| format!("pinning {}", pin.display()))?;
        Ok(true)
    }

    /// Frees the stages of earlier builds, unless a hook may still have a program that jumps to them.
    pub(super) fn release_former_stages(&self) -> Result<()> {
        let own = self.name_of_stages()?;
        let mut former = bpffs::stage_pins(&self.dir)?;
        former.retain(|pin| !pin.ends_with(&own));
        let may_jump = |(program, ifname): &(_, String)| {
            links::direction(*program).is_some()
                && self.runs_earlier_program(*program, ifname).unwrap_or(true)
        };
        if former.is_empty() || self.links()?.iter().any(may_jump) {
            return Ok(());
        }
        former.iter().try_for_each(|pin| pins::unpin(pin))
    }

    /// With capitals and digits only, so that any release removes it after going back.
    fn name_of_stages(&self) -> Result<String> {
        Ok(format!("{STAGES}_{}", self.map_data(STAGES)?.info()?.id()))
    }
}
