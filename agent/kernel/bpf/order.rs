//! Keeps Overlay's programs ahead of those of others, any of which may end a packet's way through a hook.
//!
//! That takes links. No filter can overtake one with the first priority, and XDP comes before tc, so those are only named.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use aya::programs::{TcAttachType, loaded_programs};
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::net::if_::if_nametoindex;
use overlay_core::datapath::reconcile::tables::Program;

use super::links::direction;
use super::pins::unpin;
use super::syscall::bpf;
use super::{ALL_PROGRAMS, DataPath, filters, program_name, tcx};
use crate::netlink::exchange::{Exchange, attributes};

/// The commands `BPF_OBJ_GET` and `BPF_LINK_DETACH` of bpf(2).
const OBJ_GET: libc::c_long = 7;
const LINK_DETACH: libc::c_long = 34;
/// The length of `struct ifinfomsg`, and the attribute with the id of a device's XDP program (linux/if_link.h).
const LINK_HEADER: usize = 16;
const IFLA_XDP_PROG_ID: u16 = 4;

impl DataPath {
    /// Moves an attached program ahead of the foreign ones that run before it, and returns their names. The kernel takes a program
    /// only once, so the hook is without it for a moment. A filter becomes a link as soon as tcx has a program.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn overtake(&mut self, program: Program, ifname: &str) -> Result<Vec<String>> {
        let pin = self.pin(program, ifname);
        let Some(direction) = direction(program) else { return Ok(Vec::new()) };
        if filters::suffice(ifname, direction)? {
            return Ok(Vec::new());
        }
        let ahead = ahead_of(program, ifname, direction)?;
        if !filters::running(program, ifname, direction)?.is_empty() {
            self.attach(program, ifname)?;
        } else if !ahead.is_empty() && pin.exists() {
            detach_now(&pin).with_context(|| format!("detaching {}", pin.display()))?;
            unpin(&pin)?;
            self.attach_first(program, ifname, direction)?;
        }
        Ok(ahead)
    }
}

/// Describes the foreign programs that get the packets of other nodes on a device before Overlay does.
pub fn foreign_programs(ifname: &str) -> Vec<String> {
    let in_xdp = xdp_program(ifname).filter(|name| !is_own(name)).map(|name| ("XDP", name));
    let in_tc = ahead_of(Program::TcUnderlay, ifname, TcAttachType::Ingress).unwrap_or_default();
    let all = in_xdp.into_iter().chain(in_tc.into_iter().map(|name| ("tc", name)));
    all.map(|(hook, name)| format!("the {hook} program {name:?} on {ifname}")).collect()
}

fn ahead_of(program: Program, ifname: &str, direction: TcAttachType) -> Result<Vec<String>> {
    let links = tcx::programs(ifname, direction)?;
    let mut names: Vec<String> =
        links.iter().map(|info| String::from_utf8_lossy(info.name()).into()).collect();
    names.extend(filters::list(ifname, direction)?.into_iter().map(|filter| filter.name));
    names.truncate(names.iter().position(|name| name == program_name(program)).unwrap_or(0));
    names.retain(|name| !is_own(name));
    Ok(names)
}

/// The programs of another agent on the same host count as Overlay's, or the two would take turns.
fn is_own(name: &str) -> bool {
    ALL_PROGRAMS.map(program_name).contains(&name)
}

fn xdp_program(ifname: &str) -> Option<String> {
    let mut request = [0; LINK_HEADER];
    request[4..8].copy_from_slice(&if_nametoindex(ifname).ok()?.to_ne_bytes());
    let link = Exchange::open(NETLINK_ROUTE).ok()?.get(libc::RTM_GETLINK, &request).ok()?;
    let (_, xdp) = attributes(link.body().get(LINK_HEADER..)?).find(|(kind, _)| *kind == libc::IFLA_XDP)?;
    let (_, id) = attributes(xdp).find(|(kind, _)| *kind == IFLA_XDP_PROG_ID)?;
    let id = u32::from_ne_bytes(id.try_into().ok()?);
    let info = loaded_programs().flatten().find(|info| info.id() == id)?;
    Some(String::from_utf8_lossy(info.name()).into_owned())
}

/// Ends a pinned link. Without its pin, it would end only some time later.
fn detach_now(pin: &Path) -> io::Result<()> {
    let path = CString::new(pin.as_os_str().as_bytes())?;
    // SAFETY: the command's first attribute points to a path, which outlives the call.
    let raw = unsafe { bpf(OBJ_GET, &mut (path.as_ptr() as u64)) }?;
    // SAFETY: the kernel has just made the descriptor.
    let link = unsafe { OwnedFd::from_raw_fd(raw) };
    // SAFETY: the command's only attribute is the link's descriptor.
    unsafe { bpf(LINK_DETACH, &mut link.as_raw_fd()) }.map(drop)
}
