//! The cases that wait for timeouts, or send much.

use overlay_harness::{Lab, Topology};

use super::{capture, support};
use crate::steps::{attach_each, create_network};

#[test]
fn captures_and_archives_withstand_floods_and_absent_agents() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        n1.start()?;
        support::works_before_joining(lab, n1)?;
        n1.stop()?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let [here, there] = attach_each(lab, "blue", [n1, n2])?;
        capture::limits::floods_cost_no_memory(n1, &here, &there)?;
        capture::limits::ends_with_its_reader_and_its_agent(lab, n1, &here, &there)?;
        support::works_with_a_frozen_agent(lab, n2)
    });
}
