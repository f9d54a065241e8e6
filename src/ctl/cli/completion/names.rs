//! The names of the cluster's objects, for completion.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Arg;
use overlay_api::{EndpointRow, routes};

use crate::cli::target::Target;
use crate::client::Client;
use crate::error::Error;
use crate::list::texts;

/// The shell takes no keys while it waits, and `ssh` must ask no questions.
const TIMEOUT: Duration = Duration::from_secs(3);
const SSH_OPTIONS: [&str; 2] = ["-oBatchMode=yes", "-oConnectTimeout=3"];

/// What an argument names.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Node,
    Network,
    Service,
    Policy,
    Floating,
    Endpoint,
    LocalEndpoint,
    Backend,
    /// An end of a trace.
    Place,
}

impl Kind {
    /// The help has the same word for all arguments of one kind.
    pub(super) fn of(command: &str, arg: &Arg) -> Option<Self> {
        Some(match arg.get_value_names()?.first()?.as_str() {
            "NODE" => Self::Node,
            "NETWORK" => Self::Network,
            "FLOATING" => Self::Floating,
            "POLICY" => Self::Policy,
            "SERVICE" => Self::Service,
            "ENDPOINT" if matches!(command, "detach" | "capture") => Self::LocalEndpoint,
            "ENDPOINT" => Self::Endpoint,
            "SERVICE.ENDPOINT" => Self::Backend,
            "FROM" | "TO[:PORT]" => Self::Place,
            _ => return None,
        })
    }

    pub(super) fn names(self, target: &Target) -> BTreeSet<String> {
        let client = target.connect(&texts(SSH_OPTIONS));
        let names = client.and_then(|client| self.ask(&client.with_timeout(TIMEOUT))).unwrap_or_default();
        // Each node chooses its own host name, and Bash puts a candidate into the command line without quotes.
        let is_plain = |name: &String| name.chars().all(|it| it.is_alphanumeric() || "._-/".contains(it));
        names.into_iter().filter(is_plain).collect()
    }

    fn ask(self, client: &Client) -> Result<Vec<String>, Error> {
        let endpoints = || client.call(routes::LIST_ENDPOINTS.request());
        Ok(match self {
            Self::Node => texts(client.call(routes::LIST_NODES.request())?.iter().map(|row| &row.hostname)),
            Self::Network => texts(client.call(routes::LIST_NETWORKS.request())?.iter().map(|it| &it.name)),
            Self::Floating => {
                texts(client.call(routes::LIST_FLOATING.request())?.iter().map(|row| &row.address.name))
            }
            Self::Policy => {
                texts(client.call(routes::LIST_POLICIES.request())?.iter().map(|row| &row.policy.name))
            }
            Self::Service => {
                texts(client.call(routes::LIST_SERVICES.request())?.iter().map(|row| &row.service.name))
            }
            Self::Endpoint => references(&endpoints()?, |_| true),
            Self::LocalEndpoint => references(&endpoints()?, |row| row.local.is_some()),
            Self::Backend => texts(endpoints()?.iter().filter_map(|EndpointRow { endpoint, .. }| {
                Some(format!("{}.{}", endpoint.service.as_ref()?.service, endpoint.name))
            })),
            Self::Place => {
                [Self::Endpoint.ask(client)?, Self::Service.ask(client)?, Self::Node.ask(client)?].concat()
            }
        })
    }
}

/// An endpoint's name, with its network if another endpoint has that name, too.
fn references(rows: &[EndpointRow], is_wanted: fn(&EndpointRow) -> bool) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let shared: BTreeSet<_> =
        rows.iter().map(|row| &row.endpoint.name).filter(|it| !seen.insert(*it)).collect();
    texts(rows.iter().filter(|row| is_wanted(row)).map(|row| match &row.endpoint.name {
        name if shared.contains(name) => format!("{}/{name}", row.network_name),
        name => name.to_string(),
    }))
}
