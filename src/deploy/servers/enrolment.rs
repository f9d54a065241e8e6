//! The plan that makes nodes of servers. It follows from their state alone, so a second run does what the first has left.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::{HostAddress, Nat, NodeId, UnderlayFamily};
use overlay_api::text::{Hinted, list};
use overlay_core::cluster::intent::{CLEAR_TEXT_HINT, check_all_private};

use super::address::NodeAddress;
use super::package::Packages;
use super::prospect::Prospect;
use super::step::Step;
use super::survey::Server;
use super::{firewall, preparation};

const MANAGERS: usize = 3;

/// How a server gets into the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// It is this node already.
    Member(NodeId),
    /// It creates the cluster.
    Init(NodeAddress),
    /// It joins as a worker.
    Join(NodeAddress),
}

/// What happens to one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerPlan {
    /// Its name as a node.
    pub hostname: String,
    /// These come first, on all servers.
    pub steps: Vec<Step>,
    /// What follows the steps.
    pub admission: Admission,
    /// Whether it is promoted at last.
    pub is_promoted: bool,
}

impl ServerPlan {
    /// The plan in words. It is empty if there is nothing to do.
    pub fn lines(&self) -> Vec<String> {
        let at = |address: NodeAddress| match address.listen {
            Some(listen) => format!("with the address {}, which leads to {listen}", address.advertise),
            None => format!("with the address {}", address.advertise),
        };
        let role = if self.is_promoted { "manager" } else { "worker" };
        let last = match self.admission {
            Admission::Member(_) => self.is_promoted.then(|| "become a manager".to_owned()),
            Admission::Init(address) => Some(format!("create the cluster {}", at(address))),
            Admission::Join(address) => Some(format!("join as a {role}, {}", at(address))),
        };
        self.steps.iter().map(Step::to_string).chain(last).collect()
    }
}

/// All that the plan is made of.
#[derive(Debug, Clone, Copy)]
pub struct Enrolment<'a> {
    /// The cluster.
    pub cluster: &'a Prospect,
    /// The servers that the user has named.
    pub named: &'a [Server],
    /// Those further nodes of the cluster that could be surveyed. Only their firewalls and their roles change.
    pub others: &'a [Server],
    /// The values of `--advertise-addr`.
    pub wishes: &'a [HostAddress],
    /// The packages for the servers that have no agent.
    pub packages: &'a Packages,
}

/// A node as the firewalls and the choice of managers see it, once all servers have joined.
struct FutureNode {
    id: Option<NodeId>,
    hostname: String,
    address: IpAddr,
    is_manager: bool,
}

impl FutureNode {
    /// Why no further server can have this name and this address. `removal` says how to remove this node, if it is down.
    fn conflict(&self, hostname: &str, address: IpAddr, removal: Option<String>) -> Hinted {
        let remove = removal.map(|removal| format!("{removal}; then repeat this command"));
        let (cause, cure) = match (self.hostname == hostname, self.address == address) {
            (true, true) if self.id.is_some() => (
                "it has the name and the address of a manager, but not its state".into(),
                remove.is_none().then_some(
                    "that manager is not known to be down: check that the login leads to the right server, or try again in a minute",
                ),
            ),
            (true, _) => (
                "another node has its host name".into(),
                Some("rename it with `hostnamectl set-hostname NAME`"),
            ),
            (false, _) => (
                format!("{} has its address {address}", self.hostname),
                Some("choose another with --advertise-addr"),
            ),
        };
        Hinted::new(cause, Vec::from_iter(cure.into_iter().chain(remove.as_deref())).join("; "))
    }
}

/// A node with such an address cannot be a manager, and its packets do not come from that address.
fn is_behind_nat(address: IpAddr) -> bool {
    [UnderlayFamily::V4, UnderlayFamily::V6].iter().any(|it| Nat::subnet(*it).contains(&address))
}

