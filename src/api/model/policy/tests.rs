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

#[test]
fn a_new_rule_with_a_slip_gets_a_spelling_that_is_taken() {
    for (written, meant) in [
        ("service=api:5432", "service=api port 5432"),
        ("project=shop,service=dns:53/udp", "project=shop,service=dns port 53/udp"),
        ("api:5432", "service=api port 5432"),
        ("service=api 80 443", "service=api port 80,443"),
        ("service=api,port=80", "service=api port 80"),
        ("service=api\tPORT udp/53", "service=api port 53/udp"),
        ("Service=api", "service=api"),
        ("service: api", "service=api"),
        ("service=web,api", "service=api|web"),
        ("service=web,service=api port 80", "service=api|web"),
        ("project=a,network=x,network=y", "project=a,network=x|y"),
        ("dns:example.com:443", "dns:example.com port 443"),
        ("DNS=example.com", "dns:example.com"),
        ("https://ann@example.com/a?b=c", "dns:example.com port 443"),
        ("dns:http://192.0.2.1:8080/", "192.0.2.1 port 8080"),
        ("[fd00::1]:80", "fd00::1 port 80"),
        ("Host:22", "host port 22"),
    ] {
        let hint = Rule::read(written).unwrap_err().hint;
        assert!(hint.contains(&format!("write '{meant}'")), "{written}: {hint}");
        assert_eq!(Rule::read(meant).unwrap().to_string(), meant);
    }
    for (written, words) in [
        ("10.0.0.0/8 except 10.0.0.0/8", "leaves no address"),
        ("service=web,service!=web|api", "excludes all"),
        ("tag.a=*,tag.a!=*", "excludes all"),
        ("network=10.0.0.0/8", "a subnet by itself"),
        ("service=api udp 53", "as in"),
    ] {
        let error = Rule::read(written).unwrap_err().to_string();
        assert!(error.contains(words), "{written}: {error}");
    }
    for right in ["tag.image=postgres:16", "service=a|b,service!=b", "project=*,project=a", "dns:*"] {
        Rule::read(right).unwrap();
    }
    Selector::read("network=a,network=b").unwrap();
    assert!(Selector::read("service=a,service=b").unwrap_err().hint.ends_with("'service=a|b'"));
    assert!(Selector::read("db").unwrap_err().hint.ends_with("'service=db'"));
}

#[test]
fn a_spelling_that_gets_wider_is_refused_unless_it_is_stored() {
    for (written, stored, hint) in [
        ("192.168.1.1/24", "192.168.1.0/24", "192.168.1.0/24"),
        ("fd00::1/64", "fd00::/64", "fd00::/64"),
        (
            "10.0.0.0/8 except 10.2.0.1/32,10.1.0.1/16",
            "10.0.0.0/8 except 10.1.0.0/16,10.2.0.1",
            "10.1.0.0/16",
        ),
        ("dns:*.", "dns:*", "dns:*"),
    ] {
        for error in
            [Rule::read(&format!("{written} port 443")).unwrap_err(), Peer::read(written).unwrap_err()]
        {
            assert!(error.hint.contains(hint), "{error}");
        }
        assert_eq!(serde_json::from_value::<Peer>(written.into()).unwrap(), Peer::read(stored).unwrap());
    }
}

fn admitting(rules: &str) -> Policy {
    let mut policy = Policy::new(Name::fit("p"), Selector::default(), PolicyMode::Enforce);
    policy.incoming = Some(rules.split(';').map(|rule| rule.parse().unwrap()).collect());
    policy
}

#[test]
fn no_rule_may_undo_what_another_one_excludes() {
    for (rules, hint) in [
        ("service!=web;host;service!=api", "'service!=api|web'"),
        ("project=a,name!=b port 80;project=a,name!=c port 80", "'project=a,name!=b|c port 80'"),
        ("10.0.0.0/8 except 10.0.0.1;10.0.0.0/8 except 10.0.0.2", "'10.0.0.0/8 except 10.0.0.1,10.0.0.2'"),
    ] {
        let error = admitting(rules).check_slips(None).unwrap_err();
        assert!(error.hint.ends_with(hint), "{rules}: {error}");
    }
    for rules in [
        "service!=web port 80;service!=api port 443",
        "service!=web;project!=blog",
        "service!=web;service=web port 443",
        "10.0.0.0/8;10.0.0.0/8 except 10.0.0.1",
        "service!=web;service!=web",
    ] {
        assert_eq!(admitting(rules).check_slips(None), Ok(()), "{rules}");
    }
}

#[test]
fn a_stored_slip_opens_and_stands_in_the_way_of_no_other_change() {
    let rules = "service=api:5432;service!=web;service!=api";
    let stored: Policy = serde_json::from_value(serde_json::json!(admitting(rules))).unwrap();
    assert_eq!((stored.check(), &stored), (Ok(()), &admitting(rules)));
    assert!(stored.check_slips(None).unwrap_err().hint.ends_with("'service=api port 5432'"));
    assert_eq!(admitting(&format!("{rules};host")).check_slips(Some(&stored)), Ok(()));
    assert!(admitting(&format!("{rules};service!=db")).check_slips(Some(&stored)).is_err());
}
