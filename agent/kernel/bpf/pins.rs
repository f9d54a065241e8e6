//! The pins that keep programs attached while no agent runs. Each is named `program:device`.
//!
//! The link of `xdp_entry` is pinned under the name of `xdp_underlay`, whose own pin has a suffix. Pins outlive an upgrade, so these
//! names stay.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use aya::programs::ProgramError;
use aya::programs::links::{FdLink, PinnedLink};
use nix::errno::Errno;
use overlay_core::datapath::reconcile::tables::Program;

use super::{ALL_PROGRAMS, DataPath, program_name};

/// The end of the name of the slot's pin.
const SLOT: &str = "%slot";

impl DataPath {
    pub(super) fn pin(&self, program: Program, ifname: &str) -> PathBuf {
        self.link_pins.join(name(program, ifname))
    }

    pub(super) fn pinned_link(&self, program: Program, ifname: &str) -> Result<Option<FdLink>> {
        let pin = self.pin(program, ifname);
        if !pin.exists() {
            return Ok(None);
        }
        let pinned = PinnedLink::from_pin(&pin).with_context(|| format!("opening {}", pin.display()))?;
        Ok(Some(pinned.into()))
    }

    pub(super) fn pin_link(&self, link: FdLink, program: Program, ifname: &str) -> Result<()> {
        let pin = self.pin(program, ifname);
        link.pin(&pin).map(drop).with_context(|| format!("pinning {}", pin.display()))
    }
}

pub(super) fn unpin(pin: &Path) -> Result<()> {
    overlay_files::remove(pin).with_context(|| format!("removing {}", pin.display()))
}

/// Returns whether the kernel refused a link because its device is gone.
pub(super) fn is_without_device(error: &ProgramError) -> bool {
    matches!(error, ProgramError::SyscallError(error) if error.io_error.raw_os_error() == Some(Errno::ENOLINK as i32))
}

/// Returns the name of a pin. Names of devices contain no colon, but they may contain dots, which bpffs refuses, so dots are
/// written as `%2e`.
fn name(program: Program, ifname: &str) -> String {
    let (program, end) = match program {
        Program::XdpEntry => (Program::XdpUnderlay, ""),
        Program::XdpUnderlay => (program, SLOT),
        _ => (program, ""),
    };
    format!("{}:{}{end}", program_name(program), ifname.replace('%', "%25").replace('.', "%2e"))
}

/// Parses the name of a pin; `None` for a file that is not such a pin.
pub(super) fn parse(file: &str) -> Option<(Program, String)> {
    let (_, device) = file.split_once(':')?;
    let ifname = device.strip_suffix(SLOT).unwrap_or(device).replace("%2e", ".").replace("%25", "%");
    let program = ALL_PROGRAMS.into_iter().find(|program| name(*program, &ifname) == file)?;
    Some((program, ifname))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_pin_gives_its_program_and_device() {
        for program in ALL_PROGRAMS {
            for ifname in ["eth0", "bond0.100", "a%2eb", "x%y.z", "a%slot"] {
                let file = name(program, ifname);
                assert!(!file.contains('.'), "{file}");
                assert_eq!(parse(&file), Some((program, ifname.to_owned())));
            }
        }
        assert_eq!(parse("eth0"), None);
        assert_eq!(parse("tc_other:eth0"), None);
        assert_eq!(parse("xdp_underlay:eth0"), Some((Program::XdpEntry, "eth0".to_owned())));
    }
}
