//! Makes symptoms of the harm that clients have seen, and chooses the trace that looks for its cause.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_api::model::{Endpoint, EndpointId, NodeId, Protocol};
use overlay_api::{Trace, TraceQuery, TraceVerdict};

use super::kinds::FindingKind;
use super::symptoms::symptom;
use super::text::list;
use crate::cluster::facts::{Symptom, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Service};
use crate::cluster::shared::SharedMap;
use crate::datapath::attempts::{AttemptOutcome, FailingTarget, FailureWindow, Subject, Way, publisher};

/// The cluster state from which symptoms take the names of endpoints and services.
#[derive(Clone, Copy)]
pub struct Scene<'a> {
    /// This node.
    pub me: NodeId,
    /// The intent.
    pub intent: &'a Intent,
    /// The facts.
    pub view: &'a View,
    /// The endpoints on this node.
    pub attachments: &'a SharedMap<EndpointId, Attachment>,
    /// The time of the host's boot, since the Unix epoch.
    pub boot: Duration,
}

/// The symptom of a failing target, with the trace that looks for its cause.
pub struct Complaint {
    /// The symptom.
    pub symptom: Symptom,
    /// A trace like the connections that fail.
    pub trace: Option<TraceQuery>,
    /// The backend to which its packet must go, if it is for a published port.
    pub backend: Option<EndpointId>,
}

impl Complaint {
    /// Adds the result of its trace.
    pub fn add_trace(&mut self, Trace { verdict, summary, hint, .. }: &Trace) {
        let advice =
            hint.as_ref().filter(|_| *verdict == TraceVerdict::Failed).map(|hint| format!("; {hint}"));
        if *verdict != TraceVerdict::Unknown {
            let line = format!("a trace just now: {summary}{}", advice.unwrap_or_default());
            self.symptom.evidence.insert(self.symptom.evidence.len().min(1), line);
        }
    }
}

/// Whether a trace shows that a failing target has recovered. One packet proves that only where all had failed.
pub fn is_cured(failing_target: &FailingTarget, trace: &Trace) -> bool {
    let FailingTarget { failures, target, .. } = failing_target;
    // The packet of a trace does not take the way between a client outside and the nodes.
    let is_like_theirs = target.way != Way::Ingress || failures.latest.outcome == AttemptOutcome::Refused;
    trace.verdict == TraceVerdict::Ok
        && is_like_theirs
        && failures.failed() - failures.late() == failures.attempts()
}

impl<'a> Scene<'a> {
    /// Describes a failing target, unless its subject is gone.
    pub fn complaint(&self, failing_target: &FailingTarget) -> Option<Complaint> {
        let mut complaint = match failing_target.subject {
            Subject::Service(id) => self.at_ingress(self.intent.services.get(&id)?, failing_target),
            Subject::Endpoint(id) => {
                let endpoint = &self.attachments.get(&id)?.endpoint;
                let mut complaint = match failing_target.target.way {
                    Way::Served | Way::Published => self.at_server(endpoint, failing_target),
                    _ => self.at_client(endpoint, failing_target),
                };
                complaint.symptom.endpoints = vec![endpoint.name.to_string()];
                let drops = failing_target.drops.iter().filter(|(reason, _)| is_telling(reason));
                let dropped = |(reason, count): &(_, u64)| {
                    format!("packets of {} that were dropped so far: {count} ({reason})", endpoint.name)
                };
                complaint.symptom.evidence.extend(drops.map(dropped));
                complaint
            }
        };
        complaint.symptom.since = failing_target.failures.since.map(|since| (self.boot + since).as_secs());
        Some(complaint)
    }

    fn at_server(
        &self,
        endpoint: &Endpoint,
        FailingTarget { target, failures, is_ejected, .. }: &FailingTarget,
    ) -> Complaint {
        let service = self.intent.service_of(endpoint);
        let port = target.port;
        let is_published = target.way == Way::Published;
        let server = service.map_or("a container".to_owned(), |it| format!("a backend of {}", it.name));
        let clients = if is_published { "clients outside" } else { "other containers" };
        let text = format!("{server} fails {clients} on port {port}");
        let name = |address: &IpAddr| match self.endpoint_at(endpoint, *address).filter(|_| !is_published) {
            Some((_, client)) => client.name.to_string(),
            None => address.to_string(),
        };
        let hint = "the packets arrive in the container: look at its firewall, its routes or its VPN, and whether its program accepts connections";
        let mut symptom =
            symptom(FindingKind::ClientsUnanswered, [&text, &format!("{clients} that get there"), hint]);
        let victims = list(&Vec::from_iter(failures.clients.iter().map(name)));
        symptom.evidence =
            vec![format!("at {}, {}; they came from {victims}", endpoint.name, figures(failures))];
        let name = &endpoint.name;
        symptom.evidence.extend(service.map(|_| match is_ejected {
            true => format!("{name} is ejected on port {port}: for a while, new clients go to its siblings"),
            false => format!(
                "{name} is not ejected: it may only ban these clients, most of its attempts succeed, or its siblings fare no better"
            ),
        }));
        symptom.service = service.map(|it| it.name.to_string());
        let client = failures.latest.client;
        let trace = if is_published {
            service.and_then(|service| self.published_at(service, port)).map(|to| query(&client, to))
        } else {
            self.endpoint_at(endpoint, client).map(|(_, client)| query(&client.id, failures.latest.server))
        };
        Complaint { symptom, trace, backend: Some(endpoint.id).filter(|_| is_published) }
    }

