//! Attaches XDP in two steps: `xdp_entry` to the card, and `xdp_underlay` to that program's slot.
//!
//! Only the first step reaches the driver, which may restart the card for it. So the entry of any earlier agent stays, and its
//! slot gets this agent's program. The kernel empties a slot that has no pin.

use anyhow::{Context as _, Result};
use aya::maps::{Array, Map, MapData, MapInfo, ProgramArray};
use aya::programs::links::FdLink;
use aya::programs::xdp::XdpLink;
use aya::programs::{ProgramInfo, Xdp, XdpMode, loaded_programs};
use aya_obj::programs::XdpAttachType;
use nix::net::if_::if_nametoindex;
use overlay_abi::{map, program};
use overlay_core::datapath::reconcile::tables::Program;

use super::pins::{is_without_device, unpin};
use super::{DataPath, tables};

impl DataPath {
    /// Whether the device has the entry of any agent.
    pub(super) fn has_xdp_entry(&self, ifname: &str) -> Result<bool> {
        Ok(self.xdp_slot(ifname)?.is_some())
    }

    /// The id of the program at the card, or of that in its slot.
    pub(super) fn running_in_xdp(&self, program: Program, ifname: &str) -> Result<Option<u32>> {
        if program == Program::XdpEntry {
            return Ok(self.at_card(ifname)?.as_ref().map(ProgramInfo::id));
        }
        let slot = self.xdp_slot(ifname)?.filter(|_| self.pin(program, ifname).exists());
        // Reading an array of programs gives their ids, and fails where there is none.
        Ok(slot.and_then(|slot| Array::<_, u32>::try_from(Map::Array(slot)).ok()?.get(&0, 0).ok()))
    }

    pub(super) fn attach_xdp_entry(&mut self, ifname: &str) -> Result<()> {
        if self.has_xdp_entry(ifname)? {
            return Ok(());
        }
        if let Some(link) = self.pinned_link(Program::XdpEntry, ifname)?
            && replace(self.xdp(Program::XdpEntry)?, link)?
        {
            return Ok(());
        }
        unpin(&self.pin(Program::XdpEntry, ifname))?;
        let entry = self.xdp(Program::XdpEntry)?;
        let id = entry.attach_to_if_index(if_nametoindex(ifname)?, XdpMode::Driver)?;
        // aya's object would detach the program when it is dropped.
        let link = FdLink::try_from(entry.take_link(id)?)?;
        self.pin_link(link, Program::XdpEntry, ifname)
    }

    pub(super) fn fill_xdp_slot(&mut self, ifname: &str) -> Result<()> {
        let slot = self.xdp_slot(ifname)?.context("the device has no xdp_entry")?;
        let pin = self.pin(Program::XdpUnderlay, ifname);
        unpin(&pin)?;
        slot.pin(&pin).with_context(|| format!("pinning {}", pin.display()))?;
        self.xdp_sent.watch(&mut self.ebpf.change());
        let program = self.xdp(Program::XdpUnderlay)?.fd()?;
        ProgramArray::try_from(Map::ProgramArray(slot))?.set(0, program, 0)?;
        // The former programs have kept their flows young by the bans that they knew.
        tables::forget_verdicts(&self.ebpf)
    }

    pub(super) fn empty_xdp_slot(&self, ifname: &str) -> Result<()> {
        match (self.running_in_xdp(Program::XdpUnderlay, ifname)?, self.xdp_slot(ifname)?) {
            (Some(_), Some(slot)) => Ok(ProgramArray::try_from(Map::ProgramArray(slot))?.clear_index(&0)?),
            _ => Ok(()),
        }
    }

    /// The slot of the program at the card, if that is an entry.
    fn xdp_slot(&self, ifname: &str) -> Result<Option<MapData>> {
        let entry = self.at_card(ifname)?.filter(|it| it.name_as_str() == Some(program::XDP_ENTRY));
        let Some(entry) = entry else { return Ok(None) };
        let is_slot =
            |id: &u32| MapInfo::from_id(*id).is_ok_and(|it| it.name_as_str() == Some(map::XDP_SLOT));
        Ok(entry.map_ids()?.into_iter().flatten().find(is_slot).map(MapData::from_id).transpose()?)
    }

    /// The program in the pinned link, unless the link's device is gone.
    fn at_card(&self, ifname: &str) -> Result<Option<ProgramInfo>> {
        let Some(link) = self.pinned_link(Program::XdpEntry, ifname)? else { return Ok(None) };
        let id = link.info()?.program_id();
        let info =
            loaded_programs().flatten().find(|it| it.id() == id).context("the link's program is gone")?;
        // A link still names its program after its device is gone, but then it refuses a new program. Replacing the program by
        // itself does not reach the driver (`bpf_xdp_link_update`, net/core/dev.c), so it serves as the test.
        let mut itself = Xdp::from_program_info(info, "".into(), XdpAttachType::Interface)?;
        Ok(replace(&mut itself, link)?.then(|| itself.info()).transpose()?)
    }
}

/// Puts the program into the link. Returns `false` if the link's device is gone.
fn replace(program: &mut Xdp, link: FdLink) -> Result<bool> {
    match program.attach_to_link(XdpLink::try_from(link)?) {
        Ok(id) => Ok(program.take_link(id).map(|_| true)?),
        Err(error) if is_without_device(&error) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
