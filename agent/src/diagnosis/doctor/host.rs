//! Observes the host.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use nix::sys::statvfs::{FsFlags, statvfs};
use overlay_api::model::{Level, Name, Publish};
use overlay_api::text::Hinted;
use overlay_core::cluster::facts::{Report, Symptom};
use overlay_core::cluster::model::Network;
use overlay_core::config::Config;
use overlay_core::config::SizeLimit;
use overlay_core::containers::names::ResolvConf;
use overlay_core::datapath::firewall::ShutPort;
use overlay_core::diagnosis::doctor::{
    Depth, Disk, FindingKind, HeldPort, HostObservation, Trend, Usage, lack_of_ports, may_lack_ports,
};
use overlayd_cluster::peers::{PortInUse, bound_ports, translated_ports};
use overlayd_kernel::bpf::Observer;
use overlayd_kernel::counters::HostCounters;
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::{clock, firewall};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::containers::gateway;
use crate::datapath::firewall::{judged_ports, of_this_node, open_ports};
use crate::files;
use crate::node::state::{AgentState, MemberHandle};

/// How often a routine asks the host's resolvers, while they answer.
const RESOLVER_INTERVAL: Duration = Duration::from_secs(120);

/// How often a routine reads the host's rules. With kube-proxy, there are many thousand.
const RULES_INTERVAL: Duration = Duration::from_mins(5);

/// How long an observation waits for the table of connections, or for those rules.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Observes the host.
pub(super) struct Host {
    config: Config,
    observer: Arc<Observer>,
    /// The result of [`lost_flows`] at the last observation.
    lost_flows: Option<u64>,
    resolvers_asked: Instant,
    /// What the host's rules did when they were last read, and the time of that.
    rules: Arc<Mutex<Rules>>,
    rules_read_at: Instant,
    counters: HostCounters,
    trend: Trend,
}

/// What the host's rules do to the published ports.
#[derive(Clone, Default)]
struct Rules {
    translated: Vec<PortInUse>,
    /// Each with its service.
    shut: Vec<(Option<Name>, ShutPort)>,
}

impl Host {
    pub(super) fn new(config: &Config, observer: Arc<Observer>) -> Self {
        let lost_flows = lost_flows(&observer);
        let counters = HostCounters::start();
        let mut trend = Trend::default();
        trend.record(&counters.read(), clock::since_boot());
        Self {
            config: config.clone(),
            observer,
            lost_flows,
            resolvers_asked: Instant::now(),
            rules: Arc::default(),
            rules_read_at: Instant::now(),
            counters,
            trend,
        }
    }

    /// Reads the host's counters, and returns their symptoms.
    pub(super) fn count(&mut self) -> Vec<Symptom> {
        let now = clock::since_boot();
        self.trend.record(&self.counters.read(), now);
        self.trend.of_host(now)
    }

    pub(super) async fn observe(
        &mut self,
        state: &Arc<AgentState>,
        before: &Report,
        depth: Depth,
    ) -> HostObservation {
        let state_dir = self.config.state_dir.clone();
        let observer = Arc::clone(&self.observer);
        let intent = state.member.as_ref().map(MemberHandle::intent);
        let open = intent.iter().flat_map(|intent| open_ports(intent, state));
        let open = Vec::from_iter(open.map(|(service, port)| (service.name.clone(), port)));
        let ports: Vec<Publish> = open.iter().map(|(_, port)| *port).collect();
        let Rules { translated, shut } = self.rules(ports.clone(), judged_ports(state), depth).await;
        let of_kernel = tokio::task::spawn_blocking(move || {
            let held_ports = held_ports(&open, [bound_ports(&ports), translated].concat());
            (disk(&state_dir), conntrack(), held_ports, lost_flows(&observer))
        });
        let (of_kernel, (resolvers, failed_lookups), docker) =
            tokio::join!(of_kernel, self.resolvers(before, depth), overlayd_docker::status());
        let (disk, conntrack, held_ports, lost) = of_kernel.unwrap_or_default();
        let is_asked_alone = state.member.is_none() && depth == Depth::Thorough;
        let closed_ports = if is_asked_alone { closed_ports(self.config.clone()).await } else { None };
        let lost_before = std::mem::replace(&mut self.lost_flows, lost);
        HostObservation {
            disk,
            conntrack,
            neighbours: neighbours(state),
            egress_ports: egress_ports(state, conntrack, before, depth).await,
            held_ports,
            closed_ports: closed_ports.unwrap_or_default(),
            shut_ports: shut,
            bypasses_firewall: intent.is_some_and(|intent| intent.level() < Level::EIGHTH),
            overlaps: self.overlaps(state, before, depth).await.unwrap_or_default(),
            resolvers,
            failed_lookups,
            docker,
            lost_flows: lost.zip(lost_before).map_or(0, |(now, before)| now.saturating_sub(before)),
            ..HostObservation::default()
        }
    }

