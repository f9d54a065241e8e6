//! Transfers of a gigabyte through the routing mesh, with different offload settings on the underlay.

use overlay_harness::client::ExpectedSource;

use crate::services::mesh::{Hook, transfer_a_gigabyte};

#[test]
fn a_transfer_of_a_gigabyte_is_not_corrupted_in_tc() {
    transfer_a_gigabyte(Hook::Tc, ExpectedSource::Client);
}

#[test]
fn a_transfer_of_a_gigabyte_is_not_corrupted_in_xdp() {
    transfer_a_gigabyte(Hook::Xdp, ExpectedSource::Client);
}

#[test]
fn a_transfer_of_a_gigabyte_with_snat_is_not_corrupted_in_tc() {
    transfer_a_gigabyte(Hook::Tc, ExpectedSource::Target);
}

#[test]
fn a_transfer_of_a_gigabyte_with_snat_is_not_corrupted_in_xdp() {
    transfer_a_gigabyte(Hook::Xdp, ExpectedSource::Target);
}