    fn at_client(
        &self,
        client: &Endpoint,
        FailingTarget { target, failures, outside_answers, .. }: &FailingTarget,
    ) -> Complaint {
        let asked = failures.latest.server;
        let server = self.endpoint(failures.latest.backend).or_else(|| self.endpoint_at(client, asked.ip()));
        let vip = self.intent.service_with_vip(client.network, asked.ip());
        let name = vip.map(|it| &it.name).or(server.map(|(_, it)| &it.name));
        let to = name.map_or(asked.to_string(), |name| format!("{name}:{}", asked.port()));
        let hint = match failures.latest.outcome {
            AttemptOutcome::Ignored => {
                "the answers arrive in the client: look at its firewall, its routes and its rp_filter"
            }
            AttemptOutcome::Refused if vip.is_some() && server.is_none() => {
                "if a backend's node is down, bring that back first; otherwise `overlayctl service ps` shows why none takes clients"
            }
            _ if target.way == Way::Outside => {
                "try the same from the host; if that fails too, look at the server, the router and the firewalls on the way"
            }
            _ => {
                "`overlayctl doctor` traces such a connection; look at the server's program, and at the firewalls and routes in both containers"
            }
        };
        let (kind, text) = match target.way {
            Way::Outside => (FindingKind::OutsideUnanswered, "connections to the outside fail".to_owned()),
            _ => (FindingKind::ConnectionsFail, format!("connections to {to} fail")),
        };
        let mut symptom = symptom(kind, [&text, "the programs in that container", hint]);
        if target.way == Way::Outside {
            symptom.severity =
                kind.severity_unless(*outside_answers || failures.latest.outcome == AttemptOutcome::Refused);
        }
        symptom.evidence = vec![format!("from {} to {to}, {}", client.name, figures(failures))];
        symptom.service = vip.or_else(|| publisher(self.intent, asked)).map(|it| it.name.to_string());
        (symptom.towards, symptom.servers) =
            server.iter().map(|(node, it)| (*node, it.name.to_string())).unzip();
        // A node that is down has no endpoints in the view, but keeps its addresses.
        let block = self.intent.block_of(client.network, asked.ip()).filter(|_| server.is_none());
        symptom.towards.extend(block.map(|block| block.node));
        let address = server.and_then(|(_, it)| it.addresses().find(|it| it.is_ipv4() == asked.is_ipv4()));
        let trace = query(&client.id, SocketAddr::new(address.unwrap_or(asked.ip()), asked.port()));
        Complaint { symptom, trace: Some(trace), backend: None }
    }

    fn at_ingress(
        &self,
        service: &Service,
        FailingTarget { target, failures, .. }: &FailingTarget,
    ) -> Complaint {
        let name = &service.name;
        let port = target.port;
        let (text, hint) = match failures.latest.outcome {
            AttemptOutcome::Refused => (
                format!("the clients of port {port} find no backend of {name}"),
                format!(
                    "if a backend's node is down, bring that back first; otherwise `overlayctl service ps {name}` shows why none takes clients"
                ),
            ),
            _ => (
                format!("clients of {name} on port {port} miss the answer"),
                format!(
                    "they ask again, so their packets arrive here; look at the backends, at the routes and firewalls towards the \
                     clients, and try `overlayctl service update {name} --return ingress`"
                ),
            ),
        };
        let mut symptom =
            symptom(FindingKind::PublishedPortFails, [&text, &format!("the clients of {name}"), &hint]);
        symptom.evidence = vec![format!(
            "{}; they came from {}",
            figures(failures),
            list(&Vec::from_iter(&failures.clients))
        )];
        symptom.service = Some(name.to_string());
        let server = self.endpoint(failures.latest.backend);
        (symptom.towards, symptom.servers) =
            server.iter().map(|(node, it)| (*node, it.name.to_string())).unzip();
        Complaint {
            symptom,
            trace: Some(query(&failures.latest.client, failures.latest.server)),
            backend: failures.latest.backend,
        }
    }

    fn endpoint(&self, id: Option<EndpointId>) -> Option<(NodeId, &'a Endpoint)> {
        let id = id?;
        self.view.backends_with(self.me, self.attachments).find(|(_, it)| it.id == id)
    }

    /// The endpoint with this address, in the network of `beside`.
    fn endpoint_at(&self, beside: &Endpoint, address: IpAddr) -> Option<(NodeId, &'a Endpoint)> {
        let mut all = self.view.endpoints_with(self.me, self.attachments);
        all.find(|(_, it)| it.network == beside.network && it.addresses().any(|own| own == address))
    }

    /// Where on this node a client asks for the backends' port.
    fn published_at(&self, service: &Service, target: u16) -> Option<SocketAddr> {
        let mut ports = service.publish.iter().filter(|it| it.protocol() == Protocol::Tcp);
        let port = ports.find(|it| it.targets().contains(target))?;
        let address = port.address().or(Some(self.intent.nodes.get(&self.me)?.addr))?;
        Some(SocketAddr::new(address, port.published().first() + (target - port.targets().first())))
    }
}

fn query(from: &impl ToString, to: SocketAddr) -> TraceQuery {
    TraceQuery { from: from.to_string(), to: to.to_string() }
}

/// Whether a drop for this reason can be why a connection fails. Most containers send some multicast.
fn is_telling(reason: &str) -> bool {
    !["multicast", "broadcast", "router_advertisement", "link_local_source", "reset_held"].contains(&reason)
}

fn figures(failures: &FailureWindow) -> String {
    let what = match failures.latest.outcome {
        _ if 2 * failures.late() > failures.failed() => "were answered only after a second",
        AttemptOutcome::Refused => "were refused",
        AttemptOutcome::Ignored => "got an answer that the client did not take",
        AttemptOutcome::Answered | AttemptOutcome::Unanswered => "got no answer",
    };
    format!(
        "{} of {} connections in {} s {what}",
        failures.failed(),
        failures.attempts(),
        failures.window().as_secs()
    )
}
