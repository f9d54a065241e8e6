//! What `overlayctl doctor` must say: the failure while it lasts, and nothing between the steps.

use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::Diagnosis;
use overlay_harness::{Machine, eventually};

use crate::progress;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until `doctor` on `host` has one finding, of this kind and on these hosts.
pub(crate) fn expect_finding(host: &Machine, kind: &str, at: &[&str]) -> Result<()> {
    let summary = eventually(&format!("doctor finds only {kind}"), TIMEOUT, || {
        let mut findings = examine(host)?.findings;
        // The only database may be on a host that is down.
        findings.retain(|it| kind != "node_down" || it.place.service.as_deref() != Some("database"));
        ensure!(matches!(&findings[..], [one] if one.kind == kind && one.place.nodes == at), "{findings:#?}");
        Ok(findings[0].summary.clone())
    })?;
    progress(&format!("  doctor: {summary}"));
    Ok(())
}

/// Waits until `doctor` finds nothing, if any host's release has it.
pub(crate) fn expect_quiet(hosts: &[Machine]) -> Result<()> {
    let Some(host) = hosts.iter().find(|host| host.run("overlayctl doctor --help").is_ok()) else {
        return Ok(());
    };
    eventually("doctor finds nothing", TIMEOUT, || {
        let Diagnosis { findings, unexamined, .. } = examine(host)?;
        ensure!(findings.is_empty(), "{findings:#?}");
        ensure!(unexamined.iter().all(|node| node.cause.contains("older")), "{unexamined:#?}");
        Ok(())
    })
}

fn examine(host: &Machine) -> Result<Diagnosis> {
    Ok(serde_json::from_str(&host.run("overlayctl doctor -o json || [ $? -ge 3 ]")?)?)
}
