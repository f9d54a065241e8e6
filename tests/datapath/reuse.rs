//! A test that gets the programs of an earlier one finds nothing else of it.

use overlay_core::datapath::reconcile::tables::{ServiceTables, Tables};

use crate::full_flow_table::{ACK, from_client};
use crate::golden_mesh::{client, services};
use crate::node::TestNode;

#[test]
fn reused_maps_are_empty() {
    let flows = |node: &TestNode| {
        let mut count = 0;
        node.data_path.observer().for_each_flow(|_| count += 1).unwrap();
        count
    };
    let mut used = services(false);
    from_client(&mut used, client(false), ACK);
    assert_ne!(flows(&used.node), 0);
    drop(used);

    let next = TestNode::empty();
    assert_eq!(next.data_path.observe().unwrap(), Tables::default());
    assert_eq!(next.data_path.observe_services().unwrap(), ServiceTables::default());
    assert_eq!(flows(&next), 0);
    assert_eq!(next.data_path.observer().flow_table().unwrap().stored, 0);
}
