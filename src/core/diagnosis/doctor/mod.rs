//! Finds out what is wrong in a cluster, and names each cause once.
//!
//! Each agent observes its host, its endpoints and some of its paths, and makes a [`Report`] of them. [`diagnose`] makes findings
//! of the reports of all nodes: of those that gossip has brought, or of fresh ones if `overlayctl doctor` asks.
//!
//! | module | does |
//! |---|---|
//! | `kinds` | declares each kind of finding: its code, its severity, its meaning, and what it hides |
//! | `agent`, `host`, `surroundings`, `endpoints` | make symptoms of what one node observes |
//! | `harm`, `unsent` | make symptoms of the connections that fail |
//! | `drops`, `multicast` | make symptoms of the packets that keep being dropped |
//! | `shut_out` | makes symptoms of the rules that keep all clients from a published port |
//! | `bandwidth` | makes symptoms of the bandwidth limits that harm connections |
//! | `flaps` | finds the paths that keep failing for seconds |
//! | `counters` | makes symptoms of the kernel's counters that keep growing |
//! | `egress_ports` | makes a symptom of source ports that run out towards a server outside |
//! | `lookups` | makes a symptom of the names that the host's resolvers fail at |
//! | `neighbours`, `routes` | make symptoms of a host's wrong neighbour entries, and of its routes that overlap a network |
//! | `stale` | makes symptoms of missed policies, and of addresses that a node may take for a former container's |
//! | `stalls` | makes symptoms of the connections that stall after their handshake |
//! | `majority` | tells a lost majority of the managers from one that is late |
//! | `readiness` | says what of that keeps the node from being ready |
//! | `probing` | chooses the paths that a node probes, and judges the measurements |
//! | `history` | dates symptoms, and chooses those that the node announces |
//! | `examination` | holds what is known about all nodes |
//! | `absent` | finds agents and hosts that do not answer |
//! | `paths`, `blame` | find faults between nodes, and the place that explains them |
//! | `symptoms` | merges the symptoms that several nodes have |
//! | `settings` | finds full subnets and devices with a small MTU |
//! | `constraints` | finds unknown nodes, and endpoints that are ignored because of a constraint |
//! | `labels` | finds labels of options whose values are wrong |
//! | `announced` | finds endpoints without a grant, shared names and too large labels |
//! | `split_data` | finds services of Compose that keep separate data on several hosts |
//! | `outdated` | finds containers of an earlier release |
//! | `projects` | finds the services of projects that are down, or run too few or too many containers |
//! | `spares` | finds the spares that stand in, and those that could not |
//! | `versions` | finds agents that do not support the cluster's level |
//! | `clear_text` | finds public addresses in a cluster that does not encrypt |
//! | `text` | names, lists and limits for texts |
//!
//! [`Report`]: crate::cluster::facts::Report

