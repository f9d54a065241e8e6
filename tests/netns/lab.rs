//! Tests of the lab itself, which all other tests depend on.

use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use aya::maps::MapInfo;
use aya::programs::{ProgramInfo, loaded_programs};
use overlay_abi::map;
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::probe::{TcpProbe, UdpProbe};
use overlay_harness::traffic::{Ping, Responder, tcp_transfer, who_answers};
use overlay_harness::{Capture, Lab, Topology, capture, eventually, is_unanswered, pinned_maps, socket};

/// Ping, UDP and TCP work between nodes, and fail when a packet is too large or a link is down.
#[test]
fn nodes_exchange_traffic_unless_a_link_is_down() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let ipv6: IpAddr = "2001:db8::2".parse()?;
        let _responder = Responder::start(n2.netns(), "n2")?;
        for address in [n2.addr(), ipv6] {
            Ping::to(address).packet_size(1500).all_answered(n1.netns())?;
            ensure!(who_answers(n1.netns(), address, 1000)? == "n2");
            tcp_transfer(n1.netns(), n2.netns(), address, 3_000_001)?;
        }
        Ping::to(ipv6).packet_size(1501).none_answered(n1.netns())?;
        lab.disconnect(n2)?;
        Ping::to(n2.addr()).none_answered(n1.netns())?;
        ensure!(
            is_unanswered(tcp_transfer(n1.netns(), n2.netns(), n2.addr(), 1))?,
            "TCP works over a link that is down"
        );
        lab.reconnect(n2)?;
        eventually("traffic passes the link again", Duration::from_secs(10), || {
            Ping::to(n2.addr()).all_answered(n1.netns())
        })
    });
}

#[test]
fn a_ping_that_does_not_run_is_no_silence() {
    Lab::run(Topology::of(1).without_capture(), |lab| {
        let (without_routes, ping) = (lab.namespace("empty")?, Ping::to(lab.all_nodes()[0].addr()));
        ping.none_answered(&without_routes)?;
        let refused_by_ping = ping.count(0, Duration::from_millis(50));
        ensure!(refused_by_ping.none_answered(&without_routes).is_err());
        without_routes.delete()?;
        ensure!(ping.none_answered(&without_routes).is_err());
        Ok(())
    });
}

#[test]
fn a_port_that_answers_wrongly_is_not_closed() {
    Lab::run(Topology::of(1).without_capture(), |lab| {
        let [node] = lab.nodes();
        let (host, port) = (node.netns(), SocketAddr::new(node.addr(), Responder::PORT));
        ensure!(is_closed(host, Protocol::Tcp, port)? && is_closed(host, Protocol::Udp, port)?);
        let _never_answers = host.run(|| socket::listen(port))?;
        ensure!(!is_closed(host, Protocol::Tcp, port)?);
        let _speaks_another_protocol = Responder::start(host, "other")?;
        ensure!(is_closed(host, Protocol::Udp, port).is_err());
        Ok(())
    });
}

/// UDP probes count the packets that are lost while a link is down, and a TCP stream survives that time.
#[test]
fn probes_count_lost_packets() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let _responder = Responder::start(n2.netns(), "n2")?;
        let udp = UdpProbe::start(n1.netns(), n2.addr())?;
        let tcp = TcpProbe::start(n1.netns(), n2.netns(), n2.addr())?;
        udp.wait_for_more(50)?;
        lab.disconnect(n2)?;
        Ping::to(n2.addr()).none_answered(n1.netns())?;
        lab.reconnect(n2)?;
        udp.wait_for_more(50)?;
        tcp.wait_for_more(1_000_000)?;
        ensure!(udp.stop()?.lost > 0, "the link was down for a second, but the probe lost nothing");
        tcp.stop()?;
        let undisturbed = UdpProbe::start(n1.netns(), n2.addr())?;
        undisturbed.wait_for_more(200)?;
        let report = undisturbed.stop()?;
        ensure!(report.lost == 0, "packets were lost on a working link: {report:?}");
        Ok(())
    });
}

/// The capture decodes a VXLAN packet, and ignores other packets to the same port.
#[test]
fn captures_decode_vxlan_packets_only() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let capture = Capture::start(lab.switch()?, n2.name(), "udp", &lab.folder().join("wire.pcap"))?;
        let header = [&[8, 0, 0, 0, 1, 2, 3, 0][..], b"frame"].concat();
        n1.netns().run(|| {
            let socket = std::net::UdpSocket::bind((n1.addr(), 0))?;
            socket.send_to(&header, (n2.addr(), 4789))?;
            socket.send_to(b"no VXLAN at all", (n2.addr(), 4789))?;
            Ok(())
        })?;
        Ping::to(n2.addr()).all_answered(n1.netns())?;
        let frames = capture.stop()?;
        ensure!(frames.len() == 2, "{} packets", frames.len());
        let packets: Vec<_> = frames.iter().filter_map(|frame| capture::vxlan(frame, 4789)).collect();
        let [packet] = &packets[..] else { anyhow::bail!("{packets:?}") };
        ensure!(
            (packet.source, packet.destination, packet.vni) == (n1.addr(), n2.addr(), 0x01_02_03),
            "{packet:?}"
        );
        ensure!(packet.frame == b"frame", "{packet:?}");
        Ok(())
    });
}

