//! Lists all TCP connections that pass the interfaces of the calling thread's network namespace, or says that it cannot.
//!
//! The kernel has no socket for the connections of a sandbox with its own network stack, of a virtual machine, or of containers in the
//! container. To take these for ended would break them.

use std::{fs, io};

use netlink_packet_sock_diag::inet::StateFlags;
use netlink_packet_sock_diag::{AF_INET, AF_INET6, IPPROTO_TCP, TCP_SYN_SENT};
use overlay_api::model::Ports;
use overlay_core::datapath::flows::sweep::{Client, Sockets};

use super::{CONNECTED, dump, read};
use crate::{backend_sockets, conntrack, counters};

/// The connections that have not ended. `None` if there may be others.
///
/// # Errors
/// The kernel lacks `CONFIG_INET_TCP_DIAG`, or `CONFIG_NF_CT_NETLINK` while the namespace tracks connections.
pub fn connections() -> io::Result<Option<Sockets>> {
    let counters = counters::read()?;
    let forwards = counters.sum(&["IpForwDatagrams", "Ip6OutForwDatagrams"]) != Some(0)
        || read("ip_vs_conn").lines().nth(1).is_some();
    if forwards
        || backend_sockets::has_packet_socket()?
        || backend_sockets::has_raw_sockets(Ports::TCP)?.contains(&true)
    {
        return Ok(None);
    }
    // Where a filter of tc leads all packets to a virtual machine, the kernel's TCP hears only from loopback.
    let segments = counters.sum(&["TcpInSegs"]).zip(column(&read("dev"), "lo:", 2));
    let mut gets_packets = segments.is_some_and(|(all, by_loopback)| all > by_loopback);
    let mut sockets = Sockets::default();
    for family in [AF_INET, AF_INET6] {
        dump(family, IPPROTO_TCP, CONNECTED | StateFlags::SYN_SENT | StateFlags::SYN_RECV, |message| {
            let (own, other) = (message.own(), message.other());
            let has_heard = message.header.state != TCP_SYN_SENT;
            gets_packets |= has_heard && !other.ip().is_loopback() && other.ip() != own.ip();
            sockets.insert(own, other);
        })?;
    }
    // With SNAT in the namespace, a socket has another client than its packets.
    if fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count").is_ok_and(|count| count.trim() != "0")
    {
        conntrack::for_each_translated(|[from, to], [reply_from, reply_to]| {
            if sockets.contains(Client::Remote(reply_to)) {
                sockets.insert(to, from);
            } else if sockets.contains(Client::Local(from.port())) {
                sockets.insert(reply_to, reply_from);
            }
        })?;
    }
    Ok(gets_packets.then_some(sockets))
}

/// A number in the line that begins with the word `name`.
fn column(text: &str, name: &str, index: usize) -> Option<u64> {
    let line = text.lines().find(|line| line.split_whitespace().next() == Some(name))?;
    line.split_whitespace().nth(index)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::process::Command;

    use socket2::{Domain, Protocol, Socket, Type};

    use super::*;
    use crate::netns::run_in;
    use crate::testing::{Netns, in_own_netns, ip};

    /// A neighbour with the address 10.0.`subnet`.2, for which this namespace is the router.
    async fn neighbour(subnet: u8) -> Netns {
        let netns = Netns::new();
        ip(&format!(
            "link add to{subnet} up type veth peer name eth0 netns {}",
            netns.reference().path.display()
        ));
        ip(&format!("address add 10.0.{subnet}.1/24 dev to{subnet}"));
        netns.ip("link set eth0 up").await;
        netns.ip(&format!("address add 10.0.{subnet}.2/24 dev eth0")).await;
        netns.ip(&format!("route add default via 10.0.{subnet}.1")).await;
        netns
    }

    async fn connect(from: &Netns, to: &'static str) -> TcpStream {
        run_in(&from.reference(), move || Ok(TcpStream::connect(to)?)).await.unwrap()
    }

    fn has(client: &TcpStream) -> Option<bool> {
        Some(connections().unwrap()?.contains(Client::Remote(client.local_addr().unwrap())))
    }

    #[test]
    #[ignore = "needs root"]
    fn connections_are_listed_only_where_the_kernel_has_all() {
        in_own_netns(async || {
            let (outside, inside) = (neighbour(1).await, neighbour(2).await);
            let _listener = TcpListener::bind("[::]:80").unwrap();
            assert_eq!(
                has(&TcpStream::connect("127.0.0.1:80").unwrap()),
                None,
                "nothing has come from outside"
            );
            let client = connect(&outside, "10.0.1.1:80").await;
            assert_eq!(has(&client), Some(true));

            let rules = "table ip sidecar { chain in { type nat hook input priority 0; tcp dport 80 snat to :999; }; }";
            assert!(Command::new("nft").arg(rules).status().unwrap().success());
            assert_eq!(has(&connect(&outside, "10.0.1.1:80").await), Some(true));

            let all = Protocol::from(i32::from((libc::ETH_P_ALL as u16).to_be()));
            for (domain, protocol) in [(Domain::PACKET, all), (Domain::IPV4, Protocol::TCP)] {
                let sandbox = Socket::new(domain, Type::RAW, Some(protocol)).unwrap();
                assert_eq!(has(&client), None);
                drop(sandbox);
                // The child process of another test may have the socket for a moment.
                while has(&client).is_none() {
                    tokio::task::yield_now().await;
                }
            }

            fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
            let _nested = run_in(&inside.reference(), || Ok(TcpListener::bind("0.0.0.0:80")?)).await.unwrap();
            assert_eq!(has(&connect(&outside, "10.0.2.2:80").await), None);
        });
    }
}
