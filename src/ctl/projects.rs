//! Reads the members of a cluster together with its table of Compose projects.

use overlay_api::{NodeDetail, routes};
use overlay_core::cluster::model::Node;
use overlay_core::cluster::upgrade::projects::has_routes;
use overlay_core::projects::{ProjectTable, Projects};
use overlay_deploy::compose::{SurveyedHost, node_of};
use serde_json::Value;

use crate::client::Client;
use crate::error::Error;

/// The members and the table, as one agent has described them.
pub(crate) struct Members {
    pub(crate) details: Vec<NodeDetail>,
    pub(crate) table: ProjectTable,
    pub(crate) nodes: Vec<Node>,
}

impl Members {
    pub(crate) fn ask(client: &Client) -> Result<Self, Error> {
        Self::new(client.call(routes::LIST_NODE_DETAILS.request())?, || {
            client.call(routes::LIST_PROJECTS.request())
        })
    }

    /// `ask_for_table` asks the agent that has listed the nodes. One of 0.6.0 has the table only in their labels.
    pub(crate) fn new(
        details: Vec<NodeDetail>,
        ask_for_table: impl FnOnce() -> Result<Value, Error>,
    ) -> Result<Self, Error> {
        let mut table = ProjectTable::default();
        if details.iter().any(|node| node.row.this && has_routes(&node.row.version)) {
            table = serde_json::from_value(ask_for_table()?)
                .map_err(|error| Error::InvalidResponse { cause: error.to_string() })?;
        } else {
            details.iter().for_each(|node| table.absorb(node.row.id, &node.labels));
        }
        Ok(Self { nodes: details.iter().cloned().map(node_of).collect(), details, table })
    }

    pub(crate) fn projects(&self) -> Projects<'_> {
        Projects::new(self.table.clone(), &self.nodes)
    }

    /// Returns the nodes with only what the managers know of a project there.
    pub(crate) fn hosts(&self, project: &str) -> Vec<SurveyedHost> {
        self.details.iter().map(|node| SurveyedHost::new(project, node.clone(), &self.table)).collect()
    }
}
