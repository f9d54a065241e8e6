//! What the host was like before the agent enabled forwarding. The table `overlay` has that in its sets, but a reload of the firewall
//! removes the table, and leaves forwarding on. So a file has it too, for the next agent.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::{fs, iter};

use socket2::{Domain, Socket, Type};

/// The devices for which forwarding has a consequence that the host's owner has not asked for.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Devices {
    /// The devices of which the host forwarded nothing before, for IPv4 and for IPv6. The host must not become a router
    /// for what lies behind them.
    pub(super) closed: [BTreeSet<String>; 2],
    /// The devices that accept router advertisements although the host forwards packets now. Otherwise it would lose the
    /// routes that it has learnt from them (`accept_ra`, Documentation/networking/ip-sysctl.rst).
    pub(super) raised: BTreeSet<String>,
}

impl Devices {
    /// Adds the devices in the file, unless that is from before a reboot: then the host has its owner's settings again.
    pub(super) fn add_saved(&mut self, file: &Path) -> io::Result<()> {
        let text = match fs::read_to_string(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            text => text?,
        };
        let mut lines = text.lines();
        if lines.next() == Some(&network_stack()?) {
            for (set, line) in self.closed.iter_mut().chain([&mut self.raised]).zip(lines) {
                set.extend(line.split_whitespace().map(str::to_owned));
            }
        }
        Ok(())
    }

    /// Writes a line for each set. No device has white space in its name.
    pub(super) fn save(&self, file: &Path) -> io::Result<()> {
        let sets = self.closed.iter().chain([&self.raised]).map(|set| Vec::from_iter(set.clone()).join(" "));
        let text: String = iter::once(network_stack()?).chain(sets).map(|line| line + "\n").collect();
        overlay_files::replace_via(&file.with_added_extension("new"), file, 0o666, |file| {
            file.write_all(text.as_bytes())
        })
    }
}

/// Names this boot and this network namespace, which is as long as a setting lasts.
fn network_stack() -> io::Result<String> {
    let socket = Socket::new(Domain::UNIX, Type::DGRAM, None)?;
    let (mut cookie, mut length) = (0_u64, size_of::<u64>() as libc::socklen_t);
    // SAFETY: the kernel writes at most `length` bytes, which `cookie` has.
    let result = unsafe {
        let value = (&raw mut cookie).cast();
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_NETNS_COOKIE, value, &raw mut length)
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(format!("{} {cookie}", fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::in_own_netns;

    #[test]
    #[ignore = "needs root"]
    fn the_file_counts_only_in_the_network_stack_that_has_written_it() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("overlayd.forwarding");
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        let saved = Devices { closed: [names(&[]), names(&["eth0", "br-1.5"])], raised: names(&["eth0"]) };
        let read = |file: &Path| {
            let mut devices = Devices::default();
            devices.add_saved(file).unwrap();
            devices
        };
        assert_eq!(read(&file), Devices::default());
        saved.save(&file).unwrap();
        assert_eq!(read(&file), saved);
        in_own_netns(async move || assert_eq!(read(&file), Devices::default()));
    }
}
