//! Look-ups that fail.

use std::time::Duration;

use overlay_api::model::Severity;

use crate::cluster::facts::Symptom;
use crate::diagnosis::doctor::LookupFailure::{self, Refused, ServFail, Timeout, Truncated};
use crate::diagnosis::doctor::{LookupLog, PastLookup, ResolverTrial};
use crate::diagnosis::redact;

type Resolver<'a> = &'a dyn Fn(&str) -> Option<LookupFailure>;

/// Each name is asked for three times. The host searches in `lan`.
fn log(names: &[String], resolver: Resolver<'_>) -> LookupLog {
    let mut log = LookupLog::default();
    for (millis, name) in (0..).zip(names.iter().cycle().take(3 * names.len())) {
        let (failure, at) = (resolver(name), Duration::from_millis(millis));
        let lookup = PastLookup { name: name.clone(), record_type: 1, query: Vec::new(), failure, at };
        log.record(lookup, &["Lan.".to_owned()]);
    }
    log
}

fn examine(log: &mut LookupLog, seconds: u64, resolver: Resolver<'_>) -> Option<Symptom> {
    let repeated = log.to_repeat(Duration::from_secs(seconds));
    let trial = ResolverTrial {
        address: [192, 0, 2, 53].into(),
        root: resolver("."),
        delay: Duration::ZERO,
        repeated: repeated.iter().map(|it| resolver(&it.name)).collect(),
    };
    log.judge(&repeated, &[trial])
}

/// Names with a number in the place of `#`.
fn names(patterns: &[(usize, &str)]) -> Vec<String> {
    let numbered = |(count, pattern): &(usize, &str)| {
        Vec::from_iter((0..*count).map(|number| pattern.replace('#', &number.to_string())))
    };
    patterns.iter().flat_map(numbered).collect()
}

fn fails_at_bad(failure: LookupFailure) -> impl Fn(&str) -> Option<LookupFailure> {
    move |name| name.contains("bad").then_some(failure)
}

fn severity(patterns: &[(usize, &str)], resolver: Resolver<'_>) -> Option<Severity> {
    examine(&mut log(&names(patterns), resolver), 10, resolver).map(|it| it.severity)
}

#[test]
fn a_resolver_that_fails_half_of_the_names_is_named_until_it_answers() {
    let names = names(&[(30, "bad#.example.test"), (30, "good#.example.test")]);
    for (failure, words) in [(ServFail, "SERVFAIL"), (Refused, "REFUSED"), (Timeout, "without a reply")] {
        let resolver = fails_at_bad(failure);
        let mut log = log(&names, &resolver);
        let found = examine(&mut log, 10, &resolver).unwrap();
        let evidence = found.evidence.join("\n");
        assert!(found.severity == Severity::Error && found.text.contains("192.0.2.53"), "{found:?}");
        assert!(["30 of the 60", "50 %", words, "bad0.example.test"].iter().all(|it| evidence.contains(it)));
        assert!(!redact::text(&format!("{}\n{}\n{evidence}", found.text, found.hint)).contains("example"));
        assert_eq!(examine(&mut log, 11, &|_| None), None);
        assert_eq!(log.to_repeat(Duration::from_secs(12)), []);
    }
    let resolver = fails_at_bad(ServFail);
    assert_eq!(examine(&mut log(&names, &resolver), 200, &resolver), None);
}

#[test]
fn the_finding_says_if_only_queries_for_ipv6_addresses_fail() {
    let affected = |failing_type| {
        let mut log = LookupLog::default();
        for name in names(&[(10, "www.shop#.test")]) {
            for record_type in [1, 28] {
                let failure = (record_type == failing_type).then_some(Timeout);
                let lookup = PastLookup {
                    name: name.clone(),
                    record_type,
                    query: Vec::new(),
                    failure,
                    at: Duration::ZERO,
                };
                log.record(lookup, &[]);
            }
        }
        examine(&mut log, 10, &|name| (name != ".").then_some(Timeout)).unwrap().affected
    };
    assert!(affected(28).contains("AAAA") && !affected(1).contains("AAAA"));
}

#[test]
fn what_is_not_the_resolvers_fault_is_no_error() {
    let with_good =
        |bad: &[(usize, &str)]| severity(&[bad, &[(5, "www.good#.test")]].concat(), &fails_at_bad(ServFail));
    assert_eq!(with_good(&[(3, "bad#.test")]), Some(Severity::Error));
    for harmless in [
        [(0, ""), (0, "")],
        [(1, "bad.test"), (1, "api.bad.good0.test")],
        [(7, "host#.bad.test"), (0, "")],
        [(20, "bad#.lan"), (20, "bad#")],
        [(20, "#.bad.in-addr.arpa"), (20, "bad#.local")],
        [(5, "www.good#.test.bad1.test"), (5, "www.good#.test.bad2.test")],
    ] {
        assert_eq!(with_good(&harmless), None, "{harmless:?}");
    }
    assert_eq!(with_good(&[(30, "host#.bad.test"), (1, "bad.example")]), Some(Severity::Warning));
    assert_eq!(severity(&[(5, "bad#.test"), (500, "good#.test")], &fails_at_bad(ServFail)), None);
}

#[test]
fn one_name_is_enough_if_the_root_fails_too_or_tcp_is_blocked() {
    let one = [(1, "bad.test")];
    assert_eq!(severity(&one, &fails_at_bad(ServFail)), None);
    assert_eq!(severity(&one, &|_| Some(ServFail)), Some(Severity::Error));
    let resolver = fails_at_bad(Truncated);
    let found = examine(&mut log(&names(&[(1, "bad.test"), (50, "good#.test")]), &resolver), 10, &resolver);
    assert!(found.unwrap().hint.contains("TCP 53"));
}

#[test]
fn a_resolver_is_dead_only_if_it_replies_to_nothing() {
    let asked = [(5, "bad#.test"), (5, "good#.test")];
    assert_eq!(severity(&asked, &|_| Some(Timeout)), None);
    assert_eq!(severity(&asked, &|name| (!name.contains("good")).then_some(Timeout)), Some(Severity::Error));
}

#[test]
fn a_flood_of_names_leaves_the_latest() {
    let resolver = fails_at_bad(ServFail);
    let found = examine(&mut log(&names(&[(3000, "bad#.test")]), &resolver), 10, &resolver).unwrap();
    let remembered: usize = found.evidence[0].split(' ').next().unwrap().parse().unwrap();
    assert!((500..=1024).contains(&remembered), "{found:?}");
}

#[test]
fn late_answers_count_for_a_while_although_a_cache_repeats_them_at_once() {
    let mut log = log(&names(&[(4, "www.site#.test")]), &|_| Some(LookupFailure::Late));
    assert!(examine(&mut log, 5, &|_| None).is_some());
    assert!(examine(&mut log, 31, &|_| None).is_none());
}