/// tcpdump counts the packets that arrive before it has set its filter. In a flood, that happens at about every second start.
#[test]
fn a_capture_that_starts_amid_other_packets_ends_empty() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let [n1, n2] = lab.nodes();
        let socket = n1.netns().run(|| Ok(std::net::UdpSocket::bind((n1.addr(), 0))?))?;
        let target = (n2.addr(), 9);
        let is_over = AtomicBool::new(false);
        let capture = || {
            let file = lab.folder().join("wire.pcap");
            let frames = Capture::start(lab.switch()?, n2.name(), "tcp", &file)?.stop()?;
            ensure!(frames.is_empty(), "{} packets", frames.len());
            Ok(())
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    socket.send_to(b"other", target).expect("the node has a route");
                }
            });
            let captured = (0..6).try_for_each(|_| capture());
            is_over.store(true, Ordering::Relaxed);
            captured
        })
    });
}

/// After a panic, the lab's folder, mounts and namespaces are gone. Only the saved evidence stays.
#[test]
fn a_lab_is_removed_after_a_panic() -> Result<()> {
    let (mut folder, mut namespaces) = (None, Vec::new());
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        Lab::run(Topology::of(2), |lab| {
            let [n1, n2] = lab.nodes();
            folder = Some(lab.folder().to_owned());
            namespaces =
                vec![lab.switch()?.clone(), n1.netns().clone(), n2.netns().clone(), lab.namespace("web")?];
            std::fs::create_dir_all(Path::new("/etc/netns").join(n1.netns().name()))?;
            panic!("a test fails")
        });
    }));
    ensure!(panicked.is_err());
    let folder = folder.context("no lab was built")?;
    ensure!(!folder.exists(), "{} still exists", folder.display());
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    ensure!(!mounts.contains(&folder.display().to_string()), "mounts still exist:\n{mounts}");
    for netns in namespaces {
        ensure!(!netns.path().exists(), "{netns} still exists");
        ensure!(!Path::new("/etc/netns").join(netns.name()).exists(), "the files of {netns} still exist");
    }
    Ok(())
}

/// The next lab removes the namespaces and folders of a test run that was killed, and keeps those of a running one.
#[test]
fn leftovers_of_killed_test_runs_are_removed() -> Result<()> {
    let killed = {
        let mut child = Command::new("true").spawn()?;
        child.wait()?;
        child.id()
    };
    let running = std::process::id();
    let names =
        |pid| (format!("ovlab-{pid}-999-n1"), std::env::temp_dir().join(format!("overlay-lab-{pid}-999")));
    for pid in [killed, running] {
        let (netns, folder) = names(pid);
        overlay_harness::command::ip(&format!("netns add {netns}"))?;
        std::fs::create_dir_all(folder.join("n1"))?;
    }
    overlay_harness::sweep();
    let exist = |pid| (Path::new("/run/netns").join(names(pid).0).exists(), names(pid).1.exists());
    let (of_killed, of_running) = (exist(killed), exist(running));
    overlay_harness::command::ip(&format!("netns delete {}", names(running).0))?;
    std::fs::remove_dir_all(names(running).1)?;
    ensure!(of_killed == (false, false), "a killed run's namespace or folder still exists: {of_killed:?}");
    ensure!(of_running == (true, true), "a running test's namespace or folder was removed: {of_running:?}");
    Ok(())
}

/// Labs that run at the same time may take the programs first.
#[test]
fn a_lab_gets_the_verified_programs_of_an_earlier_one() {
    eventually("an agent loads no program", READY_TIMEOUT * 4, || {
        let mut loaded = Vec::new();
        Lab::run(Topology::of(1).without_capture(), |lab| {
            let [node] = lab.nodes();
            let earlier: Vec<_> = loaded_programs().flatten().map(|program| program.id()).collect();
            node.start()?;
            let map = MapInfo::from_pin(pinned_maps(&node.bpf_dir()).join(map::NODE))?.id();
            let is_own = |program: &ProgramInfo| {
                program.map_ids().ok().flatten().is_some_and(|maps| maps.contains(&map))
            };
            loaded = loaded_programs().flatten().filter(is_own).map(|program| program.id()).collect();
            ensure!(!loaded.is_empty(), "the agent has no program");
            loaded.retain(|program| !earlier.contains(program));
            Ok(())
        });
        ensure!(loaded.is_empty(), "it has loaded {loaded:?}");
        Ok(())
    })
    .unwrap();
}
