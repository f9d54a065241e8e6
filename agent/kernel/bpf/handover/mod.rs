//! Hands open connections over from the programs on *former* maps, which have another version or another size.
//!
//! The kernel replaces programs one by one, and a connection breaks if it meets a new program before its flows were copied. So:
//!
//! 1. All flows are copied while the former programs work as usual.
//! 2. These programs are kept from storing new flows. A connection that begins now has to repeat its first packet.
//! 3. What has changed since the first step is copied.
//! 4. The programs are replaced.
//! 5. What has changed since the third step is copied.
//!
//! The former maps stay pinned until the end, so an agent that is killed leaves all that the next one needs.

mod former;
mod layout;
mod releases;

use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::MapInfo;
use aya::programs::SchedClassifier;
use overlay_abi::{map, program};
use overlay_core::config::FlowTimeouts;
use tracing::{info, warn};

use super::{DataPath, bpffs, flow_table, tables};
use former::FormerMaps;
use layout::Layout;

/// Makes the maps that are pinned below `dir` former ones, unless their flow table has one of these sizes. Returns the size for a
/// new table, which is that of the former ones if it can be.
///
/// # Errors
/// The pins cannot be moved.
pub fn set_aside_other_size(dir: &Path, sizes: &RangeInclusive<u32>) -> Result<u32> {
    let own = bpffs::own_version(dir);
    let size = |version| flow_table::pinned_size(&bpffs::map_pins(dir, version));
    let places =
        MapInfo::from_pin(bpffs::map_pins(dir, own).join(map::FLOW_QUEUE)).ok().map(|map| map.max_entries());
    match (size(own), places) {
        (None, None) => {}
        (Some(flows), None) | (None, Some(flows)) if sizes.contains(&flows) => return Ok(flows),
        (Some(flows), Some(places)) if flows == places && sizes.contains(&flows) => return Ok(flows),
        _ => {
            info!("the flow table gets another size");
            bpffs::set_aside(dir, own)?;
        }
    }
    let former = bpffs::versions(dir)?.into_iter().filter_map(size).max().unwrap_or(0);
    Ok(former.clamp(*sizes.start(), *sizes.end()))
}

/// The former maps whose programs may still run.
#[derive(Default)]
pub(super) struct Handover(Vec<FormerMaps>);

impl Handover {
    /// Finds the former maps below `dir`, and describes the present ones for the agents to come.
    pub(super) fn prepare(dir: &Path, own: u32, ebpf: &Ebpf) -> Result<Self> {
        Layout::own()
            .write(tables::duplicate(ebpf, map::LAYOUT)?)
            .context("writing to the BPF map LAYOUT")?;
        let mut handover = Self::default();
        for version in bpffs::versions(dir)? {
            let maps = bpffs::map_pins(dir, version);
            if version != own && maps.join(map::FLOWS).exists() {
                handover.0.extend(FormerMaps::open(maps, version).inspect_err(report).ok());
            }
        }
        // An agent may have been killed in the middle.
        handover.step(|former| former.admit_new_flows(true));
        Ok(handover)
    }

    /// A failure does not stop the handover: the former programs follow no changes of the cluster, so they must go in any case.
    fn step(&mut self, step: impl FnMut(&mut FormerMaps) -> Result<()>) {
        self.0.iter_mut().map(step).filter_map(Result::err).for_each(|error| report(&error));
    }
}

impl DataPath {
    /// Whether there are former maps.
    pub const fn needs_handover(&self) -> bool {
        !self.handover.0.is_empty()
    }

    /// Does the steps before the programs are replaced. The service tables must be complete, and
    /// [`DataPath::finish_handover`] must follow soon.
    pub fn begin_handover(&mut self, idle: &FlowTimeouts) {
        let Self { handover, ebpf, .. } = self;
        handover.step(|former| former.match_backends(ebpf));
        handover.step(|former| former.copy_affinity(ebpf));
        handover.step(|former| former.copy_flows(ebpf, idle));
        handover.step(|former| former.copy_fragments(ebpf));
        handover.step(|former| former.admit_new_flows(false));
        handover.step(|former| former.copy_flows(ebpf, idle));
    }

    /// Does the step after the programs were replaced.
    pub fn finish_handover(&mut self, idle: &FlowTimeouts) {
        let Self { handover, ebpf, .. } = self;
        // The kernel may have refused to replace a program.
        handover.step(|former| former.admit_new_flows(true));
        handover.step(|former| former.copy_flows(ebpf, idle));
        handover.step(|former| former.copy_affinity(ebpf));
    }
}

fn carry_program(ebpf: &mut Ebpf) -> Result<&mut SchedClassifier> {
    Ok(ebpf
        .program_mut(program::CARRY_FLOW)
        .context("the BPF object has no program carry_flow")?
        .try_into()?)
}

fn report(error: &anyhow::Error) {
    warn!(
        error = format!("{error:#}"),
        "cannot carry everything over from former maps; connections may break"
    );
}
