//! Routes that overlap a network.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::Severity::{self, Error, Warning};

use crate::cluster::facts::Symptom;
use crate::diagnosis::doctor::{HostRoute, SubnetUse};

const CONTAINER: [u8; 4] = [10, 1, 0, 9];
const CLIENT: [u8; 4] = [10, 1, 0, 200];

fn subnet() -> SubnetUse {
    let (network, net) = ("blue".parse().unwrap(), "10.1.0.0/24".parse().unwrap());
    SubnetUse { network, net, exposed: BTreeSet::new(), has_entrance: false, clients: Vec::new() }
}

fn via(destination: &str) -> HostRoute {
    let (router, device) = (Some([192, 0, 2, 254].into()), Some("eth0".to_owned()));
    HostRoute { destination: destination.parse().unwrap(), router, device, ..HostRoute::default() }
}

fn blackhole(destination: &str) -> HostRoute {
    HostRoute { rejects: Some("blackhole"), router: None, device: None, ..via(destination) }
}

/// The symptom if the kernel takes this route for all that it covers.
fn symptom(subnet: &SubnetUse, route: &HostRoute) -> Option<Symptom> {
    let checked = subnet.to_check(&[route.destination].into());
    let covered = checked.into_iter().filter(|it| route.destination.contains(it));
    subnet.faults(&covered.map(|it| (it, route.clone())).collect()).pop().map(|(_, symptom)| symptom)
}

#[test]
fn a_route_is_an_error_only_where_somebody_suffers() {
    let exposed = SubnetUse { exposed: [IpAddr::from(CONTAINER)].into(), ..subnet() };
    let asked = SubnetUse { clients: vec![CLIENT.into()], ..subnet() };
    let entered = SubnetUse { has_entrance: true, ..subnet() };
    let in_table = |route| HostRoute { table: Some(52), ..route };
    let own = HostRoute { device: Some("overlay-h001001".to_owned()), ..via("10.1.0.0/24") };
    let table: [(HostRoute, [Option<Severity>; 4]); 11] = [
        (via("10.1.0.0/24"), [Some(Warning), Some(Error), Some(Error), None]),
        (via("10.1.0.0/25"), [Some(Warning), Some(Error), Some(Warning), Some(Warning)]),
        (via("10.1.0.128/25"), [Some(Warning), Some(Warning), Some(Error), Some(Warning)]),
        (blackhole("10.1.0.0/24"), [None, Some(Error), None, None]),
        (via("10.0.0.0/8"), [None, None, Some(Error), None]),
        (in_table(via("10.0.0.0/8")), [None, Some(Error), Some(Error), None]),
        (via("0.0.0.0/1"), [None; 4]),
        (via("0.0.0.0/0"), [None; 4]),
        (via("10.2.0.0/24"), [None; 4]),
        (HostRoute { is_of_address: true, ..via("10.1.0.128/25") }, [None, None, Some(Error), None]),
        (own, [None; 4]),
    ];
    for (route, expected) in table {
        let found =
            [&subnet(), &exposed, &asked, &entered].map(|it| symptom(it, &route).map(|it| it.severity));
        assert_eq!(found, expected, "{route}");
    }
}

#[test]
fn the_hint_has_the_command_for_the_route() {
    let exposed = SubnetUse { exposed: [IpAddr::from(CONTAINER)].into(), ..subnet() };
    let hint = |route| symptom(&exposed, &HostRoute { table: Some(52), ..route }).unwrap().hint;
    assert!(hint(blackhole("10.1.0.0/25")).contains("`ip route delete blackhole 10.1.0.0/25 table 52`"));
    assert!(hint(via("10.0.0.0/8")).contains("`ip rule add to 10.1.0.0/24 lookup main`"));
}
