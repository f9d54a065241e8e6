//! The rule that accepts VXLAN from the tunnel.

use super::super::*;

const DEVICE: &str = "wg";
const OWN: &str = "-A INPUT -i wg -p udp -m udp --dport 4790 -m comment --comment overlayd-tunnel -j ACCEPT";

fn tunnel(peer: &str) -> TunnelInput {
    let peer = peer.parse().unwrap();
    TunnelInput { device: DEVICE.to_owned(), port: 4790, family: Family::of(peer), peers: [peer].into() }
}

/// `rules` are separated by `;`.
fn table(policy: &str, rules: &str) -> Table {
    let listing = format!("-P INPUT {policy}\n-P PREROUTING ACCEPT\n-P FORWARD DROP\n-N A\n{rules}");
    iptables::parse(&listing.replace("; ", "\n"), "overlay0")
}

/// The chains that lose a rule, and those that get one.
fn change(table: &Table, wanted: Option<&TunnelInput>) -> String {
    let TunnelChange { removed, added, .. } = table.tunnel_change(DEVICE, wanted);
    let removed = removed.iter().map(|(chain, _)| format!("-{chain}"));
    removed.chain(added.iter().map(|(chain, _)| format!("+{chain}"))).collect::<Vec<_>>().join(" ")
}

#[test]
fn only_a_chain_that_drops_the_packets_gets_the_rule() {
    for (policy, rules, expected) in [
        ("ACCEPT", "", ""),
        ("ACCEPT", "-A INPUT -p tcp -j DROP; -A INPUT -i eth0 -j DROP", ""),
        ("ACCEPT", "-A INPUT -p udp -m udp --dport 4789 -j DROP", ""),
        ("ACCEPT", "-A INPUT -p udp -m udp --dport 4790 -j DROP", "+INPUT"),
        ("ACCEPT", "-A INPUT ! -p tcp -j REJECT", "+INPUT"),
        ("ACCEPT", "-A INPUT -s 192.0.2.0/24 -j A; -A A -j DROP", "+INPUT"),
        ("ACCEPT", "-A INPUT -j A; -A A -m mark --mark 0x1 -j RETURN; -A A -j DROP", "+INPUT"),
        ("ACCEPT", "-A PREROUTING -m rpfilter --validmark --invert -j DROP", "+PREROUTING"),
        ("ACCEPT", "-A PREROUTING -j A; -A A -m rpfilter -j RETURN; -A A -j DROP", "+PREROUTING"),
        ("ACCEPT", "-A PREROUTING -m rpfilter --loose --invert -j DROP", ""),
        ("DROP", "", "+INPUT"),
        ("DROP", "-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT", "+INPUT"),
        ("DROP", "-A INPUT -p tcp -m tcp --dport 4790 -j ACCEPT", "+INPUT"),
        ("DROP", "-A INPUT -i eth0 -p udp -m udp --dport 4790 -j ACCEPT", "+INPUT"),
        ("DROP", "-A INPUT -s 192.0.2.2/32 -j ACCEPT", "+INPUT"),
        ("DROP", "-A INPUT -p udp -m multiport --dports 53,4000:5000 -j ACCEPT", ""),
        ("DROP", "-A INPUT -i w+ -j ACCEPT", ""),
    ] {
        assert_eq!(change(&table(policy, rules), Some(&tunnel("192.0.2.2"))), expected, "{policy}: {rules}");
        assert_eq!(change(&table(policy, rules), None), "", "{policy}: {rules}");
    }
}

#[test]
fn a_port_is_closed_only_if_no_sender_reaches_it() {
    let arrival = Arrival { device: "eth0", family: Family::V4, protocol: Protocol::Tcp, port: 2377 };
    for (policy, rules, is_closed) in [
        ("ACCEPT", "", false),
        ("ACCEPT", "-A INPUT -p udp -j DROP; -A INPUT -s 192.0.2.9/32 -j DROP", false),
        ("ACCEPT", "-A INPUT -p tcp -m tcp --dport 2377 -j REJECT", true),
        ("DROP", "-A INPUT -i lo -j ACCEPT; -A INPUT -m state --state ESTABLISHED -j ACCEPT", true),
        ("DROP", "-A INPUT -p udp -m udp --dport 2377 -j ACCEPT", true),
        ("DROP", "-A INPUT -s 192.0.2.0/24 -p tcp -m tcp --dport 22 -j ACCEPT", true),
        ("DROP", "-A INPUT -s 192.0.2.0/24 -p tcp -m tcp --dport 2377 -j ACCEPT", false),
        ("DROP", "-A INPUT -s 192.0.2.0/24 -j A; -A A -j ACCEPT", false),
        ("DROP", "-A INPUT -m set --match-set nodes src -j ACCEPT", false),
        ("DROP", "-A INPUT -m set --match-set admins src -p tcp -m tcp --dport 22 -j ACCEPT", true),
        ("DROP", "-A INPUT -m set --match-set banned src -j DROP", true),
    ] {
        assert_eq!(table(policy, rules).closes(arrival), is_closed, "{policy}: {rules}");
    }
}

