//! What one container cannot do to others.

use anyhow::ensure;
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, Topology, eventually};

use super::{FOR_EVERYBODY, GROUPS, comes_to_reach, drops, join, join_all, misses, reaches, send, start};
use crate::steps::{TIMEOUT, wait_for_finding};

#[test]
fn a_flood_is_cut_off_where_it_needs_the_copies_and_other_senders_go_on() {
    Lab::run(Topology::of(2).config("multicast_rate = 1000\n"), |lab| {
        let (nodes, [flooder, quiet, a, b, c]) =
            (lab.nodes::<2>(), start(lab, &["--multicast"], [0, 0, 1, 1, 1])?);
        let (_flooded, members) = (join_all(&[&a, &b, &c], GROUPS[0])?, join_all(&[&a, &b], GROUPS[1])?);
        comes_to_reach(&quiet.netns, GROUPS[1], &members)?;
        for node in nodes {
            eventually(&format!("{} finds the flood", node.name()), 3 * TIMEOUT, || {
                send(&flooder.netns, GROUPS[0], vec![vec![0; 64]; 300])?;
                let findings = format!("{:?}", node.status()?.findings);
                ensure!(
                    drops(node, "multicast_rate")? > 0 && findings.contains("multicast_limit"),
                    "{findings}"
                );
                Ok(())
            })?;
        }
        send(&flooder.netns, GROUPS[0], vec![vec![0; 64]; 300])?;
        reaches(&quiet.netns, GROUPS[1], &members)?;
        Ping::to(a.ip4()).all_answered(&flooder.netns)
    });
}

#[test]
fn further_groups_dhcp_and_other_sources_are_refused() {
    Lab::run(Topology::of(1), |lab| {
        let ([node], [sender, greedy]) = (lab.nodes(), start(lab, &["--multicast"], [0, 0])?);
        let first = join_all(&[&greedy], GROUPS[0])?;
        comes_to_reach(&sender.netns, GROUPS[0], &first)?;
        let _more = (0..256)
            .map(|n| join(&greedy.netns, &format!("238.0.0.{n}:{}", 5000 + n)))
            .collect::<Result<Vec<_>, _>>()?;
        wait_for_finding(node, "multicast_limit", "more than 256 multicast groups")?;
        reaches(&sender.netns, GROUPS[0], &first)?;

        misses(&sender.netns, "255.255.255.255:68", &join(&greedy.netns, "255.255.255.255:68")?)?;
        let (everybody, device) =
            (join_all(&[&greedy], FOR_EVERYBODY[2])?, &sender.row.local.as_ref().unwrap().ifname);
        sender.netns.ip_batch(&format!(
            "address add 10.77.0.222/32 dev {device}\nroute add 224.0.0.251 dev {device} src 10.77.0.222\n"
        ))?;
        misses(&sender.netns, FOR_EVERYBODY[2], &everybody[0])?;
        ensure!(drops(node, "spoofed_address")? > 0);
        Ok(())
    });
}