    /// Returns what the host's rules do to the `open` and the `judged` ports. The result of a slow reading goes to the next observation.
    async fn rules(
        &mut self,
        open: Vec<Publish>,
        judged: Vec<(Option<Name>, Publish)>,
        depth: Depth,
    ) -> Rules {
        if depth == Depth::Thorough || self.rules_read_at.elapsed() >= RULES_INTERVAL {
            self.rules_read_at = Instant::now();
            let result = Arc::clone(&self.rules);
            let reading = tokio::spawn(async move {
                let shut = of_this_node(judged.iter().map(|(_, port)| *port).collect());
                let (shut, translated) =
                    tokio::join!(shut, tokio::task::spawn_blocking(move || translated_ports(&open)));
                let with_service =
                    |it: ShutPort| Some((judged.iter().find(|(_, port)| *port == it.port)?.0.clone(), it));
                let shut = shut.into_iter().flatten().filter_map(with_service).collect();
                *result.lock() = Rules { translated: translated.unwrap_or_default(), shut };
            });
            drop(tokio::time::timeout(READ_TIMEOUT, reading).await);
        }
        self.rules.lock().clone()
    }

    /// Returns the networks that overlap a subnet of the host. A host may have thousands of devices, so a routine reads them only
    /// while there is an overlap.
    async fn overlaps(
        &self,
        state: &AgentState,
        before: &Report,
        depth: Depth,
    ) -> Option<Vec<(Name, IpNet)>> {
        let had_any = before.symptoms.iter().any(|symptom| FindingKind::SubnetOverlap.is(&symptom.kind));
        let intent = state.member.as_ref().filter(|_| had_any || depth == Depth::Thorough)?.intent();
        let own = Netlink::open().ok()?.subnets(&self.config).await.ok()?;
        let overlap = |network: &Network| {
            let net = own.iter().find(|net| network.subnets.iter().any(|subnet| subnet.overlaps(net)))?;
            Some((network.name.clone(), *net))
        };
        Some(intent.networks.values().filter_map(overlap).collect())
    }

    /// Tests the host's resolvers, and returns their delays and the symptom of failing look-ups. A host whose file names no
    /// resolver is meant to have none.
    async fn resolvers(
        &mut self,
        before: &Report,
        depth: Depth,
    ) -> (Vec<(IpAddr, Option<Duration>)>, Option<Symptom>) {
        let kinds = [FindingKind::ResolverDead, FindingKind::ResolverSlow];
        let was_faulty = before.symptoms.iter().any(|symptom| kinds.iter().any(|it| it.is(&symptom.kind)));
        let suspects = gateway::suspect_lookups();
        let is_calm = depth == Depth::Routine && !was_faulty && suspects.is_empty();
        if is_calm && self.resolvers_asked.elapsed() < RESOLVER_INTERVAL {
            return (Vec::new(), None);
        }
        self.resolvers_asked = Instant::now();
        let text = files::read(&self.config.resolv_conf, SizeLimit::HOST_FILE).unwrap_or_default();
        if !String::from_utf8_lossy(&text)
            .lines()
            .any(|line| line.contains("nameserver") && !line.starts_with(['#', ';']))
        {
            return (Vec::new(), None);
        }
        gateway::try_resolvers(&ResolvConf::parse(&text, ""), &suspects).await
    }
}

