//! Keeps a login on each host of the cluster, for one command.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::model::NodeId;
use overlay_api::text::Hinted;
use overlay_api::{NodeDetail, NodeRow, NodeStatus, routes};
use overlay_core::projects::ProjectTable;
use overlay_deploy::compose::Absence;
use parking_lot::Mutex;

use super::Host;
use super::watch::LIMITS;
use crate::client::Client;
use crate::error::{Error, failure};
use crate::node_login;
use crate::projects::Members;
use crate::ssh::{Destination, Session, is_refusal};
use crate::steps;

/// The time after which the user is told of a slow login.
const LATE: Duration = Duration::from_secs(5);

const RESTORE: &str = "recover the cluster from a backup, with `overlayctl cluster restore FILE` on another node, or without one, with `overlayctl cluster recover` on a worker";

/// The logins of one command.
pub(in crate::commands::compose) struct Logins<'a> {
    /// The agent that the user has named.
    entry: &'a Client,
    /// All nodes, with that agent's first.
    pub(super) nodes: Vec<NodeDetail>,
    pub(super) table: ProjectTable,
    hosts: Mutex<BTreeMap<NodeId, Arc<Host>>>,
    /// When and why logins have failed, so that each step of a command does not wait for the same host again.
    failures: Mutex<BTreeMap<NodeId, (Instant, Hinted, Absence)>>,
    /// Held while `ssh` may ask the user.
    terminal: Mutex<()>,
}

impl<'a> Logins<'a> {
    pub(crate) fn new(entry: &'a Client) -> Result<Self, Error> {
        let mut logins = Self {
            entry,
            nodes: Vec::new(),
            table: ProjectTable::default(),
            hosts: Mutex::default(),
            failures: Mutex::default(),
            terminal: Mutex::default(),
        };
        logins.refresh().map(|()| logins)
    }

    /// Reads the nodes again, and forgets the logins that have ended.
    pub(crate) fn refresh(&mut self) -> Result<(), Error> {
        let limit = if self.nodes.is_empty() { LIMITS.first_answer } else { LIMITS.later_answer };
        Members { details: self.nodes, table: self.table, .. } =
            Members::ask(&self.entry.with_silence_limit(limit))?;
        self.hosts.get_mut().retain(|_, host| !host.agent().session().is_some_and(|it| it.has_ended()));
        self.nodes.sort_by_key(|node| (!node.row.this, node.row.hostname.len(), node.row.hostname.clone()));
        Ok(())
    }

    /// Returns a manager's host. A worker can change neither networks nor other nodes.
    pub(crate) fn manager(&self) -> Result<Arc<Host>, Error> {
        let mut errors = Vec::new();
        for (index, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.row.manager.is_some()) {
            match self.host(index) {
                Ok(host) => return Ok(host),
                Err(error) => errors.push((index, &node.row.hostname, error)),
            }
        }
        if let Some((_, name, error)) =
            errors.iter().find(|(index, ..)| self.absence(*index) == Absence::Inaccessible)
        {
            let cause = format!("the manager {name} is up, but this login cannot use it: {error}");
            return Err(failure(cause, error.hint().unwrap_or_default()));
        }
        let Some((_, name, error)) = errors.first() else {
            return Err(failure("no manager is known", "`overlayctl status` shows why"));
        };
        let recovery = match errors.len() {
            1 => format!("If {name} is lost for good, {RESTORE}"),
            _ => format!("If all managers are lost for good, {RESTORE}"),
        };
        let fix = error.hint().filter(|hint| !hint.is_empty()).map(|hint| format!("{hint}. "));
        Err(failure(format!("no manager answers: {name}: {error}"), fix.unwrap_or_default() + &recovery))
    }

    /// An agent for questions about the cluster. A manager has the latest answers, but any node has some.
    pub(crate) fn query_host(&self) -> Result<Arc<Host>, Error> {
        self.manager().or_else(|_| self.host(0))
    }

