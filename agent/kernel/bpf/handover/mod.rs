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

use std::convert::identity;
use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context as _, Result};
use aya::programs::{SchedClassifier, TestRunOptions};
use aya::{Ebpf, TestRun as _};
use overlay_abi::services::{CarriedFlow, Flow, FlowKey};
use overlay_abi::{ABI_VERSION, map, program};
use overlay_core::config::FlowTimeouts;
use tracing::{info, warn};

use super::{DataPath, bpffs, flow_table, pod, sizes, tables};
use former::FormerMaps;
use layout::Layout;

/// Makes the maps that are pinned below `dir` former ones, unless their flow table has one of these sizes. Returns the size for a
/// new table, which is that of the former ones if it can be.
///
/// # Errors
/// The pins cannot be moved.
pub fn set_aside_other_size(dir: &Path, sizes: &RangeInclusive<u32>) -> Result<u32> {
    let own = bpffs::map_pins(dir, ABI_VERSION);
    // The maps of a flow table fit only each other.
    let pinned = sizes::of_flow_table(0).into_iter().map(|(name, _)| own.join(name).exists());
    match flow_table::pinned_size(&own) {
        Some(flows) if sizes.contains(&flows) && pinned.clone().all(identity) => return Ok(flows),
        None if !pinned.clone().any(identity) => {}
        _ => {
            info!("the flow table gets another size");
            bpffs::set_aside(dir)?;
        }
    }
    let former = bpffs::versions(dir)?
        .into_iter()
        .filter_map(|version| flow_table::pinned_size(&bpffs::map_pins(dir, version)));
    Ok(former.max().unwrap_or(0).clamp(*sizes.start(), *sizes.end()))
}

/// The former maps whose programs may still run.
#[derive(Default)]
pub(super) struct Handover(Vec<FormerMaps>);

impl Handover {
    /// Finds the former maps below `dir`, and describes the present ones for the agents to come.
    pub(super) fn prepare(dir: &Path, ebpf: &Ebpf) -> Result<Self> {
        Layout::own()
            .write(tables::duplicate(ebpf, map::LAYOUT)?)
            .context("writing to the BPF map LAYOUT")?;
        let mut handover = Self::default();
        for version in bpffs::versions(dir)? {
            let maps = bpffs::map_pins(dir, version);
            if version != ABI_VERSION && flow_table::pinned_size(&maps).is_some() {
                handover.0.extend(FormerMaps::open(maps).inspect_err(report).ok());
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
        handover.step(|former| former.copy_affinity(&mut ebpf.change()));
        handover.step(|former| former.copy_flows(ebpf, idle));
        handover.step(|former| former.copy_fragments(&mut ebpf.change()));
        handover.step(|former| former.copy_names(ebpf));
        handover.step(|former| former.copy_egress_clients(ebpf));
        handover.step(|former| former.admit_new_flows(false));
        handover.step(|former| former.copy_flows(ebpf, idle));
    }

    /// Does the step after the programs were replaced.
    pub fn finish_handover(&mut self, idle: &FlowTimeouts) {
        let Self { handover, ebpf, .. } = self;
        // The kernel may have refused to replace a program.
        handover.step(|former| former.admit_new_flows(true));
        handover.step(|former| former.copy_flows(ebpf, idle));
        handover.step(|former| former.copy_affinity(&mut ebpf.change()));
    }

    /// Stores a flow, for tests. False if there is no slot for it.
    ///
    /// # Errors
    /// The programs are not [loaded](DataPath::load).
    pub fn store_flow(&self, key: FlowKey, flow: Flow) -> Result<bool> {
        store_flow(&self.ebpf, key, flow)
    }

    /// Returns a live flow as the programs find it, for tests.
    ///
    /// # Errors
    /// As for [`DataPath::store_flow`].
    pub fn find_flow(&self, key: FlowKey) -> Result<Option<Flow>> {
        find_flow(&self.ebpf, key)
    }

    /// Returns all flows, also expired ones, for tests.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn flows(&self) -> Result<Vec<(FlowKey, Flow)>> {
        let mut flows = Vec::new();
        flow_table::for_each_entry(self.map_data(map::FLOW_ENTRIES)?, |entry| {
            flows.push(entry.read());
            Ok(())
        })?;
        Ok(flows)
    }
}

fn store_flow(ebpf: &Ebpf, key: FlowKey, flow: Flow) -> Result<bool> {
    Ok(carry(ebpf, CarriedFlow { stores: 1, key, flow, ..CarriedFlow::default() })?.is_some())
}

fn find_flow(ebpf: &Ebpf, key: FlowKey) -> Result<Option<Flow>> {
    carry(ebpf, CarriedFlow { key, ..CarriedFlow::default() })
}

/// Runs the program `carry_flow`, and returns the frame's flow if it has succeeded.
fn carry(ebpf: &Ebpf, frame: CarriedFlow) -> Result<Option<Flow>> {
    let program = ebpf.program(program::CARRY_FLOW).context("the BPF object has no program carry_flow")?;
    let mut result = frame;
    let data_in = Some(pod::bytes(&frame));
    let data_out = Some(pod::bytes_mut(&mut result));
    let run = <&SchedClassifier>::try_from(program)?.test_run(TestRunOptions {
        data_in,
        data_out,
        ..TestRunOptions::default()
    })?;
    Ok((run.return_value != 0).then_some(result.flow))
}

fn report(error: &anyhow::Error) {
    warn!(
        error = format!("{error:#}"),
        "cannot carry everything over from former maps; connections may break"
    );
}