async fn closed_ports(config: Config) -> Option<Vec<Hinted>> {
    let outside = Netlink::open().ok()?.default_devices().await;
    tokio::task::spawn_blocking(move || firewall::closed_ports(&config, &outside)).await.ok()?.ok()
}

fn disk(state_dir: &Path) -> Option<Disk> {
    let found = statvfs(state_dir).ok()?;
    // The agent runs as root, so it may use the reserved blocks.
    let free = if found.files() > 0 && found.files_free() == 0 { 0 } else { found.blocks_free() };
    let [used, size] =
        [found.blocks().saturating_sub(free), found.blocks()].map(|blocks| blocks * found.fragment_size());
    let is_read_only = found.flags().contains(FsFlags::ST_RDONLY);
    Some(Disk { path: state_dir.display().to_string(), space: Usage { used, size }, is_read_only })
}

/// The flows that a full table has evicted while they were in use, or lost while they waited for a slot.
fn lost_flows(observer: &Observer) -> Option<u64> {
    Some(observer.evicted_total().ok()? + observer.shortages().ok()?.displaced)
}

fn conntrack() -> Option<Usage> {
    let read = |name| {
        fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}")).ok()?.trim().parse().ok()
    };
    Some(Usage { used: read("count")?, size: read("max")? })
}

/// Returns how much of the neighbour table the nodes need, and its address family. Each node in one of the host's subnets gets
/// echoes, and so stays a neighbour. Only the first network namespace shows the limit.
fn neighbours(state: &AgentState) -> Option<(Usage, &'static str)> {
    let member = state.member.as_ref()?;
    let intent = member.intent();
    let own = intent.nodes.get(&member.node)?;
    let family = if own.addr.is_ipv4() { "ipv4" } else { "ipv6" };
    let limit = fs::read_to_string(format!("/proc/sys/net/{family}/neigh/default/gc_thresh3")).ok()?;
    let on_link =
        intent.nodes.values().filter(|node| own.underlay.iter().any(|net| net.contains(&node.addr)));
    Some((Usage { used: on_link.count() as u64, size: limit.trim().parse().ok()? }, family))
}

/// Returns the symptom of exhausted source ports. Conntrack may be large, so a routine reads it only during a shortage.
async fn egress_ports(
    state: &AgentState,
    table: Option<Usage>,
    before: &Report,
    depth: Depth,
) -> Option<Symptom> {
    let were_short =
        before.symptoms.iter().any(|symptom| FindingKind::EgressPortsExhausted.is(&symptom.kind));
    let access = state.local.host_access.as_ref().filter(|_| were_short || depth == Depth::Thorough)?;
    if !may_lack_ports(table?.used, access) {
        return None;
    }
    let reading = tokio::task::spawn_blocking(overlayd_kernel::conntrack::ports_in_use);
    let in_use = tokio::time::timeout(READ_TIMEOUT, reading).await.ok()?.ok()?.ok()?;
    lack_of_ports(&in_use, access)
}

fn held_ports(open: &[(Name, Publish)], in_use: Vec<PortInUse>) -> Vec<HeldPort> {
    let held = |PortInUse { protocol, port, holder, .. }| {
        let (service, _) =
            open.iter().find(|(_, it)| it.protocol() == protocol && it.published().contains(port))?;
        Some(HeldPort { service: service.clone(), protocol, port, holder })
    };
    in_use.into_iter().filter_map(held).collect()
}
