//! `status` notes a network card that segments TCP, but no tunnels.

use std::process::Command;

use anyhow::ensure;
use overlay_api::{CardStatus, Offload, StatusReport};
use overlay_harness::{Lab, Topology};

const NOTE: &str = "eth0 segments TCP but not VXLAN";

#[test]
fn status_notes_a_card_that_segments_tcp_but_no_tunnels_and_stays_ready() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        for (change, tcp, tunnels, has_note) in [
            ("tso on", Offload::On, Offload::On, false),
            ("tx-udp_tnl-segmentation off", Offload::On, Offload::Off, true),
            ("tso off", Offload::Off, Offload::Off, false),
        ] {
            node.netns().output(Command::new("ethtool").args(["-K", "eth0"]).args(change.split(' ')))?;
            let StatusReport { status, cards, .. } = node.ctl_json(&["status"])?;
            ensure!(cards == [CardStatus::new("eth0".to_owned(), tcp, tunnels)], "{change}: {cards:?}");
            ensure!(status.ready && status.findings.is_empty(), "{change}: {status:?}");
            let text = node.ctl(&["status"])?;
            ensure!(text.contains(NOTE) == has_note, "{change}: {text}");
            ensure!(text.contains("`direct_routing = true`") == has_note, "{change}: {text}");
            let way_back = ["send a large file", "`ethtool -K eth0 tx-udp_tnl-segmentation off`"]
                .map(|it| text.contains(it));
            ensure!(way_back == [has_note; 2], "{change}: {text}");
        }
        Ok(())
    });
}