impl Enrolment<'_> {
    /// Checks that no server joins across the Internet in clear. The managers would refuse it, but only after its installation.
    ///
    /// # Errors
    /// The cluster does not encrypt, a server joins, and an address is public.
    pub fn check_clear_text(&self, plans: &[ServerPlan]) -> Result<(), Hinted> {
        let joining = Vec::from_iter(plans.iter().filter_map(|plan| match plan.admission {
            Admission::Join(address) => Some(address.advertise),
            Admission::Init(_) | Admission::Member(_) => None,
        }));
        let Prospect { nodes, is_encrypted, .. } = self.cluster;
        if *is_encrypted || joining.is_empty() {
            return Ok(());
        }
        let hint = if nodes.is_empty() { "add --encrypt, or --no-encrypt" } else { CLEAR_TEXT_HINT };
        check_all_private(joining.into_iter().chain(nodes.iter().map(|node| node.addr)))
            .map_err(|error| Hinted::new(error.to_string(), hint))
    }

    /// The plan for each of the named servers, and then for each of the others.
    ///
    /// # Errors
    /// Each check that a server fails.
    pub fn plan(self) -> Result<Vec<ServerPlan>, Vec<Hinted>> {
        let mut nodes = Vec::from_iter(self.cluster.nodes.iter().map(|row| FutureNode {
            id: Some(row.id),
            hostname: row.hostname.clone(),
            address: row.addr,
            is_manager: row.manager.is_some(),
        }));
        let mut refusals = Vec::new();
        let mut plans = Vec::new();
        for (index, server) in self.servers().enumerate() {
            let admission = self.admit(index, server, &mut nodes).map_err(|error| vec![error]);
            match (admission, self.prepare(index, server)) {
                (Ok(admission), Ok(steps)) => {
                    let hostname = server.survey.hostname();
                    plans.push((server, ServerPlan { hostname, steps, admission, is_promoted: false }));
                }
                (admission, steps) => {
                    let errors = admission.err().into_iter().chain(steps.err()).flatten();
                    refusals.extend(errors.map(|error| server.refusal(error)));
                }
            }
        }
        let named = BTreeSet::from_iter(self.named.iter().map(|server| server.survey.hostname()));
        for (server, plan) in &mut plans {
            match self.open_ports(server, plan, &nodes, &named) {
                Ok(steps) => plan.steps.extend(steps),
                Err(error) => refusals.push(server.refusal(error)),
            }
        }
        if !refusals.is_empty() {
            // Several checks need the same answers.
            refusals.dedup();
            return Err(refusals);
        }
        let mut plans = Vec::from_iter(plans.into_iter().map(|(_, plan)| plan));
        self.choose_managers(&mut plans, &nodes);
        Ok(plans)
    }

    /// What a firewall outside of the servers must allow, if one of them joins. The first blocked port hides the others.
    pub fn outer_firewall(self, plans: &[ServerPlan]) -> Option<String> {
        plans.iter().find(|plan| matches!(plan.admission, Admission::Join(_)))?;
        let new = plans.iter().filter_map(|plan| match plan.admission {
            Admission::Member(_) => None,
            Admission::Init(address) | Admission::Join(address) => Some(address.advertise),
        });
        let old = self.cluster.nodes.iter().map(|node| node.addr).filter(|address| !is_behind_nat(*address));
        let addresses = Vec::from_iter(new.chain(old).collect::<BTreeSet<_>>());
        let settings = self.servers().filter_map(|server| server.survey.settings().ok());
        let ports =
            settings.map(|it| firewall::ports(&it, self.cluster.is_encrypted)).reduce(|mut all, ports| {
                all.iter_mut().zip(ports).for_each(|((_, all), (_, numbers))| all.extend(numbers));
                all
            })?;
        Some(format!(
            "a cloud's firewall must allow {} in both directions between {}",
            firewall::describe(&ports),
            list(&addresses, 10)
        ))
    }

    fn servers(&self) -> impl Iterator<Item = &Server> {
        self.named.iter().chain(self.others)
    }

    /// Decides how a server gets into the cluster, and adds it to `nodes`.
    fn admit(self, index: usize, server: &Server, nodes: &mut Vec<FutureNode>) -> Result<Admission, Hinted> {
        let hostname = server.survey.hostname();
        let addresses = Vec::from_iter(server.survey.addresses());
        let is_same = |other: &Server| {
            other.survey.hostname() == hostname && other.survey.addresses().eq(addresses.iter().copied())
        };
        if self.named.iter().take(index).any(is_same) {
            return Err(Hinted::new("it is named twice", "name each server once"));
        }
        let is_named = index < self.named.len();
        let row = self.cluster.nodes.iter().find(|row| server.survey.is_node(row));
        match (row, server.survey.node()) {
            (Some(row), id) if id.is_some() || !is_named => return Ok(Admission::Member(row.id)),
            (_, Some(_)) => {
                let join = if self.cluster.nodes.is_empty() {
                    ", or name it first to let the others join it"
                } else {
                    ""
                };
                let hint =
                    format!("leave the server out{join}; `{} status` shows its cluster", server.overlayctl());
                return Err(Hinted::new("it is in another cluster", hint));
            }
            (_, None) => {}
        }
        let is_founder = index == 0 && self.cluster.nodes.is_empty();
        let address = match is_founder {
            true => NodeAddress::of_founder(server, self.wishes)?,
            false => NodeAddress::of_joiner(server, self.wishes, self.cluster.contact)?,
        };
        // A worker that has lost its state, or whose first attempt was cut off, replaces its own entry when it joins.
        let is_own_entry = |node: &FutureNode| {
            node.id.is_some()
                && !node.is_manager
                && node.hostname == hostname
                && node.address == address.advertise
        };
        nodes.retain(|node| !is_own_entry(node));
        if let Some(node) =
            nodes.iter().find(|node| node.hostname == hostname || node.address == address.advertise)
        {
            let row = self.cluster.nodes.iter().find(|row| Some(row.id) == node.id);
            let removal = row.and_then(|row| self.cluster.removal(row, &Vec::from_iter(self.servers())));
            return Err(node.conflict(&hostname, address.advertise, removal));
        }
        nodes.push(FutureNode { id: None, hostname, address: address.advertise, is_manager: is_founder });
        Ok(if is_founder { Admission::Init(address) } else { Admission::Join(address) })
    }

    fn prepare(self, index: usize, server: &Server) -> Result<Vec<Step>, Vec<Hinted>> {
        let survey = &server.survey;
        if index >= self.named.len() {
            return Ok(Vec::new());
        }
        let mut steps = match survey.node() {
            Some(_) => Vec::new(),
            None => preparation::steps(survey, self.packages, self.cluster.is_encrypted)?,
        };
        steps.extend(preparation::access(survey).map_err(|error| vec![error])?);
        Ok(steps)
    }

    /// A named server gets rules for all nodes. Any other gets them only for the named ones, since it reaches the rest already.
    fn open_ports(
        self,
        server: &Server,
        plan: &ServerPlan,
        nodes: &[FutureNode],
        named: &BTreeSet<String>,
    ) -> Result<Vec<Step>, Hinted> {
        let is_peer = |node: &&FutureNode| {
            node.hostname != plan.hostname
                && !is_behind_nat(node.address)
                && (named.contains(&plan.hostname) || named.contains(&node.hostname))
        };
        let mut peers = Vec::from_iter(nodes.iter().filter(is_peer).map(|node| node.address));
        peers.sort();
        let own = match plan.admission {
            Admission::Member(id) => nodes.iter().find(|node| node.id == Some(id)).map(|node| node.address),
            Admission::Init(address) | Admission::Join(address) => address.listen.or(Some(address.advertise)),
        };
        firewall::openings(&server.survey, own, &peers, self.cluster.is_encrypted)
    }

    /// Promotes nodes only if that makes three managers, because two are worse than one. A node that the user has not named is
    /// promoted only when the cluster gets its third node.
    fn choose_managers(self, plans: &mut [ServerPlan], nodes: &[FutureNode]) {
        let missing = MANAGERS.saturating_sub(nodes.iter().filter(|node| node.is_manager).count());
        let eligible = if nodes.len() == MANAGERS { plans.len() } else { self.named.len() };
        let is_fit = |plan: &&mut ServerPlan| {
            nodes.iter().any(|node| {
                node.hostname == plan.hostname && !node.is_manager && !is_behind_nat(node.address)
            })
        };
        let candidates = Vec::from_iter(plans.iter_mut().take(eligible).filter(is_fit).take(missing));
        if candidates.len() == missing {
            candidates.into_iter().for_each(|plan| plan.is_promoted = true);
        }
    }
}
