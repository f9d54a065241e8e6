//! Attaches programs to devices. Each attachment is a [pinned](super::pins) link. An agent that starts replaces the program in
//! the link in one step, so no packet is lost. Older kernels have [`filters`] instead, and XDP has [two steps](super::xdp).

use std::fs;

use anyhow::{Context as _, Result};
use aya::programs::links::FdLink;
use aya::programs::tc::{SchedClassifierLink, TcAttachOptions};
use aya::programs::{LinkOrder, ProgramId, ProgramInfo, TcAttachType};
use nix::net::if_::if_nametoindex;
use overlay_core::datapath::reconcile::tables::Program;

use super::pins::{self, is_without_device, unpin};
use super::{DataPath, filters, program_name, tcx};

impl DataPath {
    /// Returns whether this agent's program is attached to the device. A device that does not exist has no programs.
    ///
    /// # Errors
    /// The kernel does not answer.
    pub fn attached(&self, program: Program, ifname: &str) -> Result<bool> {
        if program == Program::XdpEntry {
            return self.has_xdp_entry(ifname);
        }
        let Some(id) = self.loaded_id(program)? else { return Ok(false) };
        Ok(self.running_ids(program, ifname)?.contains(&id))
    }

    /// Returns whether the program of an earlier agent, of any version, is attached to the device.
    ///
    /// # Errors
    /// The kernel does not answer.
    pub fn runs_earlier_program(&self, program: Program, ifname: &str) -> Result<bool> {
        Ok(!self.running_ids(program, ifname)?.is_empty() && !self.attached(program, ifname)?)
    }

    fn loaded_id(&self, program: Program) -> Result<Option<u32>> {
        let is_loaded = self.ebpf.program(program_name(program)).is_some_and(|program| program.fd().is_ok());
        is_loaded.then(|| Ok(self.info(program)?.id())).transpose()
    }

    /// Attaches the program. If an earlier run pinned a link, the program in it is replaced in one step. A pinned link
    /// is removed first if its device is gone or was created again under the same name.
    ///
    /// # Errors
    /// The device does not exist, or the kernel refuses.
    pub fn attach(&mut self, program: Program, ifname: &str) -> Result<()> {
        self.load_program(program)?;
        let attached = match direction(program) {
            None if program == Program::XdpEntry => self.attach_xdp_entry(ifname),
            None => self.fill_xdp_slot(ifname),
            Some(direction) if filters::suffice(ifname, direction)? => {
                filters::attach(self.classifier(program)?, program, ifname, direction)
            }
            Some(direction) => self
                .attach_link(program, ifname, direction)
                .and_then(|()| filters::detach(program, ifname, direction)),
        };
        attached.with_context(|| format!("attaching {} to {ifname}", program_name(program)))
    }

    /// Detaches the program by removing its pin. A program that is not attached is no error. The kernel detaches it a
    /// moment later.
    ///
    /// # Errors
    /// The pin cannot be removed.
    pub fn detach(&mut self, program: Program, ifname: &str) -> Result<()> {
        if let Some(direction) = direction(program) {
            filters::detach(program, ifname, direction)?;
        }
        if program == Program::XdpUnderlay {
            self.empty_xdp_slot(ifname)?;
        }
        unpin(&self.pin(program, ifname))
    }

    /// Lists the attached programs, also those whose pinned link has lost its device.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn links(&self) -> Result<Vec<(Program, String)>> {
        let entries =
            fs::read_dir(&self.link_pins).with_context(|| format!("reading {}", self.link_pins.display()))?;
        let mut links = filters::attached(direction)?;
        for entry in entries {
            let file = entry.with_context(|| format!("reading {}", self.link_pins.display()))?.file_name();
            links.extend(file.to_str().and_then(pins::parse));
        }
        links.sort();
        links.dedup();
        Ok(links)
    }

    fn attach_link(&mut self, program: Program, ifname: &str, direction: TcAttachType) -> Result<()> {
        let id = self.loaded_id(program)?;
        if self.replace(program, ifname)?
            && tcx::programs(ifname, direction)?.iter().any(|info| Some(info.id()) == id)
        {
            return Ok(());
        }
        unpin(&self.pin(program, ifname))?;
        self.attach_first(program, ifname, direction)
    }

    /// Makes a link that runs before the programs of others.
    pub(super) fn attach_first(
        &mut self,
        program: Program,
        ifname: &str,
        direction: TcAttachType,
    ) -> Result<()> {
        // These must see the headers that tc_ethernet adds.
        let is_second = matches!(program, Program::TcClient | Program::TcUnderlay);
        if is_second && !filters::running(Program::TcEthernet, ifname, direction)?.is_empty() {
            self.attach(Program::TcEthernet, ifname)?;
        }
        let order = match self.running_ids(Program::TcEthernet, ifname)?.first().filter(|_| is_second) {
            // SAFETY: the id only goes to the kernel, which checks it.
            Some(id) => LinkOrder::after_program_id(unsafe { ProgramId::new(*id) }),
            None => LinkOrder::first(),
        };
        let classifier = self.classifier(program)?;
        let id = classifier.attach_with_options(ifname, direction, TcAttachOptions::TcxOrder(order))?;
        // aya's object would detach the program when it is dropped.
        let link = FdLink::try_from(classifier.take_link(id)?)?;
        self.pin_link(link, program, ifname)
    }

    /// Replaces the program in the pinned link. Returns `false` if there is no pinned link, or if its device is gone.
    fn replace(&mut self, program: Program, ifname: &str) -> Result<bool> {
        let Some(pinned) = self.pinned_link(program, ifname)? else { return Ok(false) };
        let classifier = self.classifier(program)?;
        match classifier.attach_to_link(SchedClassifierLink::try_from(pinned)?) {
            Ok(id) => Ok(classifier.take_link(id).map(|_| true)?),
            Err(error) if is_without_device(&error) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the ids of the programs with this name at a device, of this agent and of earlier ones. A device that
    /// does not exist has none.
    fn running_ids(&self, program: Program, ifname: &str) -> Result<Vec<u32>> {
        if if_nametoindex(ifname).is_err() {
            return Ok(Vec::new());
        }
        let Some(direction) = direction(program) else {
            return Ok(Vec::from_iter(self.running_in_xdp(program, ifname)?));
        };
        let links = tcx::programs(ifname, direction)?;
        let ours = links.iter().filter(|info| info.name_as_str() == Some(program_name(program)));
        let filters = filters::running(program, ifname, direction)?.into_iter().map(|filter| filter.program);
        Ok(ours.map(ProgramInfo::id).chain(filters).collect())
    }
}

/// The direction at which a tc program is attached; `None` for XDP.
pub(super) const fn direction(program: Program) -> Option<TcAttachType> {
    match program {
        Program::TcEndpoint
        | Program::TcUnderlay
        | Program::TcOverlay
        | Program::TcClient
        | Program::TcEthernet
        | Program::TcBridgeOut
        | Program::TcGateway => Some(TcAttachType::Ingress),
        Program::TcGuard | Program::TcVpnGuard | Program::TcHost | Program::TcBridgeIn => {
            Some(TcAttachType::Egress)
        }
        Program::XdpEntry | Program::XdpUnderlay => None,
    }
}

/// Detaches all programs that are attached as filters. Pinned links end with their pins instead.
///
/// # Errors
/// The kernel refuses.
pub(super) fn remove_filters() -> Result<()> {
    for (program, ifname) in filters::attached(direction)? {
        if let Some(direction) = direction(program) {
            filters::detach(program, &ifname, direction)?;
        }
    }
    Ok(())
}
