//! Gives maps more room while packets flow. The kernel cannot resize a map, and a program keeps the maps that it was loaded with.
//! So the programs are loaded again, with some new maps and all other maps as they are, and then replace the running ones.
//!
//! The new pins are prepared in a folder of their own. A failure until then changes nothing. An agent that is killed later leaves
//! former maps, from which the next one [takes over](super::handover).

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::MapError;
use overlay_abi::events::map::WATCH;
use overlay_abi::map::Group;
use overlay_abi::{ABI_VERSION, map, program};
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::reconcile::tables::Program;
use tracing::info;

use super::bpffs::{self, Staging};
use super::cache::Object;
use super::handover::Handover;
use super::sizes::{self, Sizes};
use super::{DataPath, batch, flow_table, object, tables};

impl DataPath {
    /// Makes a write to the map `name`. If that has no room for it and can grow, its group gets the full size first.
    pub(super) fn write_or_grow(
        &mut self,
        name: &str,
        write: impl Fn(&mut Ebpf) -> Result<()>,
    ) -> Result<()> {
        let result = write(&mut self.ebpf.change());
        if result.as_ref().is_err_and(is_without_room)
            && let Some((group, _)) = map::pinned().find(|map| map.name == name).and_then(|map| map.growth)
            && self.grow(group)?
        {
            return write(&mut self.ebpf.change());
        }
        result
    }

    /// Gives the maps of a group their full size. Returns `false` if they have it already.
    pub(super) fn grow(&mut self, group: Group) -> Result<bool> {
        let mut sizes = Sizes::new();
        for (name, full) in sizes::full(group)? {
            if self.map_data(name)?.info()?.max_entries() < full {
                sizes.push((name, full));
            }
        }
        if sizes.is_empty() {
            return Ok(false);
        }
        info!(?group, "maps get their full size");
        let hooks = self.own_hooks()?;
        let staging = Staging::new(&self.dir)?;
        let ebpf = self.open_beside(&staging, &sizes)?;
        for (name, _) in sizes {
            let copy =
                || batch::read_all(self.map_data(name)?)?.write_to(tables::data(tables::map(&ebpf, name)?)?);
            copy().with_context(|| format!("copying the BPF map {name}"))?;
        }
        let former = self.switch_to(ebpf, &staging)?;
        // They have the same flows.
        bpffs::remove_version(&self.dir, former)?;
        self.attach_all(&hooks)?;
        self.release_former_stages()?;
        bpffs::remove_version(&self.dir, former)?;
        Ok(true)
    }

    /// Gives the flow table room for `flows`, and carries all flows over. Returns `false` if that has to wait, because programs of an
    /// earlier agent still run.
    ///
    /// # Errors
    /// The host lacks the memory, or the kernel refuses.
    pub fn grow_flow_table(&mut self, flows: u32, idle: &FlowTimeouts) -> Result<bool> {
        let runs_earlier =
            |(program, ifname): &_| self.runs_earlier_program(*program, String::as_str(ifname));
        if self.needs_handover() || self.links()?.iter().any(|hook| runs_earlier(hook).unwrap_or(true)) {
            return Ok(false);
        }
        info!(flows, "the flow table grows");
        let hooks = self.own_hooks()?;
        let staging = Staging::new(&self.dir)?;
        let mut ebpf = self.open_beside(&staging, &sizes::of_flow_table(flows))?;
        object::load_apart(&mut ebpf, staging.path(), &[program::CARRY_FLOW])?;
        flow_table::admit_new_flows(&next_pins(&staging), true)?;
        self.switch_to(ebpf, &staging)?;
        self.handover = Handover::prepare(&self.dir, &self.ebpf)?;
        self.begin_handover(idle);
        let attached = self.attach_all(&hooks);
        self.finish_handover(idle);
        attached?;
        self.remove_other_versions()?;
        Ok(true)
    }

    /// Loads the programs again, with new and empty maps of these sizes.
    fn open_beside(&self, staging: &Staging, sizes: &Sizes) -> Result<Ebpf> {
        let pins = next_pins(staging);
        fs::create_dir_all(&pins).with_context(|| format!("creating {}", pins.display()))?;
        for name in map::ALL.into_iter().filter(|name| sizes.iter().all(|(new, _)| new != name)) {
            self.map_data(name)?.pin(pins.join(name)).with_context(|| format!("pinning {name}"))?;
        }
        // aya clears the programs' global variables.
        let globals = batch::read_all(self.map_data(WATCH)?)?;
        let ebpf = object::open_again(staging, &pins, sizes, &self.ebpf);
        globals.write_to(self.map_data(WATCH)?)?;
        ebpf
    }

    /// Makes the prepared object and its pins this agent's own. Returns the version under which the former pins are set aside.
    fn switch_to(&mut self, ebpf: Ebpf, staging: &Staging) -> Result<u32> {
        let ebpf = Object::new(ebpf)?;
        let former = bpffs::set_aside(&self.dir)?;
        let own = self.dir.join(bpffs::version_dir(ABI_VERSION));
        fs::rename(staging.path().join(NEXT), &own).with_context(|| format!("creating {}", own.display()))?;
        self.ebpf = ebpf;
        self.xdp_sent.forget_tracepoints();
        self.observer.follow(&self.ebpf)?;
        Ok(former)
    }

    /// The hooks at which this agent's programs run.
    fn own_hooks(&self) -> Result<Vec<(Program, String)>> {
        let mut hooks = self.links()?;
        hooks.retain(|(program, ifname)| self.attached(*program, ifname).unwrap_or(false));
        Ok(hooks)
    }

    /// Tries all hooks, and returns the first error. A device may go at any time, and the reconciler learns of that.
    fn attach_all(&mut self, hooks: &[(Program, String)]) -> Result<()> {
        let attach = |(program, ifname): &(Program, String)| match self.attach(*program, ifname) {
            Err(_) if nix::net::if_::if_nametoindex(ifname.as_str()).is_err() => Ok(()),
            result => result,
        };
        hooks.iter().map(attach).fold(Ok(()), Result::and)
    }
}

/// The folder that becomes that of the agent's version.
const NEXT: &str = "next";

fn next_pins(staging: &Staging) -> PathBuf {
    staging.path().join(NEXT).join(bpffs::MAPS)
}

/// Whether a hash map is full, or an array too short.
fn is_without_room(error: &anyhow::Error) -> bool {
    let is_too_big = |error: &io::Error| error.kind() == ErrorKind::ArgumentListTooLong;
    match error.downcast_ref() {
        Some(MapError::OutOfBounds { .. }) => true,
        Some(MapError::SyscallError(error)) => is_too_big(&error.io_error),
        _ => error.downcast_ref().is_some_and(is_too_big),
    }
}
