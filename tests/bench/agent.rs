//! The speed of the agent: how soon all nodes reach a new endpoint.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use overlay_harness::socket::bind_udp;
use overlay_harness::{Lab, LabEndpoint, Node, Topology};

use crate::Effort;
use crate::report::{percentile, progress};

pub(crate) const PORT: u16 = 7;
/// The request is sent again if there is no response after this time.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn print(effort: &Effort) -> Result<()> {
    let lab = Lab::new(Topology::of(3).default_flow_table())?;
    progress("forming a cluster of three");
    lab.form_cluster()?;
    let [one, others @ ..] = lab.nodes::<3>();
    one.ctl(&["network", "create", "bench"])?;
    let peers = others.map(|node| lab.attach(node, "bench", node.name(), &[]));
    let peers = peers.into_iter().collect::<Result<Vec<_>>>()?;
    let (attaches, responses) =
        with_echo_servers(&peers, || time_attaches(&lab, one, &peers, effort.attaches))?;

    println!(
        "\n{:<56}{:>8}{:>8}",
        format!("{} attaches in a cluster of three, ms", effort.attaches),
        "median",
        "max"
    );
    println!(
        "{:<56}{:>8.1}{:>8.1}",
        "endpoint attach",
        percentile(&attaches, 50),
        percentile(&attaches, 100)
    );
    let title = "from its return until every other node has responded";
    println!("{title:<56}{:>8.1}{:>8.1}", percentile(&responses, 50), percentile(&responses, 100));
    Ok(())
}

/// Returns how long each attach took, and how long after it all peers had responded, in milliseconds.
fn time_attaches(
    lab: &Lab,
    node: &Node,
    peers: &[LabEndpoint],
    count: usize,
) -> Result<(Vec<f64>, Vec<f64>)> {
    let netns = lab.namespace("attached")?;
    let (mut attaches, mut responses) = (Vec::new(), Vec::new());
    for number in 1..=count {
        progress(&format!("attach {number} of {count}"));
        let started = Instant::now();
        node.attach(&netns, "bench", "probe", &[])?;
        attaches.push(milliseconds(started));
        let returned = Instant::now();
        netns.run(|| peers.iter().try_for_each(|peer| wait_for_response((peer.ip4(), PORT).into())))?;
        responses.push(milliseconds(returned));
        node.ctl(&["endpoint", "detach", "bench/probe"])?;
    }
    progress("");
    Ok((attaches, responses))
}

pub(crate) fn milliseconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}

/// Sends requests until there is a response.
fn wait_for_response(target: SocketAddr) -> Result<()> {
    let socket = UdpSocket::bind(("0.0.0.0", 0))?;
    socket.connect(target)?;
    socket.set_read_timeout(Some(RETRY_INTERVAL))?;
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        // The socket may report an ICMP error about an earlier packet. The next packet may succeed.
        if socket.send(b"?").is_ok() && socket.recv(&mut [0; 1]).is_ok() {
            return Ok(());
        }
    }
    anyhow::bail!("no response from {target} within {TIMEOUT:?}")
}

/// Runs `body` while each endpoint echoes UDP packets.
pub(crate) fn with_echo_servers<T>(endpoints: &[LabEndpoint], body: impl FnOnce() -> Result<T>) -> Result<T> {
    let stop = AtomicBool::new(false);
    let sockets = endpoints.iter().map(|endpoint| {
        let socket = endpoint.netns.run(|| bind_udp((endpoint.ip4(), PORT)))?;
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        Ok(socket)
    });
    let sockets = sockets.collect::<Result<Vec<_>>>()?;
    std::thread::scope(|scope| {
        for socket in &sockets {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    if let Ok((_, from)) = socket.recv_from(&mut [0; 1]) {
                        // The sender may no longer exist.
                        let _ = socket.send_to(b"!", from);
                    }
                }
            });
        }
        let result = body();
        stop.store(true, Ordering::Relaxed);
        result
    })
}

pub(crate) fn resident_megabytes(pid: u32) -> Result<f64> {
    megabytes(pid, "VmRSS:")
}

pub(crate) fn megabytes(pid: u32, field: &str) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let size =
        status.lines().find_map(|line| line.strip_prefix(field)).with_context(|| format!("no {field}"))?;
    let kilobytes: f64 = size.trim().trim_end_matches(" kB").parse()?;
    Ok(kilobytes / 1024.0)
}

/// The CPU time of a node's agent, with that of its threads that have ended.
pub(crate) fn cpu_time(node: &Node) -> Result<Duration> {
    Ok(clock_getcpuclockid(Pid::from_raw(node.pid()?.try_into()?))?.now()?.into())
}
