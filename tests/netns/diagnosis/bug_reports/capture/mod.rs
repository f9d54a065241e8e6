//! `overlayctl capture`, with tshark as its reader.

#[cfg(feature = "long")]
pub(super) mod limits;

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::UdpSocket;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdout, Command, Stdio};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, LabEndpoint, Node, eventually};

use crate::steps::{expect_error, name};

/// No step takes so long, however slow the machine is.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAYLOAD: [u8; 1300] = [b'x'; 1300];

/// A running `overlayctl capture`.
struct Capture {
    child: Child,
    stderr: BufReader<ChildStderr>,
}

impl Capture {
    /// Starts it, and waits until it says that it captures.
    fn start(node: &Node, endpoint: &LabEndpoint, flags: &[&str]) -> Result<Self> {
        let mut command = node.overlayctl()?;
        command.arg("capture").arg(name(endpoint)).args(flags).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let stderr = BufReader::new(child.stderr.take().context("no stderr")?);
        let (mut capture, mut line) = (Self { child, stderr }, String::new());
        capture.stderr.read_line(&mut line)?;
        ensure!(line.starts_with("Capturing"), "{line}");
        Ok(capture)
    }

    fn stdout(&mut self) -> Result<ChildStdout> {
        self.child.stdout.take().context("no stdout")
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.child.id().cast_signed()), signal)?)
    }

    /// Waits for its end with this exit code, and returns what it has said.
    fn end(mut self, code: i32) -> Result<String> {
        let status = eventually("the capture ends", TIMEOUT, || self.child.try_wait()?.context("it runs"))?;
        let mut said = String::new();
        self.stderr.read_to_string(&mut said)?;
        ensure!(status.code() == Some(code), "{status}: {said}");
        Ok(said)
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) fn shows_both_directions(
    lab: &Lab,
    node: &Node,
    here: &LabEndpoint,
    there: &LabEndpoint,
) -> Result<()> {
    let (file, start) = (lab.folder().join("both.pcap"), SystemTime::UNIX_EPOCH.elapsed()?.as_secs_f64());
    let capture = Capture::start(node, here, &["-w", &file.display().to_string()])?;
    let mut first = Capture::start(node, here, &["-w", "-", "-c", "2", "-s", "20"])?;
    here.netns.ip("link set lo up")?;
    Ping::to([127, 0, 0, 1].into()).all_answered(&here.netns)?;
    Ping::to(there.ip6()).all_answered(&here.netns)?;
    exchange(here, there, 1)?;
    eventually("the packets are in the file while the capture runs", TIMEOUT, || {
        // The checksum before a payload, or the time after it, may have the same byte.
        let copies =
            fs::read(&file)?.split(|it| *it != PAYLOAD[0]).filter(|run| run.len() >= PAYLOAD.len()).count();
        ensure!(copies == 2, "{copies} of 2");
        Ok(())
    })?;
    capture.signal(Signal::SIGINT)?;
    let said = capture.end(0)?;

    let packets =
        tshark(File::open(&file)?, &["frame.time_epoch", "ip.src", "ipv6.src", "udp.length", "icmpv6.type"])?;
    ensure!(counts(&said)? == (packets.len(), 0), "{said}");
    for wanted in [
        format!("{},,1308,", here.ip4()),
        format!("{},,1308,", there.ip4()),
        format!(",{},,128", here.ip6()),
        format!(",{},,129", there.ip6()),
    ] {
        ensure!(packets.iter().any(|packet| packet.ends_with(&wanted)), "no {wanted} in {packets:#?}");
    }
    ensure!(!packets.concat().contains("127.0.0.1"), "another interface: {packets:#?}");
    let time: f64 = packets[0].split(',').next().context("no time")?.parse()?;
    ensure!((start..SystemTime::UNIX_EPOCH.elapsed()?.as_secs_f64()).contains(&time), "{packets:#?}");
    ensure!(fs::read(&file)?.starts_with(&0xa1b2_c3d4_u32.to_ne_bytes()), "it is not pcap");
    ensure!(file.metadata()?.mode() & 0o077 == 0, "others can read the file");

    let lengths = tshark(first.stdout()?, &["frame.cap_len"])?;
    ensure!(lengths == ["20", "20"], "{lengths:?}");
    first.end(0).map(drop)
}

