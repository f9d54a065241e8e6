use overlay_api::Verdict::{self, Allowed, Denied};
use overlay_api::model::{Policy, PolicyMode};

use super::*;
use crate::fixtures::{World, attachment, create, network};

/// Checks a connection in a cluster with the containers `c2` and `c3`, of which the first has these rules.
fn checked(from: &str, to: &str) -> Result<PolicyCheck, ApiError> {
    let mut world = World::new();
    let dual = network(&mut world.intent, create(2, "dual", &["10.2.0.0/24", "fd00:2::/64"])).unwrap();
    for n in [2, 3] {
        let mut container = attachment(n, &dual, [10, 2, 0, n]);
        container.endpoint.ip6 = format!("fd00:2::{n}").parse().ok();
        world.add_local(container);
    }
    let rules = |text: &str| Some(text.split(';').map(|rule| rule.parse().unwrap()).collect());
    let mut policy = Policy::new("p".parse().unwrap(), "name=c2".parse().unwrap(), PolicyMode::Enforce);
    policy.incoming = rules("2001:db8::/32 except 2001:db8:1::/48 port 80;fd00:2::/64 port 80");
    policy.outgoing = rules(
        "239.1.1.1 port 5000/udp;ff15::/16 port 5000/udp;224.0.0.18 port ip/112;outside port 53/udp;\
         2001:db8::/32 except 2001:db8:1::/48 port 443;203.0.113.0/25;203.0.113.128/25",
    );
    world.intent.policies.insert(policy.name.clone(), policy);
    let roster = Roster::new(world.me, &world.intent, &world.view, &world.attachments);
    check(&roster, &TraceQuery { from: from.to_owned(), to: to.to_owned() })
}

fn verdict(from: &str, to: &str) -> Verdict {
    checked(from, to).unwrap_or_else(|error| panic!("{from} -> {to}: {error}")).verdict
}

#[test]
fn a_group_is_judged_by_the_senders_rules() {
    for (to, expected) in [
        ("239.1.1.1:5000/udp", Allowed),
        ("239.1.1.1:5001/udp", Denied),
        ("239.1.1.2:53/udp", Denied),
        ("[ff15::1]:5000", Allowed),
        ("ff02::fb", Denied),
        ("224.0.0.18:ip/112", Allowed),
        ("239.0.0.0/8:5000", Denied),
    ] {
        assert_eq!(verdict("c2", to), expected, "{to}");
    }
    assert!(checked("c3", "ff02::fb").unwrap().ends[0].message.contains("each receiver"));
    assert!(checked("239.1.1.1", "c2:80").unwrap_err().error.contains("sends nothing"));
    assert!(checked("c2", "239.1.1.1:udp").unwrap_err().error.contains("not one port"));
}

#[test]
fn a_prefix_is_allowed_only_if_all_of_its_addresses_are() {
    for (from, to, expected) in [
        ("c2", "2001:db8:2::/48:443", Allowed),
        ("c2", "[2001:db8:2::/48]:443", Allowed),
        ("c2", "[2001:db8:2::]/48:443", Allowed),
        ("c2", "2001:db8:2::/48", Denied),
        ("c2", "2001:db8::/32:443", Denied),
        ("c2", "203.0.113.0/24:80", Allowed),
        ("c2", "203.0.112.0/23:80", Denied),
        ("c2", "0.0.0.0/0:53/udp", Denied),
        ("c3", "::/0:80", Allowed),
        ("2001:db8:2::/48", "c2:80", Allowed),
        ("2001:db8::/32", "c2:80", Denied),
        ("[2001:db8::1]", "c2:80", Allowed),
        ("fd00:2::/64", "c2:80", Allowed),
        ("10.2.0.0/24", "c2:80", Denied),
    ] {
        assert_eq!(verdict(from, to), expected, "{from} -> {to}");
    }
    for (from, to) in [("c2", "2001:db8::/32:443"), ("2001:db8::/32", "c2:80")] {
        let [allowed, denied] = checked(from, to).unwrap().ends.try_into().unwrap();
        assert!(allowed.message.starts_with("for 2001:db8::/48 and 2001:db8:2::-"), "{allowed:?}");
        assert!(denied.message.starts_with("for 2001:db8:1::/48, the policy p does not"), "{denied:?}");
        assert_eq!(denied.rule.unwrap().peer.to_string(), "2001:db8:1::/48");
    }
}

#[test]
fn the_advice_for_one_client_lets_no_other_in() {
    let advice = |from| checked(from, "c2:5432").unwrap().ends[0].rule.clone().unwrap().to_string();
    assert_eq!(advice("198.51.100.7"), "198.51.100.7 port 5432");
    assert_eq!(advice("outside"), "outside port 5432");
}

#[test]
fn a_container_is_judged_by_the_address_that_it_uses() {
    assert_eq!([verdict("fd00:2::3", "c2:80"), verdict("10.2.0.3", "c2:80")], [Allowed, Denied]);
    assert!(checked("c3", "c2:80").unwrap().warnings[0].contains("over IPv6, it is allowed"));
    assert!(checked("c3", "c2:81").unwrap().warnings.is_empty());
}
