//! Attaches programs to devices. Each attachment is a pinned link, named `program:device`. An agent that starts
//! replaces the program in the link in one step, so no packet is lost. Older kernels have [`filters`] instead.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use aya::programs::links::{FdLink, PinnedLink};
use aya::programs::tc::{SchedClassifierLink, TcAttachOptions};
use aya::programs::xdp::XdpLink;
use aya::programs::{LinkOrder, ProgramError, ProgramInfo, SchedClassifier, TcAttachType, XdpMode};
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use overlay_core::datapath::reconcile::tables::Program;

use super::{ALL_PROGRAMS, DataPath, filters, program_name};

impl DataPath {
    /// Returns whether this agent's program is attached to the device. A device that does not exist has no programs.
    ///
    /// # Errors
    /// The kernel does not answer.
    pub fn attached(&mut self, program: Program, ifname: &str) -> Result<bool> {
        let Some(id) = self.loaded_id(program)? else { return Ok(false) };
        if !self.running_ids(program, ifname)?.contains(&id) {
            return Ok(false);
        }
        // An XDP link still names its program after its device is gone, but then it refuses a new program. Replacing
        // the program by itself changes nothing else, so it serves as the test.
        if direction(program).is_some() { Ok(true) } else { self.replace(program, ifname) }
    }

    /// Returns whether the program of an earlier agent, of any version, is attached to the device.
    ///
    /// # Errors
    /// The kernel does not answer.
    pub fn runs_earlier_program(&self, program: Program, ifname: &str) -> Result<bool> {
        let id = self.loaded_id(program)?;
        let running = self.running_ids(program, ifname)?;
        Ok(!running.is_empty() && id.is_none_or(|id| !running.contains(&id)))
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
        let what = || format!("attaching {} to {ifname}", program_name(program));
        self.load_program(program)?;
        if program == Program::TcClient {
            accept_own_addresses()?;
        }
        if let Some(direction) = filter_direction(program) {
            let classifier = self.classifier(program)?;
            return filters::attach(classifier, program, ifname, direction).with_context(what);
        }
        if self.replace(program, ifname).with_context(what)? && self.attached(program, ifname)? {
            return Ok(());
        }
        self.detach(program, ifname)?;
        let link = self.attach_new_link(program, ifname).with_context(what)?;
        let pin = self.pin(program, ifname);
        link.pin(&pin).with_context(|| format!("pinning {}", pin.display()))?;
        Ok(())
    }

    /// Detaches the program by removing its pin. A program that is not attached is no error. The kernel detaches it a
    /// moment later.
    ///
    /// # Errors
    /// The pin cannot be removed.
    pub fn detach(&mut self, program: Program, ifname: &str) -> Result<()> {
        if let Some(direction) = filter_direction(program) {
            return filters::detach(program, ifname, direction);
        }
        unpin(&self.pin(program, ifname))
    }

    /// Detaches the programs that only earlier releases have.
    ///
    /// # Errors
    /// A pin cannot be removed.
    pub fn detach_former_programs(&self) -> Result<()> {
        unpin(&self.link_pins.join("tc_local:lo"))
    }

    /// Lists the attached programs, also those whose pinned link has lost its device.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn links(&self) -> Result<Vec<(Program, String)>> {
        let entries =
            fs::read_dir(&self.link_pins).with_context(|| format!("reading {}", self.link_pins.display()))?;
        let mut links = if filters::are_needed() { filters::attached(direction)? } else { Vec::new() };
        for entry in entries {
            let file = entry.with_context(|| format!("reading {}", self.link_pins.display()))?.file_name();
            links.extend(file.to_str().and_then(parse_pin));
        }
        links.sort();
        Ok(links)
    }

    /// Attaches the program with a new link. The link is taken out of aya's object, which would otherwise detach the
    /// program when it is dropped.
    fn attach_new_link(&mut self, program: Program, ifname: &str) -> Result<FdLink> {
        let Some(direction) = direction(program) else {
            self.xdp_sent.watch(&mut self.ebpf);
            let xdp = self.xdp(program)?;
            let id = xdp.attach_to_if_index(if_nametoindex(ifname)?, XdpMode::Driver)?;
            return Ok(xdp.take_link(id)?.try_into()?);
        };
        // It must see the headers that tc_ethernet adds.
        let is_second = matches!(program, Program::TcClient | Program::TcUnderlay)
            && self.pin(Program::TcEthernet, ifname).exists();
        let order = if is_second { LinkOrder::last() } else { LinkOrder::first() };
        let classifier = self.classifier(program)?;
        let id = classifier.attach_with_options(ifname, direction, TcAttachOptions::TcxOrder(order))?;
        Ok(classifier.take_link(id)?.try_into()?)
    }

    /// Replaces the program in the pinned link. Returns `false` if there is no pinned link, or if its device is gone.
    fn replace(&mut self, program: Program, ifname: &str) -> Result<bool> {
        let Some(pinned) = self.pinned(program, ifname)? else { return Ok(false) };
        match self.update_link(program, pinned) {
            Ok(()) => Ok(true),
            Err(error) if is_without_device(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn update_link(&mut self, program: Program, pinned: FdLink) -> Result<()> {
        if direction(program).is_none() {
            self.xdp_sent.watch(&mut self.ebpf);
            let xdp = self.xdp(program)?;
            let id = xdp.attach_to_link(XdpLink::try_from(pinned)?)?;
            drop(xdp.take_link(id)?);
        } else {
            let classifier = self.classifier(program)?;
            let id = classifier.attach_to_link(SchedClassifierLink::try_from(pinned)?)?;
            drop(classifier.take_link(id)?);
        }
        Ok(())
    }

    fn pinned(&self, program: Program, ifname: &str) -> Result<Option<FdLink>> {
        let pin = self.pin(program, ifname);
        if !pin.exists() {
            return Ok(None);
        }
        let pinned = PinnedLink::from_pin(&pin).with_context(|| format!("opening {}", pin.display()))?;
        Ok(Some(pinned.into()))
    }

    /// Returns the ids of the programs with this name at a device, of this agent and of earlier ones. A device that
    /// does not exist has none.
    fn running_ids(&self, program: Program, ifname: &str) -> Result<Vec<u32>> {
        if if_nametoindex(ifname).is_err() {
            return Ok(Vec::new());
        }
        let Some(direction) = direction(program) else {
            let pinned = self.pinned(program, ifname)?;
            return pinned.iter().map(|link| Ok(link.info()?.program_id())).collect();
        };
        if filters::are_needed() {
            let running = filters::running(program, ifname, direction)?;
            return Ok(running.into_iter().map(|filter| filter.program).collect());
        }
        let (_, running) = SchedClassifier::query_tcx(ifname, direction)
            .with_context(|| format!("listing the programs on {ifname}"))?;
        let ours = running.iter().filter(|info| info.name_as_str() == Some(program_name(program)));
        Ok(ours.map(ProgramInfo::id).collect())
    }

    fn pin(&self, program: Program, ifname: &str) -> PathBuf {
        self.link_pins.join(pin_name(program, ifname))
    }
}

fn unpin(pin: &Path) -> Result<()> {
    match fs::remove_file(pin) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", pin.display()))
        }
        _ => Ok(()),
    }
}

