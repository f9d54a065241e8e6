//! A container finds the names outside of the cluster that its host finds.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::RcvBufForce;
use overlay_harness::dns::{DnsClient, Dnsmasq};
use overlay_harness::socket::{bind_udp, retry_on_eintr};
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::containers::names::run_in;
use crate::steps::{TIMEOUT, create_network};

/// The options of dnsmasq for a company's resolver, for a public one, and for one that refuses all queries.
const RESOLVERS: [&str; 3] = [
    "--listen-address=127.0.0.2 --address=/#/ --host-record=wiki.corp.example,10.9.0.1 --host-record=nas.lan,10.9.0.2 \
     --host-record=printer,10.9.0.3 --host-record=www.example,10.9.0.4 --mx-host=corp.example,wiki.corp.example",
    "--listen-address=127.0.0.3 --address=/#/ --host-record=www.example,203.0.113.4",
    "--listen-address=127.0.0.4",
];

/// Files of hosts, and the names that glibc finds with each. 127.0.0.1 leads slowly to the company's resolver. At 127.0.0.5
/// there is none, and the one at 127.0.0.6 is silent.
const FILES: [(&[u8], &str); 7] = [
    (b"nameserver 127.0.0.1\nnameserver 127.0.0.3\nsearch corp.example\n", "www.example wiki printer"),
    (b"nameserver 127.0.0.4\nnameserver 127.0.0.5\nnameserver 127.0.0.1\n", "www.example printer"),
    (b"domain lan\n", "www.example nas printer"),
    (b"nameserver 127.0.0.3\nnameserver 127.0.0.2\n", "www.example"),
    (b"nameserver 127.0.0.2\nsearch .lan corp.example.\noptions use-vc\n", "www.example wiki nas printer"),
    (
        b"# Caf\xe9\n nameserver 127.0.0.3\nnameserver dns.lan\nlookup file\nnameserver 0x7f.2 ; ours\noptions ndots:2x new",
        "www.example printer",
    ),
    (b"nameserver 127.0.0.6\nnameserver 127.0.0.2\noptions timeout:1\n", "www.example"),
];

#[test]
fn a_container_finds_what_glibc_finds_on_its_host() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        let _resolvers = RESOLVERS
            .iter()
            .map(|options| Dnsmasq::start(node.netns(), options.split_whitespace()))
            .collect::<Result<Vec<_>, _>>()?;
        for server in ["@127.0.0.2", "@127.0.0.3", "@127.0.0.4"] {
            eventually("the resolver answers", TIMEOUT, || on_host(node, &["dig", server, "www.example"]))?;
        }
        let _silent = listen(node, 6)?;
        start_slow_relay(node)?;

        for (number, (file, known)) in FILES.into_iter().enumerate() {
            std::fs::write(node.resolv_conf(), file)?;
            let container = lab.attach(node, "blue", &format!("c{number}"), &[])?;
            // Each look-up waits for the silent resolver.
            let names = if number + 1 == FILES.len() { known } else { "www.example wiki nas printer nobody" };
            for name in names.split(' ') {
                let look_up = ["getent", "--service=dns", "ahostsv4", name];
                let (expected, found) = (on_host(node, &look_up).ok(), run_in(&container, &look_up).ok());
                let file = String::from_utf8_lossy(file);
                ensure!(expected.is_some() == known.contains(name), "{name} is {expected:?} with {file}");
                ensure!(found == expected, "{name} is {found:?} instead of {expected:?} with {file}");
            }
        }

        std::fs::write(node.resolv_conf(), "nameserver 127.0.0.2\n")?;
        let container = lab.attach(node, "blue", "mail", &[])?;
        let dig = [
            "dig",
            "+noall",
            "+comments",
            "+answer",
            "+additional",
            "+dnssec",
            "+qid=7",
            "MX",
            "corp.example.",
        ];
        let (expected, found) = (on_host(node, &dig)?, run_in(&container, &dig)?);
        ensure!(expected.contains("flags: do") && expected.contains("10.9.0.1"), "{expected}");
        ensure!(found == expected, "{found}");
        Ok(())
    });
}

