//! Holds `overlayctl doctor` against what real clients see.

mod clients;
#[cfg(feature = "long")]
mod long;
mod site;

use anyhow::{Context as _, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Topology, eventually};
use serde_json::Value;

use self::site::{Place, Site};
use super::dashboard::get;
use super::doctor::expect_finding;

/// A firewall, or a VPN, that admits only the container's own subnet. Health checks come from there.
const ONLY_OWN_SUBNET: &str = "nft 'add table ip own; add chain ip own in { type filter hook input priority 0; }; \
                               add rule ip own in ip saddr != 10.77.0.0/24 drop'";

#[test]
fn a_backend_that_leaves_clients_unanswered_is_ejected_named_and_counted() {
    Lab::run(Topology::of(3).config("dashboard_listen = \"0.0.0.0:7948\"\n").without_capture(), |lab| {
        let [n1, n2, _] = lab.nodes();
        let mut site = Site::new(lab)?;
        site.add_requests()?;
        site.wait_until_well()?;
        site.run(Place::Web1, ONLY_OWN_SUBNET)?;
        eventually("the backend is ejected", READY_TIMEOUT, || {
            let backends = n1.ctl(&["service", "ps", "web"])?;
            ensure!(backends.contains("ejected"), "{backends}");
            Ok(())
        })?;
        let finding = expect_finding(
            n1,
            "clients_unanswered",
            &[n2],
            &["web1", "got no answer", "192.0.2.2", "a trace just now"],
        )?;
        ensure!(finding.place.service.as_deref() == Some("web") && finding.seconds.is_some(), "{finding:#?}");
        site.wait_until_well()?;
        let changes = n1.ctl(&["monitor", "--since", "1h", "--endpoint", "web1"])?;
        ensure!(changes.contains("is ejected"), "{changes}");

        let [stats]: [Value; 1] = n1.ctl_json(&["service", "stats", "web"])?;
        let id = stats["backends"]
            .as_array()
            .and_then(|all| all.iter().find(|it| it["name"] == "web1")?["id"].as_str());
        let (backend, ingress) = (
            &stats["connections"]["backends"][id.context("no web1")?],
            &stats["connections"]["ingress"]["n1"],
        );
        for outcomes in [backend, ingress] {
            let is_counted = |field: &str| outcomes[field].as_u64().is_some_and(|count| count > 0);
            ensure!(["answered", "unanswered"].into_iter().all(is_counted), "{stats:#}");
        }
        let table = n1.ctl(&["service", "stats"])?;
        ensure!(["UNANSWERED", "(ingress)", "(outside)"].iter().all(|word| table.contains(word)), "{table}");
        let page = |path: &str| get(n1.netns(), &format!("http://{}:7948/{path}", n2.addr()), &[]);
        let series =
            r#"overlay_backend_attempts_total{node="n2",service="web",backend="web1",result="unanswered"} "#;
        let metrics = page("metrics")?;
        ensure!(
            metrics.lines().any(|line| line.strip_prefix(series).is_some_and(|count| count != "0")),
            "{metrics}"
        );

        let is_in_journal = || {
            let journal = page("journal.json")?;
            ensure!(journal.contains("clients_unanswered") && journal.contains("app"), "{journal}");
            Ok(())
        };
        eventually("the page has it among the last day's findings", READY_TIMEOUT, is_in_journal)?;
        site.run(Place::Web1, "nft delete table ip own")?;
        n2.stop()?;
        n2.start()?;
        is_in_journal()
    });
}
