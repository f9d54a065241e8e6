//! The findings of `doctor` in a cluster without faults.

use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_harness::eventually;
use serde_json::Value;

use super::{Broken, report};
use crate::model::{Answer, Floating, Model, PortMode};
use crate::site::Site;

/// The findings that tell of the last minutes. The faults of a burst cause them, and so do the probes that are denied. They must
/// end when the storm does.
const OF_THE_PAST: [&str; 10] = [
    "clients_shut_out",
    "clients_unanswered",
    "connections_fail",
    "published_port_fails",
    "outside_unanswered",
    "connections_stall",
    "packets_dropped",
    "packet_loss",
    "address_reused",
    "endpoint_evicted",
];

/// How long these findings may outlast the storm. A node remembers failed connections for five minutes, and the manual allows
/// its findings a delay of two.
const SILENCE_TIMEOUT: Duration = Duration::from_mins(5 + 2);
/// Each run of `doctor` keeps all agents busy.
const SILENCE_INTERVAL: Duration = Duration::from_secs(5);

/// Checks that `doctor` finds only what the operator has asked for, or what the burst has done.
pub(super) fn check(site: &Site<'_>, model: &Model) -> Result<()> {
    expect_only(site, model, &OF_THE_PAST)
}

/// Waits until `doctor` finds only what the operator has asked for.
pub(crate) fn wait_for_silence(site: &Site<'_>, model: &Model) -> Result<()> {
    let attempt = || expect_only(site, model, &[]).inspect_err(|_| std::thread::sleep(SILENCE_INTERVAL));
    eventually("doctor forgets the storm", SILENCE_TIMEOUT, attempt)
}

fn expect_only(site: &Site<'_>, model: &Model, tolerated: &[&str]) -> Result<()> {
    let output = site.node(model.config().managers()[0]).ctl_output(&["doctor", "--format", "json"])?;
    let diagnosis: Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("doctor: {output:?}"))?;
    let list = |key: &str| diagnosis[key].as_array().cloned().unwrap_or_default();
    let is_expected = |finding: &Value| {
        finding["kind"].as_str().is_some_and(|kind| tolerated.contains(&kind) || is_asked_for(model, kind))
    };
    let unexpected =
        list("findings").into_iter().filter(|finding| !is_expected(finding)).chain(list("unexamined"));
    report(Broken::Doctor, unexpected.map(|finding| finding.to_string()))
}

/// Whether the configuration itself has the flaw that this kind of finding names.
fn is_asked_for(model: &Model, kind: &str) -> bool {
    let config = model.config();
    let mut addresses = config.addresses.keys().copied();
    let permanent = config.members.values().filter(|member| !member.is_ephemeral).count();
    let has_host_mode = config.services.values().any(|service| service.publish == Some(PortMode::Host));
    match kind {
        "constraint_unmet" => {
            config.exposed.keys().any(|(host, network)| !config.admits(*host, *network))
                || model.present().any(|container| {
                    let of_service =
                        container.service.and_then(|name| config.services.get(&name)?.constraint);
                    !config.admits(container.host, container.network)
                        || !config.meets(container.host, of_service)
                })
        }
        "node_unknown" => config.members.values().any(|member| member.is_unknown),
        "address_unannounced" => addresses.any(|address| model.is_announced(address) != Answer::Yes),
        "address_impaired" => {
            addresses.any(|address| has_host_mode || config.eligible_holders(address).is_empty())
        }
        "address_without_standby" => addresses.any(|address| {
            has_host_mode
                || config.eligible_holders(address).len() < 2
                || address != Floating::Arp && permanent < 3
        }),
        _ => false,
    }
}