pub(super) fn is_only_for_the_endpoints_node(lab: &Lab, node: &Node, other: &Node) -> Result<()> {
    let file = lab.folder().join("refused.pcap").display().to_string();
    // Each endpoint has the name of its node.
    for (at, owner) in [(node, other.name()), (other, node.name())] {
        let hint = format!("`overlayctl capture blue/{owner} -w FILE` on {owner}");
        expect_error(at, &["capture", owner, "-w", &file], &[&hint])?;
    }
    expect_error(node, &["capture", "nobody", "-w", &file], &["nobody"])?;
    ensure!(!Path::new(&file).exists(), "a refused capture has made its file");
    Ok(())
}

/// First `overlayctl` reads nothing, and then only the reader of its pipe. At last, the endpoint is detached, which ends the capture.
pub(super) fn a_slow_reader_loses_only_copies(
    lab: &Lab,
    node: &Node,
    here: &LabEndpoint,
    there: &LabEndpoint,
) -> Result<()> {
    // The bytes of each half are more than a queue holds.
    const EXCHANGES: usize = 8000;
    let mut capture = Capture::start(node, here, &["-w", "-"])?;
    for signal in [Signal::SIGSTOP, Signal::SIGCONT] {
        capture.signal(signal)?;
        exchange(here, there, EXCHANGES / 2)?;
    }
    node.ctl(&["endpoint", "detach", &name(here)])?;
    let file = lab.folder().join("slow.pcap");
    std::io::copy(&mut capture.stdout()?, &mut File::create(&file)?)?;
    let said = capture.end(0)?;
    let (packets, (captured, lost)) = (tshark(File::open(file)?, &["udp.length"])?, counts(&said)?);
    ensure!(captured == packets.len() && lost > 0 && said.contains("is gone"), "{said}");
    // Some of the lost ones may be of ARP or Neighbour Discovery.
    let missing = 2 * EXCHANGES - packets.iter().filter(|length| *length == "1308").count();
    ensure!((missing..missing + 100).contains(&lost), "{missing} are missing: {said}");
    Ok(())
}

/// Sends datagrams back and forth, each of which must arrive.
fn exchange(one: &LabEndpoint, other: &LabEndpoint, times: usize) -> Result<()> {
    let bind = |endpoint: &LabEndpoint| endpoint.netns.run(|| Ok(UdpSocket::bind((endpoint.ip4(), 0))?));
    let (one, other) = (bind(one)?, bind(other)?);
    [&one, &other].iter().try_for_each(|socket| socket.set_read_timeout(Some(TIMEOUT)))?;
    for (from, to) in [(&one, &other), (&other, &one)].into_iter().cycle().take(2 * times) {
        from.send_to(&PAYLOAD, to.local_addr()?)?;
        to.recv(&mut [0]).context("a datagram is lost")?;
    }
    Ok(())
}

/// These fields of each packet, separated by commas.
fn tshark(input: impl Into<Stdio>, fields: &[&str]) -> Result<Vec<String>> {
    let mut tshark = Command::new("tshark");
    tshark.args(["-n", "-r", "-", "-T", "fields", "-E", "separator=,"]);
    let output = tshark.args(fields.iter().flat_map(|field| ["-e", field])).stdin(input).output()?;
    ensure!(output.status.success(), "tshark: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect())
}

/// The numbers of the line "3 packets captured, 0 lost".
fn counts(said: &str) -> Result<(usize, usize)> {
    let line = said.lines().find_map(|line| line.strip_suffix(" lost")?.split_once(" packets captured, "));
    let (captured, lost) = line.with_context(|| said.to_owned())?;
    Ok((captured.parse()?, lost.parse()?))
}
