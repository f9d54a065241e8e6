//! The packets a second that one sender gets to all members of a group on another node, beside a bridge with flooded VXLAN.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use overlay_harness::socket::{self, retry_on_eintr};
use overlay_harness::{Lab, Netns, Topology, eventually};

use crate::Effort;
use crate::compare::{self, Figure, Label};
use crate::measure::{SMALL, TIMEOUT, pin_to_first_core};
use crate::paths::{self, BRIDGE, OVERLAY};
use crate::report;

const GROUP: (Ipv4Addr, u16) = (Ipv4Addr::new(239, 1, 1, 1), 4000);
const ROWS: [(&str, usize); 3] = [("to 1 receiver", 1), ("to 10 receivers", 10), ("to 100 receivers", 100)];

pub(crate) fn print(effort: &Effort) -> Result<()> {
    report::progress("making the lab");
    let lab = Lab::new(Topology::back_to_back().config("multicast_rate = 0\n"))?;
    let ([n1, n2], classic) = (lab.nodes(), paths::classic(&lab)?);
    lab.form_cluster()?;
    n1.ctl(&["network", "create", "bench", "--multicast"])?;
    let flood =
        ["fdb", "append", "00:00:00:00:00:00", "dev", "cvx0", "dst", &paths::underlay_address(1).to_string()];
    classic.nodes[0].output(Command::new("bridge").args(flood))?;
    let ends = [&classic.ends.client, &classic.ends.server];
    ends.iter().try_for_each(|end| end.ip("route add default dev eth0").map(drop))?;
    let senders = [classic.ends.client.clone(), lab.attach(n1, "bench", "sender", &[])?.netns];
    let mut receivers =
        [vec![join(&classic.ends.server)?], vec![join(&lab.attach(n2, "bench", "r0", &[])?.netns)?]];

    compare::heading("small packets to a multicast group");
    let labels = [classic.name, OVERLAY].map(|name| Label { name, is_beside: false });
    for (name, count) in ROWS {
        for number in receivers[0].len()..count {
            report::progress(&format!("adding receiver {number} of {count}"));
            let bridged = lab.namespace(&format!("bridged-{number}"))?;
            classic.nodes[1].ip(&format!(
                "link add r{number} master {BRIDGE} up mtu 1450 type veth peer name eth0 netns {bridged}"
            ))?;
            bridged.ip_batch(&format!(
                "link set eth0 up\naddress add 10.99.0.{}/24 dev eth0\nroute add default dev eth0\n",
                10 + number
            ))?;
            receivers[0].push(join(&bridged)?);
            receivers[1].push(join(&lab.attach(n2, "bench", &format!("r{number}"), &[])?.netns)?);
        }
        for (sender, receivers) in senders.iter().zip(&receivers) {
            eventually("all receivers get packets", 6 * TIMEOUT, || {
                packets(sender, receivers, Duration::ZERO)
            })?;
        }
        let turn = |index: usize| packets(&senders[index], &receivers[index], effort.stream_time);
        Figure::new(name, "k/s").compare(&labels, effort.streams, turn)?;
    }
    Ok(())
}

fn join(netns: &Netns) -> Result<UdpSocket> {
    netns.run(|| {
        let socket = socket::bind_udp(GROUP)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.join_multicast_v4(&GROUP.0, &Ipv4Addr::UNSPECIFIED)?;
        Ok(socket)
    })
}

/// Returns thousands of packets a second. One core sends and receives them all, so none is lost.
fn packets(sender: &Netns, receivers: &[UdpSocket], duration: Duration) -> Result<f64> {
    const BATCH: u32 = 32;
    sender.run(|| {
        pin_to_first_core()?;
        let (socket, started, mut count) = (UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?, Instant::now(), 0);
        while count == 0 || started.elapsed() < duration {
            (0..BATCH).try_for_each(|_| socket.send_to(&[0; SMALL], GROUP).map(drop))?;
            for receiver in receivers.iter().flat_map(|it| std::iter::repeat_n(it, BATCH as usize)) {
                retry_on_eintr(receiver, || receiver.recv(&mut [0; SMALL])).context("a packet is lost")?;
            }
            count += BATCH;
        }
        Ok(f64::from(count) / started.elapsed().as_secs_f64() / 1e3)
    })
}
