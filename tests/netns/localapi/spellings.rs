//! Addresses, times and rates are read as people type them, and stored as older nodes read them.

use anyhow::ensure;
use overlay_harness::{Lab, Topology};

use super::empty::post;

const WARNING: &str = "10.0.0.5/8 is read as the subnet 10.0.0.0/8";

#[test]
fn flags_and_requests_take_the_spellings_of_people_and_warn_of_host_bits() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "blue"])?;
        for command in ["service create db --network blue", "service update db", "network expose blue"] {
            let mut ctl = n1.overlayctl()?;
            let output =
                ctl.args(command.split(' ')).args(["--allow-from", "192.0.2.7, 10.0.0.5/8"]).output()?;
            let warnings = String::from_utf8_lossy(&output.stderr).matches(WARNING).count();
            ensure!(output.status.success() && warnings == 1, "{command}: {output:?}");
        }

        let many: Vec<_> = (0..5000).map(|n| format!("10.0.{}.{}", n / 256, n % 256)).collect();
        let output =
            n1.overlayctl()?.args(["service", "update", "db", "--allow-from", &many.join(",")]).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(error.len() < 500 && error.contains("5000 subnets are too many"), "{error}");

        let service = r#"{"name": "web", "networks": ["blue"],
            "options": {"allow_from": "10.0.0.5/8", "stop_grace_period": "3min"},
            "labels": {"overlay.bandwidth.in": "10Mbps", "overlay.reset-after": "2min"}}"#;
        post(n1, "services", service, WARNING)?;
        n1.ctl(&["service", "update", "web", "--label-add", "overlay.bandwidth.out=1Gbps"])?;
        let stored = n1.ctl(&["service", "inspect", "web", "-o", "json"])?;
        ensure!(
            [r#""10mbit""#, r#""1gbit""#, r#""2m""#, r#""3m""#].iter().all(|it| stored.contains(it)),
            "{stored}"
        );
        Ok(())
    });
}