#[test]
fn the_rule_stays_until_it_is_passed_over_or_wrong_or_unwanted() {
    let wanted = tunnel("2001:db8::2");
    let of = |rules: &str, wanted| change(&table("DROP", rules), wanted);
    assert_eq!(of(OWN, Some(&wanted)), "");
    assert_eq!(of(&OWN.replace("overlayd-tunnel", "\"overlayd-tunnel\""), None), "-INPUT");
    let perhaps = "-A A -m mark --mark 0x1 -j RETURN; -A A -j DROP";
    assert_eq!(of(&format!("-A INPUT -j A; {OWN}; {perhaps}"), Some(&wanted)), "");
    assert_eq!(of(&format!("-A INPUT -p udp -j DROP; {OWN}"), Some(&wanted)), "-INPUT +INPUT");
    assert_eq!(of(&OWN.replace("4790", "4789"), Some(&wanted)), "-INPUT +INPUT");
    assert_eq!(of(OWN, None), "-INPUT");
    // The rules of the user, and of another agent on this host.
    assert_eq!(of(&OWN.replace("overlayd-tunnel", "mine"), None), "");
    assert_eq!(of(&OWN.replace("-i wg", "-i wg2"), None), "");

    let moved = table("DROP", &format!("-A INPUT -j DROP; {OWN}")).tunnel_change(DEVICE, Some(&wanted));
    let [deleted, inserted] = ["-D INPUT", "-I INPUT 1"].map(|start| OWN.replace("-A INPUT", start));
    assert_eq!(
        iptables::tunnel_script("filter", &moved),
        format!("*filter\n{deleted}\n{inserted}\nCOMMIT\n")
    );
}

#[test]
fn the_rules_for_endpoints_and_for_the_tunnel_leave_each_other_alone() {
    let (table, routes) = (table("DROP", OWN), [super::route("240.0.0.0/8")]);
    assert!(!table.has_own_rules());
    assert_eq!(table.places(&routes), [Place { chain: "FORWARD".to_owned(), index: 0 }]);
    assert_eq!(table.blockers(&routes[0], &table.places(&routes)), []);
}

fn matching(left: &str, right: &str, verdict: &str) -> String {
    format!(r#"{{"match": {{"op": "==", "left": {left}, "right": {right}}}}}, {{"{verdict}": null}}"#)
}

#[test]
fn rules_of_nftables_are_judged_alike_and_name_what_drops_a_peers_packets() {
    let port = |protocol: &str, ports, verdict| {
        matching(&format!(r#"{{"payload": {{"protocol": "{protocol}", "field": "dport"}}}}"#), ports, verdict)
    };
    let from = |address| matching(r#"{"payload": {"protocol": "ip6", "field": "saddr"}}"#, address, "accept");
    let no_route = |flags: &str| {
        matching(&format!(r#"{{"fib": {{"result": "oif", "flags": [{flags}]}}}}"#), "false", "drop")
    };
    let last = r#"{"reject": null}"#;
    for (hook, rules, expected, blocker) in [
        ("input", [&port("udp", "7945", "accept"), last], "+f", Some(1)),
        ("input", [&port("tcp", "4790", "accept"), last], "+f", Some(1)),
        ("input", [&port("udp", r#"{"set": [53, {"range": [4789, 4790]}]}"#, "accept"), last], "", None),
        ("input", [&from(r#""2001:db8::2""#), last], "+f", None),
        ("input", [&from(r#""2001:db8::3""#), last], "+f", Some(1)),
        ("prerouting", [&no_route(r#""saddr", "mark", "iif""#), ""], "+f", Some(0)),
        ("prerouting", [&no_route(r#""saddr""#), ""], "", None),
        ("forward", [last, ""], "", None),
    ] {
        let (table, wanted) = (super::nft_chain(hook, &rules), tunnel("2001:db8::2"));
        assert_eq!(change(&table, Some(&wanted)), expected, "{rules:?}");
        let blockers: Vec<_> = table.tunnel_blockers(&wanted).into_iter().map(|it| it.rule).collect();
        assert_eq!(blockers, Vec::from_iter(blocker.map(|it| Some(RuleId::Handle(it)))), "{rules:?}");
    }
}
