//! Packets of one container that keep being dropped.

use overlay_api::model::{MacAddr, Severity};

use crate::cluster::facts::Symptom;
use crate::diagnosis::doctor::drop_symptoms;
use crate::diagnosis::doctor::drops::changed_mac;
use crate::fixtures::{attachment, cluster, create, network};

/// The severity for a reason, in a container that forwards or not, and whose interface was found with this MAC address.
fn severity(reason: &str, forward: bool, mac: Option<MacAddr>) -> Option<Severity> {
    let mut intent = cluster(1);
    let blue = network(&mut intent, create(1, "blue", &["10.1.0.0/24"])).unwrap();
    let mut attached = attachment(1, &blue, [10, 1, 0, 9]);
    attached.endpoint.forward = forward;
    let place = |it| Symptom { network: Some("blue".to_owned()), endpoints: vec!["c1".to_owned()], ..it };
    let known = Vec::from_iter(changed_mac(mac, &attached.endpoint, "").map(place));
    let id = attached.endpoint.id;
    drop_symptoms(&intent, &[(id, attached)].into(), &[(id, reason)], &known).first().map(|it| it.severity)
}

#[test]
fn only_drops_that_a_container_causes_and_that_cost_traffic_are_symptoms() {
    for reason in ["spoofed_mac", "spoofed_address", "spoofed_neighbour", "vlan"] {
        assert_eq!(severity(reason, false, None), Some(Severity::Error), "{reason}");
    }
    assert_eq!(severity("gateway_busy", false, None), Some(Severity::Warning));
    assert_eq!(severity("no_egress", true, None), Some(Severity::Error));
    let harmless = "policy bandwidth held internal metadata unknown_neighbour unknown_destination no_egress no_route \
                    reset_held not_ip multicast link_local_source";
    for reason in harmless.split(' ') {
        assert_eq!(severity(reason, false, None), None, "{reason}");
    }
}

#[test]
fn a_changed_mac_address_explains_the_drops() {
    let mac = |last| Some(MacAddr::locally_administered([2, 0, 0, 0, 0, last]));
    assert_eq!(severity("spoofed_mac", false, mac(1)), Some(Severity::Error));
    assert_eq!(severity("spoofed_mac", false, mac(7)), None);
}
