//! Applies plans for services to a model of the data path, while services and backends change.

mod events;
mod garbage;
mod index;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::sample::Index;

use self::events::{Event, apply_event, event, initial_world};
use self::garbage::garbage;
use crate::datapath::reconcile::desired::DesiredServices;
use crate::datapath::reconcile::plan::plan_services;
use crate::datapath::reconcile::tables::{ServiceAction, ServiceTables};
use crate::datapath::reconcile::tests::services::desired;
use crate::services::lb::{BackendSlot, MaglevTable, Region, ServiceSlot};

/// A model of the data path: the tables, and the array that holds the Maglev tables.
#[derive(Default)]
struct DataPath {
    tables: ServiceTables,
    array: BTreeMap<u32, BackendSlot>,
    /// The content of each Maglev table when it was written.
    written: BTreeMap<MaglevTable, Vec<BackendSlot>>,
}

impl DataPath {
    /// Applies a step. Fails if the step would change something that a BPF program may be reading.
    fn apply(&mut self, action: &ServiceAction, desired: &DesiredServices) {
        match action {
            ServiceAction::WriteTable(region, entries) => {
                let in_use = self.tables.maglev().any(|table| overlap(table.region, *region));
                assert!(!in_use, "{action}: the region is in use");
                assert_eq!(entries.len(), region.size() as usize);
                self.array.extend((region.offset()..).zip(entries.iter().copied()));
                let table = desired.maglev.keys().find(|table| table.region == *region).unwrap();
                self.written.insert(*table, entries.clone());
            }
            ServiceAction::PutBackend(slot, entry) => {
                if let Some(before) = self.tables.backends.get(slot) {
                    let same = (before.endpoint, before.generation) == (entry.endpoint, entry.generation);
                    assert!(same, "{action}: the slot belongs to another backend");
                }
            }
            ServiceAction::PutService(slot, entry) => {
                let before = self.tables.services.get(slot);
                assert!(
                    before.is_none_or(|before| before.service == entry.service),
                    "{action}: the slot belongs to another service"
                );
            }
            _ => {}
        }
        let before = self.tables.clone();
        self.tables.apply(action);
        assert!(
            self.tables != before || matches!(action, ServiceAction::WriteTable(..)),
            "{action}: nothing changes"
        );
    }

    /// Checks that every entry refers to existing entries, and that every Maglev table in use is intact.
    fn check(&self) {
        assert!(self.tables.local_backends.values().all(|slot| self.tables.backends.contains_key(slot)));
        for entry in self.tables.ports.values() {
            assert!(self.tables.services.contains_key(&entry.service), "{entry:?}");
        }
        let of_vips = self.tables.vips.values().map(|vip| {
            assert!(self.tables.services.contains_key(&vip.service), "{vip:?}");
            (vip.service, vip.table)
        });
        let of_services = self.tables.services.iter().flat_map(|(slot, entry)| {
            [entry.all.v4, entry.all.v6, entry.local.v4, entry.local.v6].map(|table| (*slot, table))
        });
        let of_detours = self.tables.detours.iter().flat_map(|((backend, _), tables)| {
            [tables.v4, tables.v6].map(|table| (self.tables.backends[backend].service, table))
        });
        let tables: BTreeSet<(ServiceSlot, MaglevTable)> = of_vips
            .chain(of_services)
            .chain(of_detours)
            .filter_map(|(slot, table)| Some((slot, table?)))
            .collect();
        for (service, table) in tables {
            let entries: Vec<BackendSlot> =
                self.array.range(table.region.offset()..table.region.end()).map(|(_, slot)| *slot).collect();
            assert_eq!(entries, self.written[&table], "{table:?} is not intact");
            for slot in entries.into_iter().collect::<BTreeSet<_>>() {
                let backend = self.tables.backends.get(&slot);
                assert_eq!(
                    backend.map(|backend| backend.service),
                    Some(service),
                    "{table:?} refers to {slot}"
                );
            }
        }
    }
}

fn overlap(one: Region, other: Region) -> bool {
    one.offset() < other.end() && other.offset() < one.end()
}

/// A round of the test: events apply_event, and then some steps of the new plan are applied.
#[derive(Debug, Clone)]
struct Round {
    events: Vec<Event>,
    complete: bool,
    applied_steps: Index,
}

fn round() -> impl Strategy<Value = Round> {
    (prop::collection::vec(event(), 1..8), prop::bool::weighted(0.8), any::<Index>())
        .prop_map(|(events, complete, applied_steps)| Round { events, complete, applied_steps })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn entries_refer_to_existing_entries_at_every_step(rounds in prop::collection::vec(round(), 1..6)) {
        let mut world = initial_world();
        let mut data_path = DataPath::default();
        for round in rounds {
            round.events.iter().for_each(|event| apply_event(&mut world, event));
            let wanted = desired(&world, &data_path.tables, round.complete);
            let plan = plan_services(&wanted, &data_path.tables);
            // The agent may be killed after any step.
            for action in plan.iter().take(round.applied_steps.index(plan.len() + 1)) {
                data_path.apply(action, &wanted);
                data_path.check();
            }
        }
        let wanted = desired(&world, &data_path.tables, true);
        for action in plan_services(&wanted, &data_path.tables) {
            data_path.apply(&action, &wanted);
            data_path.check();
        }
        prop_assert_eq!(&data_path.tables, &wanted.tables);
        // Another plan changes nothing.
        let settled = desired(&world, &data_path.tables, true);
        prop_assert_eq!(plan_services(&settled, &data_path.tables), []);
        prop_assert_eq!(settled.tables, wanted.tables);
    }

    #[test]
    fn a_plan_repairs_arbitrary_tables(events in prop::collection::vec(event(), 0..20), garbage in garbage()) {
        let mut world = initial_world();
        events.iter().for_each(|event| apply_event(&mut world, event));
        let wanted = desired(&world, &garbage, true);
        let mut tables = garbage;
        for action in plan_services(&wanted, &tables) {
            tables.apply(&action);
        }
        prop_assert_eq!(&tables, &wanted.tables);
        let settled = desired(&world, &tables, true);
        prop_assert_eq!(plan_services(&settled, &tables), []);
    }

    #[test]
    fn remote_backends_stay_while_facts_are_incomplete(events in prop::collection::vec(event(), 0..30)) {
        let mut world = initial_world();
        events.iter().for_each(|event| apply_event(&mut world, event));
        let before = desired(&world, &ServiceTables::default(), true).tables;
        world.view = Default::default();
        let after = desired(&world, &before, false);
        prop_assert_eq!(&after.tables, &before);
        prop_assert_eq!(plan_services(&after, &before), []);
    }
}
