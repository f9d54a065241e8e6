//! Addresses, times and rates are read as people type them, and stored as older nodes read them.

use anyhow::ensure;
use overlay_harness::{Lab, Topology};

use super::empty::post;
use crate::steps::expect_error;

const HINT: &str = "write 10.0.0.5 for the address, or 10.0.0.0/8 for the subnet";

#[test]
fn flags_and_requests_take_the_spellings_of_people_and_refuse_host_bits() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "blue"])?;
        for command in ["service create db --network blue", "service update db", "network expose blue"] {
            let with = |list| command.split(' ').chain(["--allow-from", list]).collect::<Vec<_>>();
            expect_error(n1, &with("192.0.2.7, 10.0.0.5/8"), &[HINT])?;
            n1.ctl(&with("192.0.2.7, 10.0.0.0/8"))?;
        }

        let many: Vec<_> = (0..5000).map(|n| format!("10.0.{}.{}", n / 256, n % 256)).collect();
        let output =
            n1.overlayctl()?.args(["service", "update", "db", "--allow-from", &many.join(",")]).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(error.len() < 500 && error.contains("5000 subnets are too many"), "{error}");

        let service = r#"{"name": "web", "networks": ["blue"],
            "options": {"allow_from": "10.0.0.0/8", "stop_grace_period": "3min"},
            "labels": {"overlay.bandwidth.in": "10Mbps", "overlay.reset-after": "2min"}}"#;
        post(n1, "services", &service.replace(".0/8", ".5/8"), HINT)?;
        post(n1, "services", service, "200 OK")?;
        n1.ctl(&["service", "update", "web", "--label-add", "overlay.bandwidth.out=1Gbps"])?;
        let stored = n1.ctl(&["service", "inspect", "web", "-o", "json"])?;
        ensure!(
            [r#""10mbit""#, r#""1gbit""#, r#""2m""#, r#""3m""#].iter().all(|it| stored.contains(it)),
            "{stored}"
        );
        Ok(())
    });
}
