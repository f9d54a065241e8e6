//! Multicast behind NAT, and during a flood.

use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::EncryptionState;
use overlay_harness::traffic::Ping;
use overlay_harness::{Home, Lab, Topology, Tunnel};

use super::{FOR_EVERYBODY, GROUPS, comes_to_reach, drops, join_all, reaches, receive, send, start};
use crate::datapath::encryption::{form_encrypted, joining, wait_for_state};
use crate::steps::{attach_each, create_network, wait_for_ping};

#[test]
fn a_worker_at_home_sends_to_groups_and_is_a_member() {
    Lab::run(Topology::of(2), |lab| {
        let (nodes @ [n1, n2], _tunnels) = (lab.nodes(), Tunnel::on_all(lab)?);
        let home = Home::new(lab, 100, true)?;
        home.take_in(lab, n2.name(), n2.netns(), 10)?;
        joining::join(n2, &form_encrypted(&[n1])?, n1.addr())?;
        wait_for_state(&nodes, EncryptionState::On)?;
        create_network(n1, "blue", &["--multicast"], &nodes)?;
        let [rented, at_home] = attach_each(lab, "blue", nodes)?;
        for target in GROUPS.into_iter().chain(FOR_EVERYBODY) {
            comes_to_reach(&rented.netns, target, &join_all(&[&at_home], target)?)?;
            comes_to_reach(&at_home.netns, target, &join_all(&[&rented], target)?)?;
        }
        Ok(())
    });
}

/// The rate is so low that the slowest machine exceeds it: each of the flood's packets needs four copies on its node.
#[test]
fn a_flood_costs_another_network_no_packet_and_the_nodes_no_echo() {
    Lab::run(Topology::of(2).without_capture().config("multicast_rate = 1000\n"), |lab| {
        let dropped = flood_beside_another_network(lab)?;
        ensure!(dropped > 0, "the rate limit has dropped no packet");
        Ok(())
    });
}

/// The default rate admits 25,000 of the flood's packets a second, and a busy machine sends fewer. So the limit need not act here.
#[test]
fn a_flood_that_the_default_rate_admits_costs_them_nothing_either() {
    Lab::run(Topology::of(2).without_capture(), |lab| flood_beside_another_network(lab).map(drop));
}

/// Floods for longer than a node may be silent. Returns how many of the packets the rate limit has dropped on the sender's node.
fn flood_beside_another_network(lab: &Lab) -> Result<u64> {
    let (nodes, [flooder, .., victim]) =
        (lab.nodes(), start(lab, &["--multicast"], [0, 0, 0, 0, 1, 1, 1, 1, 1, 1])?);
    create_network(nodes[0], "green", &["--multicast", "--allow-overlap"], &nodes)?;
    let [one, other] = attach_each(lab, "green", nodes)?;
    let members = join_all(&[&other], GROUPS[0])?;
    wait_for_ping(&one, &other)?;
    comes_to_reach(&one.netns, GROUPS[0], &members)?;

    let flooded = join_all(&[&victim], FOR_EVERYBODY[0])?;
    comes_to_reach(&flooder.netns, FOR_EVERYBODY[0], &flooded)?;

    let neighbours = || -> Result<()> {
        for _ in 0..10 {
            Ping::to(other.ip4()).count(50, Duration::from_millis(20)).all_answered(&one.netns)?;
            reaches(&one.netns, GROUPS[0], &members)?;
            for node in nodes {
                let echoes = node.status()?.data_port;
                ensure!(echoes.reached == 1 && echoes.unreached.is_empty(), "{echoes:?}");
            }
        }
        Ok(())
    };
    let dropped_before = drops(nodes[0], "multicast_rate")?;
    std::thread::scope(|scope| {
        let neighbours = scope.spawn(neighbours);
        let flood = std::iter::repeat(vec![0; 1000]).take_while(|_| !neighbours.is_finished());
        send(&flooder.netns, FOR_EVERYBODY[0], flood)?;
        neighbours.join().unwrap()
    })?;
    ensure!(receive(&flooded[0], &[], Duration::ZERO)?.len() > 10, "the flood has not arrived");
    let dropped = drops(nodes[0], "multicast_rate")? - dropped_before;
    println!("the rate limit has dropped {dropped} packets");
    Ok(dropped)
}
