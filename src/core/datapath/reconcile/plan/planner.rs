//! Plans the tables of endpoints, networks and peers from one pass to the next, at a cost that follows the change.

use std::collections::BTreeMap;

use overlay_api::model::{EndpointId, NodeId};

use super::{in_order, steps};
use crate::cluster::diff::differences;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;
use crate::datapath::reconcile::desired::{DesiredTables, Host};
use crate::datapath::reconcile::scope::Changed;
use crate::datapath::reconcile::tables::{Keys, TableAction, Tables};

/// The desired tables, and the keys at which the kernel may differ from them. Its plans equal those of [`super::plan_tables`],
/// but only these keys are compared.
#[derive(Debug, Default)]
pub struct Planner {
    desired: DesiredTables,
    /// A key stays until both sides agree, so a step that has failed or was left out is planned again.
    unsettled: Keys,
}

impl Planner {
    /// Compares all entries. Call this whenever the observed tables have changed by anything but the steps of a plan.
    pub fn compare_all(&mut self, observed: &Tables) {
        let desired = self.desired.tables();
        self.unsettled = Keys {
            fdb: differences(&desired.fdb, &observed.fdb),
            neighbours: differences(&desired.neighbours, &observed.neighbours),
            sources: differences(&desired.sources, &observed.sources),
            small_tables: true,
            ..Keys::default()
        };
    }

    /// Updates the desired tables from all inputs, as [`DesiredTables::update`] describes.
    pub fn update(
        &mut self,
        host: &Host<'_>,
        intent: &Intent,
        view: &View,
        attachments: &SharedMap<EndpointId, Attachment>,
        ifindexes: &BTreeMap<String, u32>,
        changed: Option<&Changed>,
    ) {
        self.desired.update(host, intent, view, attachments, ifindexes, changed);
    }

    /// Updates the desired tables if nothing but the endpoints of these nodes has changed since the last update.
    pub fn update_endpoints(&mut self, view: &View, nodes: &[NodeId]) {
        self.desired.update_endpoints(view, nodes);
    }

    /// Returns the steps from the observed tables to the desired ones. See [`super::plan_tables`].
    pub fn plan(&mut self, observed: &Tables, complete: bool) -> Vec<TableAction> {
        let Keys { fdb, neighbours, sources, small_tables, .. } = self.desired.take_changes();
        let desired = self.desired.tables();
        let keys = &mut self.unsettled;
        keys.fdb.extend(fdb);
        keys.fdb.retain(|key| desired.fdb.get(key) != observed.fdb.get(key));
        keys.neighbours.extend(neighbours);
        keys.neighbours.retain(|key| desired.neighbours.get(key) != observed.neighbours.get(key));
        keys.sources.extend(sources);
        keys.sources.retain(|key| desired.sources.get(key) != observed.sources.get(key));
        keys.small_tables |= small_tables;
        let steps = steps(desired, observed, Some(keys));
        // Each key of the large tables has one step.
        keys.small_tables = steps.puts.len() + steps.deletes.len()
            > keys.fdb.len() + keys.neighbours.len() + keys.sources.len();
        in_order(steps, desired, observed, complete)
    }
}
