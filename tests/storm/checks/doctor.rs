//! The findings of `doctor` in a cluster without faults.

use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_harness::eventually;
use serde::Deserialize;
use serde_json::Value;

use super::{Broken, report};
use crate::model::{
    Answer, Container, ContainerId, Floating, HARM_MEMORY, Host, Model, PortMode, ServiceName, Victim,
};
use crate::site::Site;

/// Each run of `doctor` keeps all agents busy.
const SILENCE_INTERVAL: Duration = Duration::from_secs(5);

/// What the storm reads of a finding.
#[derive(Deserialize)]
struct Finding {
    kind: String,
    summary: String,
    place: Place,
}

#[derive(Deserialize)]
struct Place {
    nodes: Vec<Host>,
    service: Option<ServiceName>,
    endpoints: Vec<String>,
}

/// Checks that `doctor` finds only what the operator has asked for, or what the last minutes have done at that place.
pub(super) fn check(site: &Site<'_>, model: &Model) -> Result<()> {
    expect_only(site, model, true)
}

/// Waits until `doctor` finds only what the operator has asked for.
pub(crate) fn wait_for_silence(site: &Site<'_>, model: &Model) -> Result<()> {
    let attempt = || expect_only(site, model, false).inspect_err(|_| std::thread::sleep(SILENCE_INTERVAL));
    eventually("doctor forgets the storm", HARM_MEMORY, attempt)
}

fn expect_only(site: &Site<'_>, model: &Model, with_past: bool) -> Result<()> {
    let output = site.node(model.config().managers()[0]).ctl_output(&["doctor", "--format", "json"])?;
    let diagnosis: Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("doctor: {output:?}"))?;
    let list = |key: &str| diagnosis[key].as_array().cloned().unwrap_or_default();
    let unexpected = list("findings").into_iter().filter(|finding| !is_explained(model, finding, with_past));
    report(Broken::Doctor, unexpected.chain(list("unexamined")).map(|finding| finding.to_string()))
}

/// Whether the model has a cause for a finding at its place. An upgrade promises nothing about the findings of the last release.
pub(crate) fn is_explained(model: &Model, finding: &Value, with_past: bool) -> bool {
    Finding::deserialize(finding).is_ok_and(|finding| {
        model.older_node.is_some_and(|older| finding.place.nodes == [older])
            || is_asked_for(model, &finding)
            || with_past && is_of_the_past(model, &finding)
    })
}

/// Whether the faults or the denied probes of the last minutes may have caused the finding.
fn is_of_the_past(model: &Model, Finding { kind, place, .. }: &Finding) -> bool {
    let has_suffered = |victim| model.may_have_suffered(victim);
    let each_container = |is_right: &dyn Fn(ContainerId) -> bool| {
        let id = |name: &String| Some(ContainerId(name.strip_prefix('c')?.parse().ok()?));
        // The endpoint of an exposed network has the name of its host, and sends the probes of all who enter there.
        let is_exposure =
            |name: &str| model.config().exposed.keys().any(|(host, _)| name == format!("host-{host}"));
        !place.endpoints.is_empty()
            && place.endpoints.iter().all(|name| id(name).map_or_else(|| is_exposure(name), is_right))
    };
    match kind.as_str() {
        "connections_fail" | "outside_unanswered" => {
            each_container(&|id| has_suffered(Victim::Client(id, place.service)))
        }
        "clients_unanswered" | "connections_stall" | "packets_dropped" => {
            each_container(&|id| has_suffered(Victim::Party(id)))
        }
        "clients_shut_out" | "published_port_fails" => {
            place.service.map(Victim::Port).is_some_and(has_suffered)
        }
        "packet_loss" => place.nodes.iter().copied().map(Victim::Host).any(has_suffered),
        // The model does not know the addresses of exposures.
        "address_reused" => each_container(&|id| {
            model.containers.get(&id).is_some_and(|container| {
                model.config().routes.contains_key(&container.network)
                    || container.addresses.0.iter().any(|address| model.first_users.get(address) != Some(&id))
            })
        }),
        // The storm removes such a container as soon as it has seen the finding.
        "endpoint_evicted" => {
            place.nodes.iter().all(|host| model.config().is_ephemeral(*host))
                && each_container(&|id| !model.containers.contains_key(&id))
        }
        _ => false,
    }
}

/// Whether the configuration itself has the flaw that the finding names.
fn is_asked_for(model: &Model, Finding { kind, summary, place }: &Finding) -> bool {
    let config = model.config();
    let each_node = |is_right: &dyn Fn(Host) -> bool| {
        !place.nodes.is_empty() && place.nodes.iter().copied().all(is_right)
    };
    // Only the summary names a floating IP.
    let is_named = |address: &Floating| summary.contains(&format!("floating IP {address}"));
    let mut addresses = config.addresses.keys().copied().filter(is_named);
    let permanent = config.members.values().filter(|member| !member.is_ephemeral).count();
    let has_host_mode = config.services.values().any(|service| service.publish == Some(PortMode::Host));
    let is_ignored = |container: &Container| {
        let of_service = container.service.and_then(|name| config.services.get(&name)?.constraint);
        !config.admits(container.host, container.network) || !config.meets(container.host, of_service)
    };
    match kind.as_str() {
        "constraint_unmet" => each_node(&|host| {
            config.exposed.keys().any(|(at, network)| *at == host && !config.admits(host, *network))
                || model.present().any(|container| container.host == host && is_ignored(container))
        }),
        "node_unknown" => {
            each_node(&|host| config.members.get(&host).is_some_and(|member| member.is_unknown))
        }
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
