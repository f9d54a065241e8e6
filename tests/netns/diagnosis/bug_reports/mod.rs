//! What a user collects for a bug report: packets, the archive of `support`, and responses of the local API.

mod capture;
#[cfg(feature = "long")]
mod long;
mod openapi;
mod support;

use overlay_harness::{Lab, Topology};

use crate::steps::{attach_each, create_network};

#[test]
fn packets_and_an_archive_without_secrets_can_be_collected() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        support::log_everything(n1)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let [here, there] = attach_each(lab, "blue", [n1, n2])?;
        let secrets = support::plant_secrets(lab, n1)?;

        openapi::responses_match(lab, n1)?;
        capture::shows_both_directions(lab, n1, &here, &there)?;
        capture::is_only_for_the_endpoints_node(lab, n1, n2)?;
        capture::a_slow_reader_loses_only_copies(lab, n2, &there, &here)?;
        support::has_no_secret(lab, n1, secrets)
    });
}
