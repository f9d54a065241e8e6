use super::*;

#[test]
fn rules_are_read_as_people_write_them() {
    for (written, shown) in [
        ("service=web|api, project == shop port 443,80", "project=shop,service=api|web port 80,443"),
        ("overlay.tag.tier!=*", "tag.tier!=*"),
        ("all ports 53/UDP, 1-9/sctp,icmp,ip/58,ip/47,ip/6", "all port icmp,tcp,53/udp,ip/47,1-9/sctp"),
        ("dns:*.Example.COM. port none", "dns:*.example.com port none"),
        ("10.1.2.3/8 except 10.2.0.0/16, 10.1.0.1", "10.0.0.0/8 except 10.1.0.1,10.2.0.0/16"),
        (" fd00::1 ", "fd00::1"),
    ] {
        let rule: Rule = written.parse().unwrap();
        assert_eq!((rule.to_string().as_str(), shown.parse()), (shown, Ok(rule)));
    }
}

#[test]
fn a_mistake_in_a_rule_gets_its_cure() {
    for (written, cure) in [
        ("example.com", "write dns:example.com"),
        ("web", "service=web"),
        ("servce=web", "use project, service"),
        ("service=web,api", "service=api"),
        ("service=", "use letters"),
        ("dns:https://example.com", "without a port"),
        ("dns:a.*.com", "dns:*.example.com"),
        ("dns:192.0.2.1", "without `dns:`"),
        ("10.0.0.0/8 except 11.0.0.0/8", "is not in 10.0.0.0/8"),
        ("::ffff:10.0.0.1", "as in 10.0.0.1"),
        ("host port http", "53/udp"),
        ("host port 1/icmp", "53/udp"),
        ("host port 0", "1 to 65535"),
    ] {
        let error = written.parse::<Rule>().unwrap_err().to_string();
        assert!(error.contains(cure), "{written}: {error}");
    }
    assert!("dns:a.example".parse::<Rule>().unwrap().check(Direction::In).is_err());
    assert!("host port none".parse::<Rule>().unwrap().check(Direction::Out).is_err());
}

#[test]
fn a_wildcard_matches_all_names_below_its_parent_and_no_other() {
    let names = ["example.com", "a.example.com", "a.b.example.com", "badexample.com"];
    for (pattern, expected) in [
        ("*.example.com", [false, true, true, false]),
        ("example.com", [true, false, false, false]),
        ("*", [true; 4]),
    ] {
        let pattern: DnsPattern = pattern.parse().unwrap();
        assert_eq!(names.map(|name| pattern.matches(name)), expected);
        assert_eq!(names.map(|name| DnsPattern::all_for(name).any(|it| it == pattern)), expected);
    }
}
