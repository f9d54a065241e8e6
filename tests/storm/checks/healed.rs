//! What must hold once a burst has healed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::dns::DnsClient;

use super::watch::{judge_arrivals, read_holders};
use super::{Broken, Watch, doctor, leftovers, members, options, report};
use crate::dice::Dice;
use crate::model::{Answer, Client, Family, Floating, Model, Target};
use crate::site::{Site, router};
use crate::steps::Cluster;

/// How long a cluster may take to become whole.
const HEAL_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of connections about which `policy check` is asked: to published ports, and inside the networks.
const POLICY_CHECKS: usize = 4;

/// Waits until the cluster equals the model. What must hold at all times ends the wait at once.
pub(crate) fn wait_until_whole(
    cluster: &mut Cluster<'_>,
    watch: &Watch,
    dice: &mut Dice,
    progress: &dyn Fn(&str),
) -> Result<()> {
    let (deadline, mut reported) = (Instant::now() + HEAL_TIMEOUT, Instant::now());
    loop {
        cluster.note_time();
        let result = members::check(cluster).and_then(|()| compare(cluster, watch, dice));
        watch.judge(cluster)?;
        match result {
            Err(error) if Instant::now() < deadline => {
                if reported.elapsed() > PROGRESS_INTERVAL {
                    progress(&format!(
                        "# so far, {}",
                        format!("{error:#}").lines().next().unwrap_or_default()
                    ));
                    reported = Instant::now();
                }
            }
            result => return result,
        }
        watch.update(cluster, cluster.model.probes())?;
        std::thread::sleep(RETRY_INTERVAL);
    }
}

fn compare(cluster: &Cluster<'_>, watch: &Watch, dice: &mut Dice) -> Result<()> {
    let (site, model) = (&cluster.site, &cluster.model.healed());
    check_holders(site, model).context(Broken::Holder)?;
    check_packets(site, model)?;
    watch.check_sessions(&cluster.model)?;
    check_names(site, model).context(Broken::Name)?;
    options::check(site, model)?;
    leftovers::check(site, model)?;
    check_verdicts(site, model, dice).context(Broken::PolicyCheck)?;
    doctor::check(site, model)
}

fn check_packets(site: &Site<'_>, model: &Model) -> Result<()> {
    let outcomes = site.traffic.sweep(&site.routes(model, model.probes()));
    let arrivals: Vec<_> =
        outcomes.iter().filter_map(|outcome| Some((outcome.probe, outcome.arrival?))).collect();
    judge_arrivals(model, &arrivals)?;
    let unanswered =
        outcomes.iter().filter(|outcome| !outcome.is_answered && model.must_answer(outcome.probe));
    report(
        Broken::Reachability,
        unanswered.map(|outcome| match outcome.arrival {
            Some(arrival) => format!("{} reaches {}, whose answer is lost", outcome.probe, arrival.server),
            None => format!("{} gets no answer", outcome.probe),
        }),
    )
}

