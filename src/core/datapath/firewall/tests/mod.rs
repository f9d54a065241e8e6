mod clients;
mod tunnel;

use super::*;

const DEVICE: &str = "overlay0";

fn route(inside: &str) -> Route {
    Route { device: DEVICE.to_owned(), inside: inside.parse().unwrap(), outside: Some("eth0".to_owned()) }
}

/// Describes where the agent's rules go, and what still drops IPv4 packets then.
fn judge(table: &Table) -> String {
    let routes = [route("240.0.0.0/8")];
    let places = table.places(&routes);
    let blockers = table.blockers(&routes[0], &places).into_iter().map(|blocker| match blocker.rule {
        Some(RuleId::Line(line)) => format!("blocked by {line}"),
        Some(RuleId::Handle(handle)) => format!("blocked by {handle}"),
        None => format!("blocked by the policy of {}", blocker.chain),
    });
    let places = places.iter().map(|place| format!("{} {}", place.chain, place.index));
    places.chain(blockers).collect::<Vec<_>>().join(", ")
}

/// Each case has the rules, separated by `;`, and the expected result.
fn check(policy: &str, cases: &[(&str, &str)]) {
    for (rules, expected) in cases {
        let listing = format!("-P FORWARD {policy}\n-N A\n-N B\n{}", rules.replace("; ", "\n"));
        assert_eq!(judge(&iptables::parse(&listing, DEVICE)), *expected, "{rules}");
    }
}