    /// Logs in on the node at this place of the list, unless that has been done.
    pub(crate) fn host(&self, index: usize) -> Result<Arc<Host>, Error> {
        let node = self
            .nodes
            .get(index)
            .ok_or_else(|| failure("no node is known", "`overlayctl status` shows why"))?;
        let row = &node.row;
        let name = &node.row.hostname;
        if let Some(host) = self.hosts.lock().get(&row.id) {
            return Ok(Arc::clone(host));
        }
        let agent = match row.status {
            _ if row.this => self.entry.same_agent(),
            NodeStatus::Down => {
                return Err(failure("its agent is down", format!("bring {name} back, or start its agent")));
            }
            _ => self.log_in_once(node)?,
        };
        let new = || Arc::new(Host::new(name, &row.version, &agent));
        Ok(Arc::clone(self.hosts.lock().entry(row.id).or_insert_with(new)))
    }

    /// Why [`Logins::host`] has failed.
    pub(super) fn absence(&self, index: usize) -> Absence {
        let row = &self.nodes[index].row;
        let why = self.failures.lock().get(&row.id).map(|(.., why)| *why);
        why.filter(|_| row.status != NodeStatus::Down).unwrap_or(Absence::Down)
    }

    /// Why a question has failed on a host on which the login has worked.
    pub(super) fn absence_after_login(&self, index: usize, host: &Host) -> Absence {
        if host.agent().session().is_some_and(|session| session.has_ended()) {
            self.ask_cluster_about(&self.nodes[index].row, false)
        } else if host.has_docker() {
            Absence::Inaccessible
        } else {
            Absence::Docker
        }
    }

    /// Classifies a failed login by the node's fresh state. The host may have gone down just before the command began.
    fn ask_cluster_about(&self, row: &NodeRow, has_sshd: bool) -> Absence {
        let request = routes::INSPECT_NODE.request(&row.id.to_string());
        let now = self.entry.with_silence_limit(LIMITS.later_answer).call(request);
        Absence::after_failed_login(now.as_ref().map_or(row, |node| &node.row), has_sshd)
    }

    /// Ends a login, so that a large cluster does not take a process for each host.
    pub(super) fn log_out(&self, index: usize) {
        self.hosts.lock().remove(&self.nodes[index].row.id);
    }

    /// Tells the user of a login that takes long, and does not soon repeat one that has failed.
    fn log_in_once(&self, node: &NodeDetail) -> Result<Client, Error> {
        let row = &node.row;
        if let Some((when, error, _)) = self.failures.lock().get(&row.id)
            && when.elapsed() < LIMITS.retry_after
        {
            return Err(Error::Step(error.clone()));
        }
        let _awaited = steps::awaiting(&row.hostname);
        let (going_on, end) = mpsc::channel::<()>();
        let result = thread::scope(|scope| {
            scope.spawn(move || {
                if end.recv_timeout(LATE) == Err(RecvTimeoutError::Timeout) && !self.terminal.is_locked() {
                    steps::tell_of_wait(&row.hostname, "the login");
                }
            });
            let result = self.log_in(node);
            drop(going_on);
            result
        });
        result.inspect_err(|error| {
            let why = match error {
                Error::OnHost { error, .. } if matches!(**error, Error::PermissionDenied { .. }) => {
                    Absence::Inaccessible
                }
                // The agent of a node that is ready may have another socket.
                Error::OnHost { .. } if row.status == NodeStatus::Ready => self.ask_cluster_about(row, true),
                Error::OnHost { .. } => Absence::Down,
                _ => self.ask_cluster_about(row, is_refusal(&error.to_string())),
            };
            let error = Hinted::new(error.to_string(), error.hint().unwrap_or_default());
            self.failures.lock().insert(row.id, (Instant::now(), error, why));
        })
    }

    fn log_in(&self, node: &NodeDetail) -> Result<Client, Error> {
        let attempt = |destination: &Destination, options: &[String]| {
            let agent = Client::over(Arc::new(Session::open(destination, options)?));
            let status = agent.with_silence_limit(LIMITS.first_answer).call(routes::STATUS.request())?;
            match status.node == Some(node.row.id) {
                true => Ok(agent),
                false => Err(failure(format!("{destination} is another machine, {}", status.hostname), "")),
            }
        };
        node_login::log_in(self.entry, node, &self.terminal, attempt)
    }
}