/// The resolver answers none of a container's queries before it has all of them.
#[test]
fn a_thousand_queries_wait_at_once_and_keep_no_other_container_waiting() {
    const SOCKETS: usize = 20;
    const QUERIES: usize = 1000;
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        create_network(node, "blue", &[], &[node])?;
        std::fs::write(node.resolv_conf(), "nameserver 127.0.0.1\noptions timeout:30\n")?;
        let resolver = listen(node, 1)?;
        setsockopt(&resolver, RcvBufForce, &(8 << 20))?;
        let gateway = SocketAddr::new(node.network("blue")?.network.subnets[0].gateway, 53);
        let (busy, other) = (lab.attach(node, "blue", "busy", &[])?, lab.attach(node, "blue", "other", &[])?);
        // The answers would not fit into the buffer of one socket.
        let clients = (0..SOCKETS).map(|_| DnsClient::new(&busy.netns, gateway, TIMEOUT));
        let clients = clients.collect::<Result<Vec<_>>>()?;
        for number in 0..QUERIES {
            clients[number % SOCKETS].send(&format!("n{number}.example."), 0)?;
        }
        let mut waiting = BTreeMap::new();
        let mut wait_for = |count: usize| {
            eventually(&format!("the resolver has {count} queries"), TIMEOUT, || {
                for _ in 0..QUERIES {
                    let (query, from) = receive(&resolver)?;
                    waiting.insert(from, query);
                    if waiting.len() == count {
                        return Ok(());
                    }
                }
                bail!("it has {}", waiting.len())
            })
        };
        wait_for(QUERIES)?;

        // More than the agent takes from one container, over UDP and over TCP.
        let flood = DnsClient::new(&busy.netns, gateway, TIMEOUT)?;
        (0..2 * QUERIES).try_for_each(|_| flood.send("flood.example.", 0))?;
        let connect = || Ok(TcpStream::connect_timeout(&gateway, TIMEOUT)?);
        let _connections = busy.netns.run(|| (0..32).map(|_| connect()).collect::<Result<Vec<_>>>())?;
        let found = run_in(&other, &["dig", "+search", "+short", "+tcp", "busy"])?;
        ensure!(found.trim() == busy.ip4().to_string(), "over TCP, dig prints {found:?}");
        let neighbour = DnsClient::new(&other.netns, gateway, TIMEOUT)?;
        neighbour.send("neighbour.example.", 0)?;
        eventually("the other container gets its answer", TIMEOUT, || {
            for _ in 0..QUERIES {
                let (query, from) = receive(&resolver)?;
                if query.windows(9).any(|label| label == b"neighbour") {
                    deny(&resolver, query, from)?;
                    return neighbour.receive();
                }
            }
            bail!("the resolver has not got its query")
        })?;

        waiting.into_iter().try_for_each(|(from, query)| deny(&resolver, query, from))?;
        (0..QUERIES).try_for_each(|number| clients[number % SOCKETS].receive().map(drop))
    });
}

/// Runs a program on the node, with the agent's file as `/etc/resolv.conf`.
fn on_host(node: &Node, program: &[&str]) -> Result<String> {
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#]);
    std::fs::OpenOptions::new().create(true).append(true).open(node.resolv_conf())?;
    node.netns().output(command.arg(node.resolv_conf()).args(program))
}

/// Opens port 53 of the node's loopback address with this number.
fn listen(node: &Node, number: u8) -> Result<UdpSocket> {
    let socket = node.netns().run(|| bind_udp(([127, 0, 0, number], 53)))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

fn receive(socket: &UdpSocket) -> Result<(Vec<u8>, SocketAddr)> {
    let mut buffer = [0; 1500];
    let (length, from) = retry_on_eintr(socket, || socket.recv_from(&mut buffer))?;
    Ok((buffer[..length].to_vec(), from))
}

/// Answers that the name does not exist.
fn deny(socket: &UdpSocket, mut query: Vec<u8>, to: SocketAddr) -> Result<()> {
    query[2..4].copy_from_slice(&[0x81, 0x83]);
    socket.send_to(&query, to)?;
    Ok(())
}

/// Passes queries from 127.0.0.1 to the company's resolver, later than the other resolvers answer. It ends when none come.
fn start_slow_relay(node: &Node) -> Result<()> {
    let (front, back) = (listen(node, 1)?, node.netns().run(|| bind_udp(([127, 0, 0, 1], 0)))?);
    back.set_read_timeout(Some(TIMEOUT))?;
    std::thread::spawn(move || -> Result<()> {
        loop {
            let (query, client) = receive(&front)?;
            std::thread::sleep(Duration::from_millis(20));
            back.send_to(&query, "127.0.0.2:53")?;
            front.send_to(&receive(&back)?.0, client)?;
        }
    });
    Ok(())
}
