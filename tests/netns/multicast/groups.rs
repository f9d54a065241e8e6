//! Who gets broadcasts and multicasts.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Instant;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::Ping;
use overlay_harness::{Capture, EchoServer, Lab, LabEndpoint, Node, Topology, Tunnel, eventually, socket};

use super::{FOR_EVERYBODY, GROUPS, comes_to_reach, join, join_all, misses, reaches, receive, send, start};
use crate::steps::{TIMEOUT, create_network, wait_for_finding};

/// Whether the underlay carries a datagram for the target to a node, in clear.
fn is_seen_at(lab: &Lab, node: &Node, from: &LabEndpoint, target: &str) -> Result<bool> {
    let (id, file) = (rand::random::<u64>().to_be_bytes(), lab.folder().join("seen"));
    let capture = Capture::start(node.netns(), "eth0", "udp", &file)?;
    send(&from.netns, target, [id.to_vec()])?;
    // This takes the same way, and comes later.
    Ping::to(node.addr()).all_answered(&from.netns)?;
    Ok(capture.stop()?.iter().any(|frame| frame.windows(id.len()).any(|bytes| bytes == id)))
}

#[test]
fn a_group_reaches_its_members_once_and_no_other_node_or_network() {
    Lab::run(Topology::of(3), |lab| {
        let ([n1, n2, n3], [sender, near, far, sibling, bystander]) =
            (lab.nodes(), start(lab, &["--multicast"], [0, 0, 1, 1, 2])?);
        create_network(n1, "green", &["--multicast", "--allow-overlap"], &[n2])?;
        let stranger = lab.attach(n2, "green", "stranger", &[])?;
        n2.ctl(&["network", "expose", "blue"])?;
        for target in FOR_EVERYBODY {
            comes_to_reach(&sender.netns, target, &join_all(&[&near, &far, &sibling, &bystander], target)?)?;
            misses(&sender.netns, target, &join(&stranger.netns, target)?)?;
        }
        misses(&sender.netns, FOR_EVERYBODY[0], &join(n2.netns(), FOR_EVERYBODY[0])?)?;
        for target in GROUPS {
            let mut members = join_all(&[&near, &far, &sibling], target)?;
            comes_to_reach(&sender.netns, target, &members)?;
            comes_to_reach(&bystander.netns, target, &members)?;
            misses(&sender.netns, target, &join(&stranger.netns, target)?)?;
            ensure!(is_seen_at(lab, n2, &sender, target)? && !is_seen_at(lab, n3, &sender, target)?);
            members.truncate(1);
            eventually("a node gets nothing once its members have left", TIMEOUT, || {
                ensure!(!is_seen_at(lab, n2, &sender, target)?);
                Ok(())
            })?;
            reaches(&sender.netns, target, &members)?;
        }
        let link_local =
            format!("{}%{}", far.row.endpoint.mac.link_local(), sender.row.local.as_ref().unwrap().ifname);
        sender.netns.output(std::process::Command::new("ping").args(["-c1", "-w5", &link_local])).map(drop)
    });
}

#[test]
fn members_get_their_packets_without_agents_and_while_these_start() {
    Lab::run(Topology::of(2).over_ipv6(), |lab| {
        let (nodes, [sender, near, far]) = (lab.nodes::<2>(), start(lab, &["--multicast"], [0, 0, 1])?);
        let members = join_all(&[&near, &far], GROUPS[0])?;
        comes_to_reach(&sender.netns, GROUPS[0], &members)?;
        nodes.iter().try_for_each(|node| node.kill())?;
        reaches(&sender.netns, GROUPS[0], &members)?;
        let late = join_all(&[&far], GROUPS[1])?;
        for node in nodes {
            node.start()?;
            std::thread::scope(|scope| {
                let ready = scope.spawn(|| node.wait_ready(READY_TIMEOUT));
                while !ready.is_finished() {
                    reaches(&sender.netns, GROUPS[0], &members)?;
                    std::thread::park_timeout(TIMEOUT / 1000);
                }
                ready.join().unwrap()
            })?;
        }
        reaches(&sender.netns, GROUPS[0], &members)?;
        comes_to_reach(&sender.netns, GROUPS[1], &late)
    });
}

#[test]
fn an_encrypted_cluster_sends_no_copy_in_clear() {
    Lab::run(Topology::of(3), |lab| {
        let _tunnels = Tunnel::on_all(lab)?;
        let ([n1, n2, n3], [sender, one, other]) = (lab.nodes(), start(lab, &["--multicast"], [0, 1, 2])?);
        n1.ctl(&["cluster", "encryption", "on"])?;
        for target in [GROUPS[1], FOR_EVERYBODY[0]] {
            let members = join_all(&[&one, &other], target)?;
            comes_to_reach(&sender.netns, target, &members)?;
            ensure!(!is_seen_at(lab, n2, &sender, target)? && !is_seen_at(lab, n3, &sender, target)?);
        }
        Ok(())
    });
}

