//! Packet captures by `tcpdump`, and a parser for the VXLAN packets in them.

use std::io::{BufRead, BufReader};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use etherparse::{NetSlice, SlicedPacket, TransportSlice};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::netns::Netns;
use crate::traffic::TIMEOUT;
use crate::wait::eventually;

/// A running capture of one interface.
pub struct Capture {
    tcpdump: Tcpdump,
    file: PathBuf,
}

/// A VXLAN packet (RFC 7348, section 5).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VxlanPacket {
    /// The outer source address.
    pub source: IpAddr,
    /// The outer destination address.
    pub destination: IpAddr,
    /// The outer destination port.
    pub port: u16,
    /// The VXLAN network identifier.
    pub vni: u32,
    /// The inner Ethernet frame.
    pub frame: Vec<u8>,
}

impl Capture {
    /// Starts a capture into a file. `filter` is a filter expression of tcpdump. When this returns, tcpdump is
    /// capturing.
    ///
    /// # Errors
    /// tcpdump fails; the error contains its output.
    pub fn start(netns: &Netns, interface: &str, filter: &str, file: &Path) -> Result<Self> {
        Self::with_buffer(netns, interface, filter, file, 64)
    }

    /// The same with a buffer of so many MiB. Each packet takes room for the largest, so a MiB may hold only 16.
    ///
    /// # Errors
    /// As [`Capture::start`].
    pub fn with_buffer(netns: &Netns, interface: &str, filter: &str, file: &Path, mib: u32) -> Result<Self> {
        let kib = (mib * 1024).to_string();
        let tcpdump =
            Tcpdump::start(netns, interface, file, &["--immediate-mode", "-U", "-B", &kib, filter])?;
        Ok(Self { tcpdump, file: file.to_owned() })
    }

    /// Waits until tcpdump has written all packets, stops it, and returns the Ethernet frames.
    ///
    /// # Errors
    /// tcpdump lost packets, or the file is not a valid capture.
    pub fn stop(mut self) -> Result<Vec<Vec<u8>>> {
        self.tcpdump.catch_up()?;
        self.tcpdump.stop();
        frames(&std::fs::read(&self.file)?)
    }
}

/// Parses an Ethernet frame that contains a VXLAN packet to the UDP port `port`. Returns `None` for other frames.
pub fn vxlan(frame: &[u8], port: u16) -> Option<VxlanPacket> {
    let packet = SlicedPacket::from_ethernet(frame).ok()?;
    let (source, destination): (IpAddr, IpAddr) = match packet.net? {
        NetSlice::Ipv4(ip) => (ip.header().source_addr().into(), ip.header().destination_addr().into()),
        NetSlice::Ipv6(ip) => (ip.header().source_addr().into(), ip.header().destination_addr().into()),
        NetSlice::Arp(_) => return None,
    };
    let Some(TransportSlice::Udp(udp)) = packet.transport else { return None };
    let ([flags, _, _, _, high, middle, low, _], frame) = udp.payload().split_first_chunk::<8>()?;
    // The VNI is valid only if the I flag is set (RFC 7348, section 5).
    (udp.destination_port() == port && *flags == 0x08).then(|| VxlanPacket {
        source,
        destination,
        port,
        vni: u32::from_be_bytes([0, *high, *middle, *low]),
        frame: frame.to_vec(),
    })
}

/// Parses a capture file in the classic pcap format with this machine's byte order, which tcpdump writes.
fn frames(mut file: &[u8]) -> Result<Vec<Vec<u8>>> {
    const HEADER: usize = 24;
    ensure!(file.starts_with(&0xa1b2_c3d4_u32.to_ne_bytes()) && file.len() >= HEADER, "not a pcap file");
    file = &file[HEADER..];
    let mut frames = Vec::new();
    // Each packet has a header of four 32-bit fields: seconds, microseconds, captured length, original length.
    while let Some((header, rest)) = file.split_first_chunk::<16>() {
        let length = u32::from_ne_bytes([header[8], header[9], header[10], header[11]]) as usize;
        frames.push(rest.get(..length).context("the pcap file ends inside a packet")?.to_vec());
        file = &rest[length..];
    }
    Ok(frames)
}

/// Captures the headers of all packets, for the case that the test fails. It keeps the last few megabytes.
pub(crate) struct Recorder {
    _tcpdump: Tcpdump,
}

impl Recorder {
    /// Starts a capture that writes to two files in turn: `file` with `0` and `1` appended.
    pub(crate) fn start(netns: &Netns, interface: &str, file: &Path) -> Result<Self> {
        let tcpdump = Tcpdump::start(netns, interface, file, &["-s", "128", "-C", "4", "-W", "2"])?;
        Ok(Self { _tcpdump: tcpdump })
    }
}

struct Tcpdump {
    child: Child,
    /// This stays open until tcpdump exits, as tcpdump prints statistics at its end and would get SIGPIPE.
    stderr: BufReader<ChildStderr>,
}

impl Tcpdump {
    fn start(netns: &Netns, interface: &str, file: &Path, arguments: &[&str]) -> Result<Self> {
        let mut command = Command::new("tcpdump");
        // By default, tcpdump changes to another user, who may not write to the lab's folder.
        command.args(["-n", "-Z", "root", "-i", interface, "-w"]).arg(file).args(arguments);
        let mut child =
            netns.start(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()))?;
        let stderr = BufReader::new(child.stderr.take().context("tcpdump's stderr")?);
        let (mut tcpdump, mut output) = (Self { child, stderr }, String::new());
        while !output.contains("listening on") {
            ensure!(
                tcpdump.stderr.read_line(&mut output)? > 0,
                "tcpdump on {interface} in {netns}: {output}"
            );
        }
        Ok(tcpdump)
    }

    /// Waits until tcpdump has written every packet that passed the filter. A signal to stop would make it drop the
    /// packets that are still in the kernel's buffer.
    fn catch_up(&mut self) -> Result<()> {
        // More packets may come all the time.
        let mut goal = None;
        eventually("tcpdump has written all packets", TIMEOUT, || {
            // Packets that came before tcpdump had set its filter count as passed, but are never written.
            let has_read_all = self.is_waiting()?;
            self.signal(Signal::SIGUSR1)?;
            let mut line = String::new();
            self.stderr.read_line(&mut line)?;
            // tcpdump prints "tcpdump: 4 packets captured, 4 packets received by filter, 0 packets dropped by kernel".
            let counts: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
            let [written, passed, 0] = counts[..] else { anyhow::bail!("{line}") };
            ensure!(has_read_all || written >= *goal.get_or_insert(passed), "{line}");
            Ok(())
        })
    }

    /// Whether tcpdump sleeps in `poll`, from which each packet wakes it. A write to its file sleeps in another state.
    fn is_waiting(&self) -> Result<bool> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        Ok(status.contains("State:\tS"))
    }

    fn stop(&mut self) {
        let _ = self.signal(Signal::SIGINT);
        let _ = self.child.wait();
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.child.id().cast_signed()), signal)?)
    }
}

impl Drop for Tcpdump {
    fn drop(&mut self) {
        self.stop();
    }
}
