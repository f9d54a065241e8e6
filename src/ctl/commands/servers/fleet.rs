//! Logs in on many servers, and surveys them.

use std::io::Write;

use overlay_api::{NodeDetail, NodeRow, NodeStatus};
use overlay_core::cluster::awaited;
use overlay_deploy::servers::Server;

use parking_lot::Mutex;

use super::login::Login;
use crate::client::Client;
use crate::error::{Error, failure};
use crate::node_login;
use crate::output::printable;
use crate::ssh::Destination;
use crate::steps::{self, Reporter};

/// The maximum number of logins that stay open. With more nodes, a login ends after the survey, so that a large cluster does not take a
/// process for each host.
const MAX_OPEN_LOGINS: usize = 32;

/// Servers, each with its login at the same index.
#[derive(Default)]
pub(super) struct Fleet {
    pub(super) logins: Vec<Login>,
    pub(super) servers: Vec<Server>,
}

/// The nodes that could not be surveyed.
pub(super) struct Unreached {
    /// One error for all workers of which neither the agent, the data path nor the login works.
    pub(super) dead_workers: Option<Error>,
    /// An error for each other node.
    pub(super) others: Vec<Error>,
}

impl Fleet {
    /// The servers that the user has named. The logins take turns, because each may ask the user.
    pub(super) fn of_servers(destinations: &[Destination], progress: &mut dyn Write) -> Result<Self, Error> {
        let logins = all_or_errors(destinations.iter().map(|destination| {
            writeln!(progress, "{}: logging in", destination.host)?;
            Login::open(destination, &[])
        }))?;
        let surveys = Reporter::show(progress, |reporter| {
            steps::map(&Vec::from_iter(logins.iter().zip(destinations)), |(login, destination)| {
                let _awaited = steps::awaiting(&destination.host);
                reporter.say(&destination.host, "checking the server");
                login.survey(true)
            })
        });
        Ok(Self { servers: all_or_errors(surveys)?, logins })
    }

    /// Adds those of the nodes that can be reached.
    pub(super) fn add_nodes(
        &mut self,
        entry: &Client,
        nodes: &[NodeDetail],
        progress: &mut dyn Write,
    ) -> Unreached {
        let terminal = Mutex::new(());
        let reach = |node: &NodeDetail| {
            let survey = |login: Login| {
                let server = login.survey(false)?;
                if !server.survey.is_node(&node.row) {
                    let cause = format!(
                        "the login leads to {}, which is not known to be that node",
                        server.survey.hostname()
                    );
                    return Err(failure(cause, "check that `overlayctl status` works there"));
                }
                if nodes.len() > MAX_OPEN_LOGINS {
                    login.rest();
                }
                Ok((login, server))
            };
            match node.row.this {
                true => survey(Login::beside(entry)?),
                false => node_login::log_in(entry, node, &terminal, |to, options| {
                    survey(Login::open(to, options)?)
                }),
            }
        };
        if !nodes.is_empty() {
            writeln!(progress, "checking the nodes of the cluster").ok();
        }
        let down: Vec<_> =
            nodes.iter().filter(|node| is_dead(&node.row)).map(|node| &node.row.hostname).collect();
        if !down.is_empty() {
            writeln!(progress, "trying {}, which is down", printable(&awaited::each_of(&down))).ok();
        }
        let mut errors = Vec::new();
        let mut dead = Vec::new();
        for (NodeDetail { row, .. }, result) in nodes.iter().zip(steps::map(nodes, reach)) {
            let name = &row.hostname;
            match result {
                Ok((login, server)) => {
                    self.logins.push(login);
                    self.servers.push(server);
                }
                Err(_) if is_dead(row) && row.manager.is_none() => dead.push(name),
                Err(_) if is_dead(row) => {
                    let hint = format!("bring {name} back, or replace this manager");
                    errors.push(failure(format!("{name}: it is down"), hint));
                }
                Err(error) => {
                    errors.push(failure(format!("{name}: {error}"), error.hint().unwrap_or_default()));
                }
            }
        }
        let cause = format!("{} is down", awaited::each_of(&dead));
        Unreached { dead_workers: (!dead.is_empty()).then(|| failure(cause, awaited::PRUNE)), others: errors }
    }
}

/// Whether neither the agent nor the data path of a node answers. A login may still work, and a package may repair the node.
fn is_dead(node: &NodeRow) -> bool {
    node.status == NodeStatus::Down && node.answers != Some(true)
}

/// All values, or else all errors.
pub(super) fn all_or_errors<T>(results: impl IntoIterator<Item = Result<T, Error>>) -> Result<Vec<T>, Error> {
    let mut errors = Vec::new();
    let values =
        results.into_iter().filter_map(|result| result.map_err(|error| errors.push(error)).ok()).collect();
    if errors.is_empty() { Ok(values) } else { Err(Error::Several(errors)) }
}
