//! What a fault must do to the clients, and what `doctor` must say about it.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_api::{Finding, Severity};
use overlay_core::diagnosis::doctor::{FindingKind, Subject};
use overlay_harness::eventually;
use overlay_harness::lab::READY_TIMEOUT;

use crate::diagnosis::doctor::examine;
use crate::diagnosis::outages::site::Site;

/// So many failed requests are harm. A busy machine can make a single one fail.
const MIN_FAILURES: usize = 5;
/// How long harm may last without a finding.
const TIME_TO_FIND: Duration = Duration::from_secs(30);
/// The pause between two runs of `doctor`.
const PAUSE: Duration = Duration::from_secs(1);
/// What the agent logs with each repair.
const REPAIR: &str = "putting it back";

#[derive(Clone, Copy)]
pub(super) enum Outcome {
    /// Clients fail. `doctor` gives a finding of this kind, at the node or container with this name.
    Harm(&'static str, &'static str),
    /// `doctor` gives such a finding, and the clients are well again while the fault lasts.
    Contained(&'static str, &'static str),
    /// The agent puts it right, and says so in its log.
    Repaired,
    /// For so many seconds, no client fails, `doctor` finds nothing, and the agents eject and repair nothing.
    Harmless(u64),
}

impl Outcome {
    /// Checks the outcome of a fault that has begun at `start`, when the agents had made so many repairs.
    pub(super) fn verify(self, site: &Site<'_>, start: Instant, earlier_repairs: usize) -> Result<()> {
        match self {
            Self::Harm(kind, name) => {
                eventually("the fault does harm", READY_TIMEOUT, || {
                    let failures = site.clients.failures_since(start);
                    ensure!(failures.len() >= MIN_FAILURES, "only these requests have failed: {failures:?}");
                    Ok(())
                })?;
                wait_for_finding(site, kind, name)
            }
            Self::Contained(kind, name) => {
                wait_for_finding(site, kind, name)?;
                site.wait_until_well()
            }
            Self::Repaired => eventually("the agent repairs it", READY_TIMEOUT, || {
                (repairs(site) > earlier_repairs).then_some(()).context("its log has no repair")
            })
            .and_then(|()| site.wait_until_well()),
            Self::Harmless(seconds) => {
                while start.elapsed() < Duration::from_secs(seconds) {
                    sleep(2 * PAUSE);
                    let findings = findings(site)?;
                    let backends = site.lab.all_nodes()[0].ctl(&["service", "ps", "web"])?;
                    ensure!(
                        findings.is_empty() && !backends.contains("ejected"),
                        "{findings:#?}\n{backends}"
                    );
                }
                let failures = site.clients.failures_since(start);
                ensure!(failures.is_empty(), "{failures:#?}");
                ensure!(repairs(site) == 0, "an agent has repaired something");
                Ok(())
            }
        }
    }
}

/// Waits for a finding. Beside it, `doctor` may tell what other clients experience, but must blame no other cause.
fn wait_for_finding(site: &Site<'_>, kind: &str, name: &str) -> Result<()> {
    let is_expected = |finding: &Finding| {
        let mut names = finding.place.nodes.iter().chain(&finding.place.endpoints);
        finding.kind == kind && names.any(|named| named == name)
    };
    let misleads = |finding: &Finding| {
        let subject = FindingKind::of(&finding.kind).map(|kind| kind.declaration().subject);
        finding.kind != kind && finding.severity == Severity::Error && subject != Some(Subject::Harm)
    };
    eventually(&format!("doctor finds {kind} at {name}, and no other cause"), TIME_TO_FIND, || {
        sleep(PAUSE);
        let findings = findings(site)?;
        ensure!(findings.iter().any(is_expected) && !findings.iter().any(misleads), "{findings:#?}");
        for Finding { kind, summary, evidence, .. } in findings {
            println!("{kind}: {summary}: {}", evidence.join(" | "));
        }
        Ok(())
    })
}

/// Waits until the clients are well, and `doctor` finds nothing.
pub(super) fn wait_for_quiet(site: &Site<'_>) -> Result<()> {
    site.wait_until_well()?;
    eventually("doctor finds nothing", 4 * READY_TIMEOUT, || {
        let findings = findings(site)?;
        if !findings.is_empty() {
            sleep(PAUSE);
        }
        ensure!(findings.is_empty(), "{findings:#?}");
        Ok(())
    })
}

/// The number of repairs in the agents' logs.
pub(super) fn repairs(site: &Site<'_>) -> usize {
    site.lab.all_nodes().iter().map(|node| node.log().matches(REPAIR).count()).sum()
}

fn findings(site: &Site<'_>) -> Result<Vec<Finding>> {
    Ok(examine(&site.lab.all_nodes()[0])?.1.findings)
}