#[test]
fn doctor_names_a_sender_and_its_cure_works_for_running_containers() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], [receiver, sender]) = (lab.nodes(), start(lab, &[], [0, 1])?);
        let members = join_all(&[&receiver], GROUPS[0])?;
        let cure = "overlayctl network update blue --multicast";
        eventually("the sender is named", 4 * TIMEOUT, || {
            misses(&sender.netns, GROUPS[0], &members[0])?;
            let findings = n2.status()?.findings;
            let text = format!("{:?}", findings.iter().find(|it| it.kind == "multicast_off"));
            ensure!(text.contains(cure) && text.contains("c1"), "{findings:#?}");
            Ok(())
        })?;
        wait_for_finding(n1, "multicast_off", cure)?;
        n1.ctl(&Vec::from_iter(cure.split(' ').skip(1)))?;
        comes_to_reach(&sender.netns, GROUPS[0], &members)?;
        n1.ctl(&["network", "update", "blue", "--multicast=false"])?;
        eventually("the network carries no multicast", TIMEOUT, || {
            misses(&sender.netns, GROUPS[0], &members[0])
        })
    });
}

#[test]
fn policies_judge_each_receiver_and_the_sender() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, _], [sender, near, far, open]) = (lab.nodes(), start(lab, &["--multicast"], [0, 0, 1, 1])?);
        let policy = |words: &str| n1.ctl(&Vec::from_iter(words.split(" | ").chain(["--wait"])));
        let targets = [GROUPS[0], FOR_EVERYBODY[1], FOR_EVERYBODY[3]];
        let members = targets.map(|target| join_all(&[&near, &far, &open], target).unwrap());
        for name in ["c1", "c2"] {
            policy(&format!(
                "policy | create | {name} | --for | name={name} | --in | name=c3 port 4000-4005/udp"
            ))?;
        }
        for (target, members) in targets.iter().zip(&members) {
            comes_to_reach(&open.netns, target, &members[..2])?;
            comes_to_reach(&sender.netns, target, &members[2..])?;
            members[..2].iter().try_for_each(|member| misses(&sender.netns, target, member))?;
        }
        eventually("a denied sender is recorded", TIMEOUT, || {
            let all = n1.ctl(&["connections"])?;
            ensure!(all.lines().any(|it| it.contains("c0") && it.contains("4005/udp")), "{all}");
            Ok(())
        })?;
        policy("policy | create | c0 | --for | name=c0 | --out | outside")?;
        targets
            .iter()
            .zip(&members)
            .try_for_each(|(target, members)| misses(&sender.netns, target, &members[2]))?;
        policy(
            "policy | update | c0 | --out-add | 224.0.0.0/4 | --out-add | 255.255.255.255 | --out-add | ff02::fb",
        )?;
        targets
            .iter()
            .zip(&members)
            .try_for_each(|(target, members)| reaches(&sender.netns, target, &members[2..]))
    });
}

#[test]
fn what_is_learned_a_second_time_allows_a_running_discovery_and_a_host() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], [asker, server]) = (lab.nodes(), start(lab, &["--multicast"], [0, 0])?);
        node.ctl(&["network", "expose", "blue"])?;
        let (member, target) = (join(&server.netns, GROUPS[0])?, GROUPS[0].parse::<SocketAddr>()?);
        let _web = EchoServer::start(&server.netns, "web", 80)?;
        let bind = || asker.netns.run(|| socket::bind_udp((Ipv4Addr::UNSPECIFIED, 0)));
        let discovers = |socket: &UdpSocket| {
            eventually("the server answers", TIMEOUT, || {
                socket.send_to(b"?", target)?;
                ensure!(socket::is_readable_by(&member, Some(Instant::now() + TIMEOUT / 20))?);
                member.send_to(b"!", member.recv_from(&mut [0])?.1)?;
                ensure!(!receive(socket, b"!", TIMEOUT / 20)?.is_empty());
                Ok(())
            })
        };
        let host_is_served = || {
            ensure!(
                !is_closed(node.netns(), Protocol::Tcp, (server.ip4(), 80).into())?,
                "the host is denied"
            );
            Ok(())
        };
        let (running, file) = ([bind()?, bind()?], lab.folder().join("policies.yaml"));
        node.ctl(&["policy", "learn", "network=blue", "--wait"])?;
        running.iter().try_for_each(discovers)?;
        node.ctl(&["policy", "rm", "blue", "--wait"])?;
        eventually("the record has ended", TIMEOUT, || {
            ensure!(!node.ctl(&["connections"])?.contains("4000/udp"));
            Ok(())
        })?;
        node.ctl(&["policy", "learn", "network=blue", "--wait"])?;
        running.iter().try_for_each(discovers).and_then(|()| host_is_served())?;
        eventually("all is recorded", TIMEOUT, || {
            let suggested = node.ctl(&["policy", "suggest", "network=blue"])?;
            let counts = [("4000/udp", 2), ("32768-65535/udp", 2), ("from: host", 1)];
            ensure!(
                counts.iter().all(|(text, count)| suggested.matches(text).count() == *count),
                "{suggested}"
            );
            Ok(std::fs::write(&file, suggested)?)
        })?;
        node.ctl(&["apply", "--wait", "-f", &file.to_string_lossy()])?;
        discovers(&bind()?).and_then(|()| host_is_served())
    });
}
