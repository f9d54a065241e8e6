//! Finds the way to each host of the cluster, with the user's own settings of SSH.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::NodeId;
use overlay_api::{NodeDetail, NodeStatus, routes};
use parking_lot::Mutex;

use super::Host;
use crate::client::Client;
use crate::commands::compose::failure;
use crate::error::Error;
use crate::ssh::{Destination, Session};

/// The label by which an operator says how to log in on a node.
const SSH_LABEL: &str = "overlay.ssh";

/// A way that is only a guess must neither ask questions nor take long.
const GUESS: [&str; 2] = ["-oBatchMode=yes", "-oConnectTimeout=7"];

/// What `ssh` says if it has reached a host, and would have asked the user.
const QUESTIONS: [&str; 2] = ["Host key verification failed", "Permission denied"];

/// The logins of one command.
pub(in crate::commands::compose) struct Logins<'a> {
    /// The agent that the user has named.
    entry: &'a Client,
    /// All nodes, with that agent's first.
    pub(super) nodes: Vec<NodeDetail>,
    hosts: Mutex<BTreeMap<NodeId, Arc<Host>>>,
    /// Held while `ssh` may ask the user.
    terminal: Mutex<()>,
}

impl<'a> Logins<'a> {
    pub(crate) fn new(entry: &'a Client) -> Result<Self, Error> {
        let mut logins =
            Self { entry, nodes: Vec::new(), hosts: Mutex::default(), terminal: Mutex::default() };
        logins.refresh().map(|()| logins)
    }

    /// Reads the nodes again.
    pub(crate) fn refresh(&mut self) -> Result<(), Error> {
        self.nodes = self.entry.call(routes::LIST_NODE_DETAILS.request())?;
        self.nodes.sort_by_key(|node| (!node.row.this, node.row.hostname.len(), node.row.hostname.clone()));
        Ok(())
    }

    /// A manager, because a worker can change neither networks nor other nodes.
    pub(crate) fn manager(&self) -> Result<Arc<Host>, Error> {
        let mut first_error = None;
        for index in (0..self.nodes.len()).filter(|index| self.nodes[*index].row.manager.is_some()) {
            match self.host(index) {
                Ok(host) => return Ok(host),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| failure("no manager is known", "`overlayctl status` shows why")))
    }

    /// Logs in on the node at this place of the list, unless that has been done.
    pub(crate) fn host(&self, index: usize) -> Result<Arc<Host>, Error> {
        let node = self
            .nodes
            .get(index)
            .ok_or_else(|| failure("no node is known", "`overlayctl status` shows why"))?;
        let (row, name) = (&node.row, &node.row.hostname);
        if let Some(host) = self.hosts.lock().get(&row.id) {
            return Ok(Arc::clone(host));
        }
        let agent = match row.status {
            _ if row.this => self.entry.same_agent(),
            NodeStatus::Down => {
                return Err(failure("its agent is down", format!("bring {name} back, or start its agent")));
            }
            _ if row.version.starts_with("0.1.") => return Err(too_old(name)),
            _ => self.log_in(node)?,
        };
        Ok(Arc::clone(self.hosts.lock().entry(row.id).or_insert(Arc::new(Host::new(name, agent)))))
    }

    /// Ends a login, so that a large cluster does not take a process for each host.
    pub(super) fn log_out(&self, index: usize) {
        self.hosts.lock().remove(&self.nodes[index].row.id);
    }

    fn log_in(&self, node: &NodeDetail) -> Result<Client, Error> {
        let attempt = |destination: &Destination, options: &[String]| {
            let agent = Client::over(Arc::new(Session::open(destination, options)?));
            let status = agent.call(routes::STATUS.request())?;
            match status.node == Some(node.row.id) {
                true => Ok(agent),
                false => Err(failure(format!("{destination} is another machine, {}", status.hostname), "")),
            }
        };
        let (mut causes, mut with_question) = (Vec::new(), None);
        for (destination, options) in self.ways(node)? {
            let cause =
                match attempt(&destination, &[options.clone(), GUESS.map(str::to_owned).into()].concat()) {
                    Ok(agent) => return Ok(agent),
                    // The login has worked.
                    Err(error @ Error::OnHost { .. }) => return Err(error),
                    Err(error) => error.to_string(),
                };
            if QUESTIONS.iter().any(|question| cause.contains(question)) {
                with_question.get_or_insert((destination, options));
            }
            causes.extend((!causes.contains(&cause)).then_some(cause));
        }
        if let Some((destination, options)) = with_question.filter(|_| io::stdin().is_terminal()) {
            let _terminal = self.terminal.lock();
            return attempt(&destination, &options);
        }
        let name = &node.row.hostname;
        let hint = format!(
            "make `ssh {name} docker ps` work, for example by an entry in ~/.ssh/config, or run \
             `overlayctl node update {name} --label-add {SSH_LABEL}=ssh://USER@HOST:PORT`"
        );
        Err(failure(causes.join("; "), hint))
    }

    /// The destinations to try, each with its options: the node's name and its address, with the user and the port that the user
    /// has named, and at last its address through the first host.
    fn ways(&self, node: &NodeDetail) -> Result<Vec<(Destination, Vec<String>)>, Error> {
        if let Some(label) = node.labels.get(SSH_LABEL) {
            let destination = label.parse().map_err(|_| {
                let hint = format!(
                    "run `overlayctl node update {} --label-add {SSH_LABEL}=ssh://USER@HOST`",
                    node.row.hostname
                );
                failure(format!("its label {SSH_LABEL} is not valid"), hint)
            })?;
            return Ok(vec![(destination, Vec::new())]);
        }
        let session = self.entry.session();
        let entry = session.as_ref().map(|session| session.destination());
        let like_entry = |host| Destination {
            user: entry.and_then(|it| it.user.clone()),
            host,
            port: entry.and_then(|it| it.port),
        };
        // A node chooses its own name.
        let name = format!("ssh://{}", node.row.hostname)
            .parse::<Destination>()
            .ok()
            .filter(|it| it.host == node.row.hostname);
        let address = like_entry(node.row.addr.to_string());
        let mut direct =
            Vec::from_iter(name.map(|it| like_entry(it.host)).into_iter().chain([address.clone()]));
        if entry.is_some_and(|it| it.host.parse::<IpAddr>().is_ok()) {
            direct.reverse();
        }
        let through_entry = entry.map(|entry| (address, vec![format!("-J{entry}")]));
        Ok(direct.into_iter().map(|destination| (destination, Vec::new())).chain(through_entry).collect())
    }
}

fn too_old(node: &str) -> Error {
    failure(format!("the agent of {node} is older than 0.2.0"), format!("upgrade Overlay on {node}"))
}
