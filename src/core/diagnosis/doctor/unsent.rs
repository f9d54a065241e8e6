//! Makes a symptom of connections that never leave their container, so that no data path sees them.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use overlay_api::model::Endpoint;
use overlay_api::{Trace, TraceQuery, TraceStage, TraceVerdict};

use super::kinds::FindingKind;
use super::symptoms::symptom;
use crate::cluster::facts::Symptom;

/// The number of servers with stuck connections above which a container counts as a scanner.
const MAX_STUCK_SERVERS: usize = 4;

/// The connections that a container fails to send.
#[derive(Debug, Default)]
pub struct Unsent {
    /// The container's connections that have repeated their SYN, with their own addresses and their servers.
    pub stuck: Vec<(IpAddr, SocketAddr)>,
    /// Whether its kernel has no port left for a new one.
    pub lacks_ports: bool,
}

impl Unsent {
    /// The trace that shows whether the endpoint's stuck connections leave it.
    pub fn trace(&self, endpoint: &Endpoint) -> Option<TraceQuery> {
        let own = self.stuck.iter().filter(|(source, _)| endpoint.addresses().any(|own| own == *source));
        let servers: BTreeSet<_> = own.map(|(_, server)| *server).collect();
        servers
            .first()
            .filter(|_| servers.len() <= MAX_STUCK_SERVERS)
            .map(|server| TraceQuery { from: endpoint.id.to_string(), to: server.to_string() })
    }

    /// The symptom, given the result of that trace.
    pub fn symptom(&self, endpoint: &Endpoint, trace: Option<&Trace>) -> Option<Symptom> {
        let stays_inside = |trace: &&Trace| {
            trace
                .steps
                .iter()
                .any(|step| step.stage == TraceStage::Send && step.verdict == TraceVerdict::Failed)
        };
        let (evidence, hint) = match trace.filter(stays_inside) {
            _ if self.lacks_ports => (
                format!("{} has no port left for a new connection", endpoint.name),
                "look at net.ipv4.ip_local_port_range and ip_local_reserved_ports in the container, and at `ss -s` there",
            ),
            Some(trace) => (
                format!("its connections keep repeating their SYN; a trace just now: {}", trace.summary),
                "look at the firewall, the routes and the VPN in the container, and at whether that address still exists",
            ),
            None => return None,
        };
        let texts = ["connections do not leave a container", "the programs in that container", hint];
        let (evidence, endpoints) = (vec![evidence], vec![endpoint.name.to_string()]);
        Some(Symptom { evidence, endpoints, ..symptom(FindingKind::ConnectionsUnsent, texts) })
    }
}