/// Checks that all members name the same holders, that these may have the address, and that the router has been told.
fn check_holders(site: &Site<'_>, model: &Model) -> Result<()> {
    let config = model.config();
    let lists: Vec<_> = model.members().map(|host| read_holders(site, host)).collect::<Result<_>>()?;
    for address in Floating::ALL {
        let mut views = BTreeSet::new();
        for holders in lists.iter().map(|list| list.get(&address)) {
            ensure!(
                holders.is_some() == config.addresses.contains_key(&address),
                "a node lists {address} on {holders:?}"
            );
            views.insert(holders.cloned().unwrap_or_default());
        }
        ensure!(views.len() == 1, "the nodes disagree about {address}: {views:?}");
        let (holders, eligible) = (views.pop_first().unwrap_or_default(), config.eligible_holders(address));
        let is_announced = model.is_announced(address);
        ensure!(is_announced != Answer::from(holders.is_empty()), "{address} is on {holders:?}");
        ensure!(
            eligible.is_empty() || holders.is_subset(&eligible),
            "{address} is on {holders:?}, and not on one of {eligible:?}"
        );
        let is_egress = config.services.values().any(|service| service.egress == Some(address));
        ensure!(holders.len() <= 1 || address == Floating::Bgp && !is_egress, "{address} is on {holders:?}");
        match address {
            Floating::Bgp => {
                let announcers = router::bgp_announcers(&site.hosts());
                ensure!(
                    announcers == holders,
                    "{announcers:?} announce by BGP, but the cluster names {holders:?}"
                );
            }
            Floating::Hook if !holders.is_empty() => {
                let next_hop = router::next_hop(site.external.router(), address.addresses())?;
                ensure!(
                    next_hop.as_ref() == holders.first(),
                    "the hook has led to {next_hop:?}, but the cluster names {holders:?}"
                );
            }
            // Every node serves what a router still sends to it, so the router has to ask again.
            Floating::Arp if holders.is_empty() => {
                for ip in address.addresses().texts() {
                    site.external.router().ip(&format!("neigh flush to {ip}"))?;
                }
            }
            // After a partition, the router may know the other side's holder until the next announcement.
            Floating::Arp => {
                let known = site
                    .external
                    .router()
                    .ip(&format!("neigh show {}", address.addresses().get(Family::V4)))?;
                let mac = known.split_whitespace().skip_while(|word| *word != "lladdr").nth(1);
                if let Some((mac, holder)) = mac.zip(holders.first()) {
                    let link = site.node(*holder).netns().ip("link show eth0")?;
                    ensure!(link.contains(mac), "the router sends {address} to {mac}, and not to {holder}");
                }
            }
            Floating::Hook => {}
        }
    }
    Ok(())
}

fn check_names(site: &Site<'_>, model: &Model) -> Result<()> {
    for asker in model.present().filter(|asker| model.config().admits(asker.host, asker.network)) {
        let gateway = SocketAddr::new(asker.network.gateway().get(Family::V4), 53);
        let client = DnsClient::new(site.container(asker.id)?, gateway, DNS_TIMEOUT)?;
        for lookup in model.lookups(asker) {
            let asked = || format!("{} looks up {}", asker.id, lookup.name);
            let found =
                client.addresses(&format!("{}.overlay.internal.", lookup.name)).with_context(asked)?;
            let found: BTreeSet<IpAddr> = found.into_iter().map(IpAddr::from).collect();
            let at_least = |answer| {
                lookup.addresses.iter().filter(|(_, it)| *it >= answer).map(|(address, _)| *address).collect()
            };
            let (required, allowed): (BTreeSet<_>, BTreeSet<_>) =
                (at_least(Answer::Yes), at_least(Answer::Maybe));
            ensure!(
                required.is_subset(&found) && found.is_subset(&allowed),
                "{}, and gets {found:?} for {allowed:?}",
                asked()
            );
        }
    }
    Ok(())
}

/// Asks `policy check` about some connections on each way into a container. The packets have agreed with the model already.
fn check_verdicts(site: &Site<'_>, model: &Model, dice: &mut Dice) -> Result<()> {
    let probes = if model.config().policies.is_empty() { Vec::new() } else { model.probes() };
    let questions = probes.into_iter().filter_map(|probe| Some((probe, model.verdict(probe)?)));
    let (to_ports, inside): (Vec<_>, Vec<_>) =
        questions.partition(|(probe, _)| matches!(probe.target, Target::Port(..)));
    for (probe, is_allowed) in
        [to_ports, inside].into_iter().flat_map(|all| dice.sample(all, POLICY_CHECKS)).collect::<Vec<_>>()
    {
        let host = dice
            .choose(model.members().filter(|host| model.older_node != Some(*host)))
            .context("no member")?;
        let from = match probe.client {
            Client::Container(id) => id.to_string(),
            Client::Host(_) => "host".to_owned(),
            Client::Visitor(visitor) => visitor.addresses().get(probe.family).to_string(),
            Client::Bridged | Client::Forger => continue,
        };
        let to = format!("{}/{}", model.destination(probe), probe.protocol);
        let output = site.node(host).ctl_output(&["policy", "check", &from, &to, "--format", "json"])?;
        let said = || String::from_utf8_lossy(&[&*output.stdout, &*output.stderr].concat()).into_owned();
        ensure!(
            !output.stdout.is_empty() && output.status.success() == is_allowed,
            "{host} says about {probe}: {}",
            said()
        );
    }
    Ok(())
}