mod absent;
mod agent;
mod announced;
mod bandwidth;
mod blame;
mod clear_text;
mod constraints;
mod counters;
mod drops;
mod egress_ports;
mod endpoints;
mod examination;
mod flaps;
mod floating;
mod harm;
mod history;
mod host;
mod kinds;
mod labels;
mod lookups;
mod majority;
mod multicast;
mod neighbours;
mod outdated;
mod paths;
mod probing;
mod projects;
mod readiness;
mod routes;
mod settings;
mod shut_out;
mod spares;
mod split_data;
mod stale;
mod stalls;
mod surroundings;
mod symptoms;
#[cfg(test)]
mod tests;
mod text;
mod unsent;
mod versions;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use self::absent::{Absence, Absent};
pub use self::agent::{AgentObservation, Certificate, ManagerContact};
pub use self::announced::AnnouncedFaults;
pub use self::bandwidth::{Policer, Saturation};
pub use self::counters::{AGENT_STALLED, Counters, Trend, UPTIME};
pub use self::drops::drop_symptoms;
pub use self::egress_ports::{PortPool, lack_of_ports, may_lack_ports};
pub use self::endpoints::{EndpointObservation, Interface, Listener, without_egress_ip};
pub use self::examination::Examination;
use self::examination::Paths;
pub use self::flaps::Flaps;
pub use self::harm::{Complaint, Scene, is_cured};
pub use self::history::History;
pub use self::host::{Disk, HeldPort, HostObservation, Usage};
pub use self::kinds::{FindingKind, KindDeclaration, Subject};
pub use self::lookups::{LookupFailure, LookupLog, PastLookup, ResolverTrial, SLOW_REPLY};
pub use self::majority::{LOST_MAJORITY_HINT, NO_AGREEMENT_HINT, is_majority_lost};
pub use self::multicast::multicast_symptoms;
pub use self::neighbours::PermanentNeighbour;
pub use self::probing::{BURST, Depth, SAMPLE, clock_ahead, loss_percent, peers_to_probe};
pub use self::readiness::{FactsProgress, Progress};
pub use self::routes::{HostRoute, SubnetUse};
pub use self::shut_out::shut_out_symptoms;
pub use self::stale::reuse_symptoms;
pub use self::stalls::{AcceptQueue, Container, PINGS, Phase, Reach, TcpSocket, Watch, next_turns};
pub use self::surroundings::{DeadEnd, Surroundings};
pub use self::symptoms::of_lone_host;
pub(crate) use self::text::list;
pub use self::unsent::Unsent;
use overlay_api::Finding;
use overlay_api::model::NodeId;

use crate::cluster::facts::{Report, View};
use crate::cluster::intent::Intent;

/// The faults of the cluster, the worst first.
pub fn diagnose(examination: &Examination<'_>) -> Vec<Finding> {
    let mut of_settings = settings::findings(examination);
    of_settings.extend(constraints::findings(examination));
    of_settings.extend(labels::findings(examination));
    of_settings.extend(floating::findings(examination));
    of_settings.extend(outdated::findings(examination));
    of_settings.extend(spares::findings(examination));
    of_settings.extend(versions::finding(examination));
    of_settings.extend(clear_text::finding(examination));
    of_settings.extend(examination.announced.findings());
    let paths = examination.paths();
    let absent = absent::find(examination, &paths);
    explain(examination, paths, &absent, of_settings)
}

/// The faults as the node `me` finds them, whose agent is stopped or frozen. Without gossip's facts, only the others' reports count.
pub fn diagnose_without_agent(
    me: NodeId,
    is_frozen: bool,
    intent: &Intent,
    reports: &BTreeMap<NodeId, Report>,
    now: u64,
) -> Vec<Finding> {
    let view = &View::default();
    let announced = &AnnouncedFaults::default();
    let alive = &BTreeSet::new();
    let examination = Examination { me, intent, view, announced, alive, is_settled: false, reports, now };
    let paths = examination.paths();
    let mut absent = absent::find(&examination, &paths);
    let since = absent.get(&me).and_then(|(_, since)| *since);
    absent.insert(me, (if is_frozen { Absence::Frozen } else { Absence::Stopped }, since));
    explain(&examination, paths, &absent, Vec::new())
}

fn explain(
    examination: &Examination<'_>,
    paths: Paths,
    absent: &Absent,
    of_settings: Vec<Finding>,
) -> Vec<Finding> {
    let mut findings = absent::findings(examination, absent);
    findings.extend(paths::findings(examination, paths, absent));
    neighbours::hide_effects(examination, absent, &mut findings);
    findings.extend(of_settings);
    symptoms::add_findings(examination, absent, &mut findings);
    let mut findings = [projects::findings(examination, absent, &findings), findings].concat();
    absent::defer_hints(examination, absent, &mut findings);
    // These come before other errors, the last one first: an outdated intent or address makes much else look broken.
    let first = [
        FindingKind::AddressChanged,
        FindingKind::ManagersReplaced,
        FindingKind::ServiceDown,
        FindingKind::ManagerBehind,
    ];
    findings.sort_by_key(|finding| {
        Reverse((finding.severity, first.iter().position(|kind| kind.is(&finding.kind))))
    });
    findings.into_iter().map(text::printable).collect()
}
