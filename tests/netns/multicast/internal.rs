//! Multicast in an internal network, whose containers have no default route.

use anyhow::ensure;
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, Topology, eventually};

use super::{FOR_EVERYBODY, GROUPS, comes_to_reach, join_all, send, start};
use crate::steps::TIMEOUT;

#[test]
fn an_internal_network_carries_multicast_and_stays_internal() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, _] = lab.nodes();
        let [sender, receiver] = start(lab, &["--internal", "--multicast"], [0, 1])?;
        ensure!(n1.ctl(&["network", "ls"])?.contains("internal, multicast"));
        for group in GROUPS.into_iter().chain(FOR_EVERYBODY) {
            comes_to_reach(&sender.netns, group, &join_all(&[&receiver], group)?)?;
        }
        Ping::to(n1.addr()).none_answered(&sender.netns)?;

        for (flag, can_send) in [("--multicast=false", false), ("--multicast", true)] {
            n1.ctl(&["network", "update", "blue", flag])?;
            eventually(&format!("the routes follow {flag}"), TIMEOUT, || {
                ensure!(send(&sender.netns, GROUPS[0], [vec![0]]).is_ok() == can_send);
                Ok(())
            })?;
        }

        // A default route keeps what it has carried before.
        n1.ctl(&["network", "create", "green", "--subnet=10.78.0.0/24"])?;
        n1.attach(&sender.netns, "green", "sender", &["--ifname", "eth1"])?;
        let route = sender.netns.ip("route get 239.1.2.3")?;
        ensure!(route.contains("dev eth1"), "{route}");
        Ok(())
    });
}
