//! Networks with multicast.

mod groups;
mod internal;
mod limits;
#[cfg(feature = "long")]
mod long;
#[cfg(feature = "long")]
mod long_conditions;
mod shared;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::socket::{self, is_readable_by};
use overlay_harness::{Lab, LabEndpoint, Netns, Node, eventually};

use crate::steps::{TIMEOUT, create_network};

/// Groups that only their members get, one of each family.
pub(crate) const GROUPS: [&str; 2] = ["239.1.2.3:4000", "[ff05::1:3]:4001"];
/// What all containers get.
const FOR_EVERYBODY: [&str; 4] =
    ["255.255.255.255:4002", "10.77.0.255:4003", "224.0.0.251:4004", "[ff02::fb]:4005"];

/// Forms a cluster with the network `blue`, and attaches one endpoint for each number to the node with that index.
fn start<const N: usize>(lab: &Lab, flags: &[&str], places: [usize; N]) -> Result<[LabEndpoint; N]> {
    let nodes = Vec::from_iter(lab.all_nodes());
    lab.form_cluster()?;
    create_network(nodes[0], "blue", flags, &nodes)?;
    let attach =
        |(number, place): (usize, usize)| lab.attach(nodes[place], "blue", &format!("c{number}"), &[]);
    let attached = places.into_iter().enumerate().map(attach).collect::<Result<Vec<_>>>()?;
    attached.try_into().ok().context("another number of endpoints")
}

fn any_address(target: SocketAddr) -> IpAddr {
    if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// A socket that gets what is sent to the target.
fn join(netns: &Netns, target: &str) -> Result<UdpSocket> {
    let target: SocketAddr = target.parse()?;
    netns.run(|| {
        let socket = socket::bind_udp((any_address(target), target.port()))?;
        match target.ip() {
            IpAddr::V4(group) if group.is_multicast() => {
                socket.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED)?;
            }
            IpAddr::V6(group) => socket.join_multicast_v6(&group, 0)?,
            IpAddr::V4(_) => {}
        }
        Ok(socket)
    })
}

pub(crate) fn join_all(endpoints: &[&LabEndpoint], target: &str) -> Result<Vec<UdpSocket>> {
    endpoints.iter().map(|it| join(&it.netns, target)).collect()
}

fn send(from: &Netns, target: &str, messages: impl IntoIterator<Item = Vec<u8>> + Send) -> Result<()> {
    let target: SocketAddr = target.parse()?;
    from.run(|| {
        let socket = UdpSocket::bind((any_address(target), 0))?;
        socket.set_broadcast(true)?;
        messages.into_iter().try_for_each(|message| Ok(socket.send_to(&message, target).map(drop)?))
    })
}

/// The messages that arrive until `last` does, or until none comes for this time.
fn receive(socket: &UdpSocket, last: &[u8], patience: Duration) -> Result<Vec<Vec<u8>>> {
    let (mut messages, mut buffer) = (Vec::new(), vec![0; 10_000]);
    while messages.last().is_none_or(|it| it != last)
        && is_readable_by(socket, Some(Instant::now() + patience))?
    {
        let length = socket.recv(&mut buffer)?;
        messages.push(buffer[..length].to_vec());
    }
    Ok(messages)
}

/// Each receiver gets a small and a fragmented datagram exactly once, at the first attempt.
fn reaches(from: &Netns, target: &str, receivers: &[UdpSocket]) -> Result<()> {
    let id = rand::random::<u64>().to_be_bytes();
    let messages = [id.repeat(100), id.repeat(500), id.to_vec()];
    send(from, target, messages.clone())?;
    receivers.iter().enumerate().try_for_each(|(number, socket)| {
        let mut got = receive(socket, &id, TIMEOUT / 10)?;
        got.retain(|message| message.starts_with(&id));
        ensure!(
            got == messages,
            "receiver {number} of {target} has got {:?} bytes",
            Vec::from_iter(got.iter().map(Vec::len))
        );
        Ok(())
    })
}

pub(crate) fn comes_to_reach(from: &Netns, target: &str, receivers: &[UdpSocket]) -> Result<()> {
    eventually(&format!("{from} reaches {target}"), 2 * TIMEOUT, || reaches(from, target, receivers))
}

fn misses(from: &Netns, target: &str, receiver: &UdpSocket) -> Result<()> {
    let id = rand::random::<u64>().to_be_bytes().to_vec();
    send(from, target, [id.clone()])?;
    ensure!(!receive(receiver, &id, TIMEOUT / 30)?.contains(&id), "{from} reaches {target}");
    Ok(())
}

fn drops(node: &Node, reason: &str) -> Result<u64> {
    Ok(node.status()?.drops.get(reason).map_or(0, |count| count.packets))
}