#[test]
fn the_rules_go_before_a_catch_all_however_it_is_written() {
    check(
        "ACCEPT",
        &[
            ("", ""),
            (r#"-A FORWARD -m comment --comment "999 \" -j drop all" -j DROP"#, "FORWARD 0"),
            ("-A FORWARD -m comment --comment -j -j REJECT --reject-with icmp-host-prohibited", "FORWARD 0"),
            ("-A FORWARD -m state --state INVALID,NEW -j DROP", "FORWARD 0"),
            ("-A FORWARD -m conntrack ! --ctstate RELATED,ESTABLISHED -j DROP", "FORWARD 0"),
            ("-A FORWARD ! -i br+ -j DROP", "FORWARD 0"),
            ("-A FORWARD -m limit --limit 3/min --limit-burst 10 -j LOG; -A FORWARD -j DROP", "FORWARD 0"),
            ("-A FORWARD -p tcp -j REJECT --reject-with tcp-reset; -A FORWARD -j REJECT", "FORWARD 0"),
            ("-A FORWARD -j A; -A A -j LOG; -A A -g B; -A B -j DROP", "FORWARD 0"),
            (
                "-A INPUT -j A; -A FORWARD -j A; -A A -p tcp -m tcp --dport 22 -j ACCEPT; -A A -j DROP",
                "FORWARD 0",
            ),
            ("-A FORWARD -j A; -A A -j B; -A B -j A; -A FORWARD -j DROP", "FORWARD 1"),
        ],
    );
    check(
        "DROP",
        &[
            ("", "FORWARD 0"),
            ("-A FORWARD -j A; -A A -j RETURN", "FORWARD 1"),
            ("-A FORWARD -j A; -A FORWARD -j B; -A A -m limit --limit 3/min -j LOG", "FORWARD 0"),
            ("-A FORWARD -j RETURN; -A FORWARD -j ACCEPT", "FORWARD 0"),
            ("-A FORWARD -j ACCEPT", ""),
            ("-A FORWARD -i overlay0 -j ACCEPT", "FORWARD 1"),
        ],
    );
}

#[test]
fn specific_rules_keep_their_effect() {
    check(
        "DROP",
        &[
            ("-A FORWARD -d 192.0.2.1/32 -j DROP", "FORWARD 1"),
            ("-A FORWARD -p udp -j REJECT", "FORWARD 1"),
            ("-A FORWARD -p tcp -m tcp --dport 25 -j REJECT; -A FORWARD -j REJECT", "FORWARD 1"),
            ("-A FORWARD -p tcp -j TCPMSS --clamp-mss-to-pmtu", "FORWARD 1"),
            ("-A FORWARD -d 192.0.2.1/32 -j A; -A FORWARD -j A; -A A -j LOG; -A A -j DROP", "FORWARD 1"),
            ("-A FORWARD -j A; -A A -m set --match-set bad dst -j DROP; -A A -j DROP", "A 1"),
            ("-A FORWARD -g A; -A A -d 192.0.2.1/32 -j DROP", "A 1"),
            ("-A FORWARD -j A; -A A -m limit --limit 9/sec -j RETURN; -A A -j DROP", "FORWARD 1"),
            ("-A FORWARD -o eth1 -j DROP; -A FORWARD -s 10.0.0.0/8 -j DROP", "FORWARD 2"),
        ],
    );
}

#[test]
fn a_rule_that_keeps_its_effect_and_drops_nearly_everything_is_named() {
    let named = |rule: &str, places: &str| {
        check("ACCEPT", &[(&format!("{rule}; -A A -j DROP"), &format!("{places}blocked by {rule}"))]);
    };
    named("-A FORWARD -i overlay0 -j DROP", "");
    named("-A FORWARD -i o+ -j A", "");
    named("-A FORWARD -o eth0 -j REJECT", "");
    named("-A FORWARD -i eth0 -j DROP", "");
    named("-A FORWARD -s 240.0.0.0/4 -j A", "");
    named("-A FORWARD ! -s 172.17.0.0/16 -j DROP", "");
    named("-A FORWARD ! -d 10.0.0.0/8 -j DROP", "");
    check(
        "ACCEPT",
        &[
            ("-A FORWARD -m state --state ESTABLISHED -j ACCEPT; -A FORWARD -i eth0 -j DROP", ""),
            (
                "-A FORWARD ! -o eth0 -j DROP; -A FORWARD -d 192.0.2.1/32 -j DROP",
                "blocked by -A FORWARD ! -o eth0 -j DROP",
            ),
            ("-P PREROUTING DROP", "blocked by the policy of PREROUTING"),
            ("-P PREROUTING ACCEPT; -A PREROUTING -i eth0 -s 240.0.0.0/4 -j DROP", ""),
            (
                "-A INPUT -j A; -A FORWARD -j A; -A A -d 192.0.2.1/32 -j DROP; -A A -j DROP",
                "blocked by -A A -j DROP",
            ),
            ("-A FORWARD -j A; -A A -d 192.0.2.1/32 -j RETURN; -A A -j DROP", "blocked by -A A -j DROP"),
        ],
    );
}

#[test]
fn the_agents_rules_move_behind_a_rule_that_was_appended() {
    let own = "-A FORWARD -i overlay0 -j ACCEPT
-A FORWARD -o overlay0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n";
    let routes = [route("240.0.0.0/8")];
    let rules = OwnRules { device: DEVICE, lets_in: false };
    let table = iptables::parse(&format!("-P FORWARD DROP\n{own}"), DEVICE);
    assert!(table.has_own_rules_at(rules, &table.places(&routes)));
    assert!(!table.has_own_rules_at(OwnRules { lets_in: true, ..rules }, &table.places(&routes)));
    let table = iptables::parse(&format!("-P FORWARD DROP\n{own}-A FORWARD -d 192.0.2.1/32 -j DROP"), DEVICE);
    let places = table.places(&routes);
    assert!(!table.has_own_rules_at(rules, &places));
    let inserted = own.replacen("-A FORWARD", "-I FORWARD 2", 1).replacen("-A FORWARD", "-I FORWARD 3", 1);
    let expected = format!("*filter\n{}{inserted}COMMIT\n", own.replace("-A ", "-D "));
    assert_eq!(iptables::script("filter", &table, rules, &places), expected);
}

fn nft_table(rules: &[&str]) -> Table {
    nft_chain("forward", rules)
}

/// A table with one base chain. Each rule's handle is its index.
fn nft_chain(hook: &str, rules: &[&str]) -> Table {
    let place = r#""family": "inet", "table": "fw""#;
    let rule = |(handle, statements)| {
        format!(r#", {{"rule": {{{place}, "chain": "f", "handle": {handle}, "expr": [{statements}]}}}}"#)
    };
    let rules: String = rules.iter().enumerate().map(rule).collect();
    let json = format!(
        r#"{{"nftables": [{{"chain": {{{place}, "name": "f", "type": "filter", "hook": "{hook}"}}}}{rules}]}}"#
    );
    nftables::parse(&json).unwrap().into_values().next().unwrap().table
}

#[test]
fn rules_of_nftables_are_judged_alike() {
    let drop_if = |left: &str, right: &str| {
        format!(r#"{{"match": {{"op": "==", "left": {left}, "right": {right}}}}}, {{"drop": null}}"#)
    };
    let source = r#"{"payload": {"protocol": "ip", "field": "saddr"}}"#;
    let last = r#"{"counter": {"packets": 0}}, {"log": null}, {"reject": null}"#;
    let states = r#"{"vmap": {"key": {"ct": {"key": "state"}},
        "data": {"set": [["established", {"accept": null}], ["new", {"drop": null}]]}}}"#;
    let bogons = r#"{"set": ["192.0.2.1", {"range": ["224.0.0.0", "255.255.255.255"]}]}"#;
    assert_eq!(judge(&nft_table(&[last])), "f 0");
    assert_eq!(judge(&nft_table(&[&drop_if(source, r#""@bad""#), last])), "f 1");
    assert_eq!(judge(&nft_table(&[&drop_if(source, bogons), last])), "f 1, blocked by 0");
    assert_eq!(judge(&nft_table(&[&drop_if(r#"{"meta": {"key": "nfproto"}}"#, r#""ipv6""#)])), "");
    assert_eq!(judge(&nft_table(&[r#"{"quota": {"val": 1}}, {"drop": null}"#])), "");
    assert_eq!(judge(&nft_table(&[states])), "f 0");
}

/// Whether a chain that accepts what has this value, and drops the rest, closes a TCP port.
fn closes_despite(left: &str, right: &str) -> bool {
    let accept =
        format!(r#"{{"match": {{"op": "==", "left": {left}, "right": {right}}}}}, {{"accept": null}}"#);
    let table = nft_chain("input", &[&accept, r#"{"drop": null}"#]);
    table.closes(Arrival { device: "eth0", family: Family::V4, protocol: Protocol::Tcp, port: 2377 })
}

#[test]
fn protocols_of_nftables_are_read_by_name_and_by_number() {
    for (accepted, is_closed) in [
        (r#"{"set": ["icmp", "ipv6-icmp"]}"#, true),
        (r#"{"set": [1, 58]}"#, true),
        (r#"{"set": ["tcp", 253]}"#, false),
        (r#""tcp""#, false),
        ("6", false),
    ] {
        assert_eq!(closes_despite(r#"{"meta": {"key": "l4proto"}}"#, accepted), is_closed, "{accepted}");
    }
}

#[test]
fn a_port_that_a_named_set_may_open_is_not_called_closed() {
    let source = r#"{"payload": {"protocol": "ip", "field": "saddr"}}"#;
    let port = r#"{"payload": {"protocol": "tcp", "field": "dport"}}"#;
    for left in [source, port, &format!(r#"{{"concat": [{source}, {port}]}}"#)] {
        assert!(!closes_despite(left, r#""@allowed""#), "{left}");
    }
    assert!(closes_despite(port, r#"{"set": [22, 80]}"#));
}
