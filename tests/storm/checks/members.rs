//! What the managers say of each node. Where the manual allows two outcomes, the model learns here which one has come about.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::Broken;
use crate::model::{Answer, Host, LEVEL, LockedOut, Member};
use crate::steps::{Cluster, NetworkStep, Step};

/// What an ephemeral worker logs when no manager lets it return, and when one has.
const REFUSED: &str = "this worker cannot join again yet";
const RETURNED: &str = "this ephemeral worker had been removed, and has joined again";
/// What its status says when it cannot even ask.
const DISTRUSTED: &str = "trust different CAs";

/// Checks that all members are ready, agree, and are as the operator has left them.
pub(super) fn check(cluster: &mut Cluster<'_>) -> Result<()> {
    compare(cluster).context(Broken::Membership)
}

fn compare(cluster: &mut Cluster<'_>) -> Result<()> {
    let manager = cluster.model.config().managers()[0];
    let rows = cluster.site.node(manager).node_rows()?;
    let listed: BTreeSet<_> = Host::ALL
        .into_iter()
        .filter(|host| rows.iter().any(|row| row.hostname == host.to_string()))
        .collect();
    for host in Host::ALL {
        learn_lockout(cluster, host, listed.contains(&host))?;
    }
    let members: BTreeSet<_> = cluster.model.members().collect();
    ensure!(listed == members && rows.len() == members.len(), "{manager} lists {listed:?} for {members:?}");
    let mut versions = BTreeSet::new();
    for host in &members {
        let status = cluster.site.node(*host).status()?;
        ensure!(status.ready, "{host} waits for {:?}", status.waiting_for);
        let encryption = if cluster.model.config().is_encrypted { "on" } else { "off" };
        ensure!(
            json!(status.encryption) == encryption,
            "encryption is {:?} on {host}\n{}",
            status.encryption,
            cluster.site.ctl(manager, "cluster encryption")?
        );
        let level = status.level.map_or(0, |level| level.0);
        let is_raised = cluster.model.is_raised;
        ensure!(
            level == LEVEL && is_raised != Answer::No || level == LEVEL - 1 && is_raised != Answer::Yes,
            "{host} is at level {level}"
        );
        versions.insert(status.intent_version);
    }
    ensure!(versions.len() == 1, "the nodes have the versions {versions:?}");
    for host in members {
        let node = cluster.site.json(manager, &format!("node inspect {host}"))?;
        let found = read_member(node.get(0).unwrap_or(&node))?;
        learn_unknown(cluster, host, found);
        let expected = cluster.model.config().members[&host];
        ensure!(found == expected, "{host} is {found:?}, and should be {expected:?}");
        learn_evictions(cluster, host)?;
    }
    Ok(())
}

fn read_member(node: &Value) -> Result<Member> {
    let labels = &node["labels"];
    Ok(Member {
        is_manager: !node["manager"].is_null(),
        is_ephemeral: !labels["overlay.ephemeral"].is_null(),
        zone: serde_json::from_value(labels["zone"].clone())?,
        availability: serde_json::from_value(node["availability"].clone())?,
        is_unknown: !labels["overlay.unknown"].is_null(),
    })
}

/// An ephemeral worker stays out if it has expired while the token, the CA or the managers were replaced.
fn learn_lockout(cluster: &mut Cluster<'_>, host: Host, is_listed: bool) -> Result<()> {
    let Cluster { site, model } = cluster;
    if is_listed {
        if let Some(worker) = model.locked_out.remove(&host) {
            model.change(|config| _ = config.members.insert(host, worker.member));
        }
    } else if model.may_have_expired(host) && (model.has_new_token || model.burst.has_new_trust) {
        let log = site.node(host).log();
        let needs_only_token = !model.burst.has_new_trust;
        let is_distrusted = site.node(host).status()?.waiting_for.iter().any(|it| it.contains(DISTRUSTED));
        ensure!(
            is_distrusted || log.rfind(REFUSED) > log.rfind(RETURNED),
            "{host} has not tried to return yet"
        );
        model.locked_out.insert(host, LockedOut { member: model.config().members[&host], needs_only_token });
        model.change(|config| _ = config.members.remove(&host));
    }
    Ok(())
}

/// A recovery may lose what was said of a worker that has expired. That worker must then be unknown.
fn learn_unknown(cluster: &mut Cluster<'_>, host: Host, found: Member) {
    let model = &mut cluster.model;
    let expected = model.config().members[&host];
    if found.is_unknown && !expected.is_unknown && expected.is_ephemeral && model.burst.has_new_trust {
        let unknown = Member { is_unknown: true, zone: found.zone, ..expected };
        model.change(|config| _ = config.members.insert(host, unknown));
    }
}

/// An endpoint of a worker that has expired loses its interface if another node has been granted its address meanwhile.
fn learn_evictions(cluster: &mut Cluster<'_>, host: Host) -> Result<()> {
    if !cluster.model.may_have_expired(host) {
        return Ok(());
    }
    let endpoints = cluster.site.node(host).endpoints()?;
    let is_reported = |cluster: &Cluster<'_>, name: &str| {
        let findings = String::from_utf8(cluster.site.node(host).ctl_output(&["doctor"])?.stdout)?;
        anyhow::Ok(findings.contains(&format!("{name} had ")))
    };
    for ((exposing, network), admits_partner) in cluster.model.config().exposed.clone() {
        if exposing == host && !endpoints.contains(&format!("{network}/host-{host}")) {
            ensure!(
                is_reported(cluster, &format!("host-{host}"))?,
                "{host} has lost {network} without a word"
            );
            cluster.model.change(|config| _ = config.exposed.remove(&(host, network)));
            // As the finding's hint says.
            Step::Network(NetworkStep::Expose { host, network, admits_partner }).run(cluster)?;
        }
    }
    for container in
        cluster.model.present().filter(|container| container.host == host).copied().collect::<Vec<_>>()
    {
        if !endpoints.contains(&format!("{}/{}", container.network, container.id)) {
            // The finding ends with the container's namespace.
            let is_logged = cluster.model.burst.rebooted.contains(&host)
                && cluster.site.node(host).log().lines().any(|line| {
                    line.contains("given away") && line.contains(&format!("name={} ", container.id))
                });
            ensure!(
                is_logged || is_reported(cluster, &container.id.to_string())?,
                "{host} has lost {} without a word",
                container.id
            );
            cluster.remove_container(container.id);
        }
    }
    Ok(())
}