/// Returns whether the kernel refused a link because its device is gone.
fn is_without_device(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(ProgramError::SyscallError(error)) => {
            error.io_error.raw_os_error() == Some(Errno::ENOLINK as i32)
        }
        _ => false,
    }
}

/// Makes the loopback device accept packets that come from the host's own addresses, 127.0.0.1 included. The data path sends
/// such packets there when it answers the host's own processes, and the kernel's routing would drop them otherwise
/// (`accept_local` and `route_localnet`, Documentation/networking/ip-sysctl.rst). IPv6 has no such checks.
fn accept_own_addresses() -> Result<()> {
    for setting in ["accept_local", "route_localnet"] {
        let path = format!("/proc/sys/net/ipv4/conf/lo/{setting}");
        fs::write(&path, "1").with_context(|| format!("writing {path}"))?;
    }
    Ok(())
}

/// The direction at which a tc program is attached; `None` for XDP.
const fn direction(program: Program) -> Option<TcAttachType> {
    match program {
        Program::TcEndpoint
        | Program::TcUnderlay
        | Program::TcOverlay
        | Program::TcClient
        | Program::TcEthernet
        | Program::TcGateway => Some(TcAttachType::Ingress),
        Program::TcGuard | Program::TcVpnGuard | Program::TcHost => Some(TcAttachType::Egress),
        Program::XdpUnderlay => None,
    }
}

/// The direction at which a tc program is attached as a filter; `None` if the kernel has links for it.
fn filter_direction(program: Program) -> Option<TcAttachType> {
    direction(program).filter(|_| filters::are_needed())
}

/// Detaches all programs that are attached as filters. Pinned links end with their pins instead.
///
/// # Errors
/// The kernel refuses.
pub(super) fn remove_filters() -> Result<()> {
    if !filters::are_needed() {
        return Ok(());
    }
    for (program, ifname) in filters::attached(direction)? {
        if let Some(direction) = direction(program) {
            filters::detach(program, &ifname, direction)?;
        }
    }
    Ok(())
}

/// Returns the name of a link's pin. Names of devices contain no colon, but they may contain dots, which bpffs refuses,
/// so dots are written as `%2e`.
fn pin_name(program: Program, ifname: &str) -> String {
    format!("{}:{}", program_name(program), ifname.replace('%', "%25").replace('.', "%2e"))
}

/// Parses the name of a pin; `None` for a file that is not a link's pin.
fn parse_pin(file: &str) -> Option<(Program, String)> {
    let (program, ifname) = file.split_once(':')?;
    let program = ALL_PROGRAMS.into_iter().find(|known| program_name(*known) == program)?;
    Some((program, ifname.replace("%2e", ".").replace("%25", "%")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_pin_gives_its_program_and_device() {
        for ifname in ["eth0", "bond0.100", "a%2eb", "x%y.z"] {
            let file = pin_name(Program::TcGuard, ifname);
            assert!(!file.contains('.'), "{file}");
            assert_eq!(parse_pin(&file), Some((Program::TcGuard, ifname.to_owned())));
        }
        assert_eq!(parse_pin("eth0"), None);
        assert_eq!(parse_pin("tc_other:eth0"), None);
    }
}
