//! Rules by name, in simulated time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::Verdict;
use overlay_api::model::PolicyMode::{self, Audit, Enforce, Learn};

use super::{identity, intent_with, policy};
use crate::cluster::intent::Intent;
use crate::fixtures::node_id;
use crate::policies::{
    Answer, Answers, LookupOutcome, MAX_NAMED, NameRules, NamedEntry, NamedTable, Question, ResolvedNames,
    Searches, Selection, Tenure, Upkeep, Upstream, is_free_reverse_lookup, name_warnings, new_exact_names,
};

const API: &str = "api.example.com";
const HOUR: u32 = 3600;

fn with_rules(mode: PolicyMode, rules: [&str; 2]) -> Intent {
    intent_with([policy("p", "all", mode, rules)])
}

fn site(number: u8) -> IpAddr {
    [203, 0, 113, number].into()
}

/// A node whose containers have the same policies, and its resolver.
struct Node {
    intent: Intent,
    containers: Vec<u32>,
    table: NamedTable,
    answers: Answers,
    now: u32,
    /// The addresses of every name; `None` while the resolver fails.
    zone: Option<Vec<IpAddr>>,
    asked: Vec<Question>,
    /// How often the open connections were judged again.
    judgings: usize,
}

impl Node {
    fn new(mode: PolicyMode, out: &str) -> Self {
        Self {
            intent: with_rules(mode, ["-", out]),
            containers: vec![1],
            table: NamedTable::new(),
            answers: Answers::default(),
            now: 100,
            zone: Some(vec![site(1)]),
            asked: Vec::new(),
            judgings: 0,
        }
    }

    /// The first container gets an address, or connects to it.
    fn uses(&mut self, name: &str, address: IpAddr) {
        let entry = NamedEntry {
            names: [name.to_owned()].into(),
            opens: true,
            tenure: Tenure::after_use(self.now, 5),
        };
        self.table.entry(1).or_default().insert(address, entry);
    }

    fn upkeep(&mut self) {
        let selection = Selection::of(&identity(2, "shop/web"), &self.intent);
        let rules = |id: &u32| match selection.is_watched() {
            true => (*id, NameRules::of(&selection, Some(Upstream::Host))),
            false => (*id, NameRules::default()),
        };
        let containers = BTreeMap::from_iter(self.containers.iter().map(rules));
        let upkeep =
            Upkeep { containers: &containers, observed: &self.table, intent: &self.intent, now: self.now };
        self.answers.want(upkeep.questions(), Duration::from_secs(self.now.into()));
        let desired = upkeep.desired(&self.answers);
        self.judgings += usize::from(upkeep.opens_new_name(&desired));
        self.table = desired;
    }

    /// Returns whether there is news.
    fn ask(&mut self) -> bool {
        let now = Duration::from_secs(self.now.into());
        let mut has_news = false;
        for question in self.answers.take_due(now) {
            let of_family = |all: &Vec<IpAddr>| Answer {
                addresses: all.iter().copied().filter(|it| it.is_ipv6() == question.is_ipv6).collect(),
                ttl: Duration::from_secs(5),
            };
            has_news |= self.answers.note(&question, self.zone.as_ref().map(of_family), now);
            self.asked.push(question);
        }
        has_news
    }

    fn run(&mut self, seconds: u32) {
        for second in 0..seconds {
            if second % 60 == 0 {
                self.upkeep();
            }
            if self.ask() {
                self.upkeep();
            }
            self.now += 1;
        }
    }

    fn open(&self, container: u32) -> Vec<IpAddr> {
        let is_open = |entry: &NamedEntry| entry.opens && entry.tenure >= Tenure::Until(self.now);
        let entries = self.table.get(&container).into_iter().flatten();
        entries.filter(|(_, entry)| is_open(entry)).map(|(address, _)| *address).collect()
    }
}

#[test]
fn one_query_for_each_family_opens_a_rules_name_for_all_containers_but_no_node_network_or_metadata() {
    let mut node =
        Node::new(Enforce, "dns:api.example.com port 443;dns:*.example.org;dns:_x._tcp.example.com");
    let allowed = [site(1), "2001:db8::1".parse().unwrap()];
    let excluded = [node.intent.nodes[&node_id(2)].addr, [10, 1, 0, 77].into(), [169, 254, 169, 254].into()];
    node.zone = Some([&allowed[..], &excluded].concat());
    node.containers = (1..=50).collect();
    node.upkeep();
    assert!(!node.answers.has_tried_rules());
    node.run(1);
    assert!(node.answers.has_tried_rules());
    assert_eq!(node.asked, Question::both(API, Upstream::Host));
    assert_eq!([node.open(1), node.open(50)], [allowed; 2]);

    node.intent.nodes.get_mut(&node_id(2)).unwrap().addr = site(1);
    node.run(1);
    assert!(!node.open(1).contains(&site(1)));
}

#[test]
fn an_address_that_a_container_has_got_stays_until_it_has_moved_on() {
    for (mode, out) in [(Enforce, "dns:*.example.com"), (Enforce, "outside"), (Audit, ""), (Learn, "-")] {
        let mut node = Node::new(mode, out);
        node.uses(API, site(9));
        node.run(5 * HOUR);
        assert!(node.open(1).contains(&site(9)), "{mode} {out}");
        assert_eq!(node.asked.is_empty(), out == "outside");
        node.uses(API, site(1));
        node.run(HOUR + 120);
        assert_eq!(node.open(1), [site(1)], "{mode} {out}");
    }
}

#[test]
fn an_address_that_only_the_node_has_got_closes_an_hour_after_the_name_has_lost_it() {
    let mut node = Node::new(Enforce, "dns:api.example.com");
    node.run(5 * HOUR);
    assert_eq!(node.open(1), [site(1)]);
    node.zone = Some(vec![site(2)]);
    node.run(HOUR);
    assert_eq!(node.open(1), [site(1), site(2)]);
    node.run(120);
    assert_eq!(node.open(1), [site(2)]);
    assert_eq!(node.judgings, 1);
}

#[test]
fn a_resolver_that_fails_closes_nothing_also_after_a_restart() {
    let mut node = Node::new(Enforce, "dns:api.example.com");
    node.run(1);
    node.zone = None;
    node.run(2 * HOUR);
    node.answers = Answers::default();
    node.asked.clear();
    node.run(2 * HOUR);
    assert_eq!(node.open(1), [site(1)]);
    assert!(node.answers.has_tried_rules() && node.asked.len() < 50, "{}", node.asked.len());
    node.zone = Some(Vec::new());
    node.run(2 * HOUR);
    assert!(node.table.is_empty());
}

#[test]
fn addresses_and_queries_end_with_the_rule_the_policy_or_the_container() {
    let ends: [fn(&mut Node); 3] = [
        |node| node.intent = with_rules(Enforce, ["-", ""]),
        |node| node.intent = intent_with([]),
        |node| node.containers.clear(),
    ];
    for end in ends {
        let mut node = Node::new(Enforce, "dns:api.example.com");
        node.uses(API, site(9));
        node.run(1);
        end(&mut node);
        node.asked.clear();
        node.run(HOUR + 120);
        assert!(node.table.is_empty() && node.asked.is_empty() && node.answers.next_due().is_none());
    }
}

#[test]
fn many_names_neither_flood_the_resolver_nor_displace_a_rules_address() {
    let mut node = Node::new(Enforce, "dns:api.example.com;dns:*.example.org");
    for number in 0..5000_u32 {
        node.uses(&format!("{number}.example.org"), IpAddr::from((0xc612_0000 + number).to_be_bytes()));
    }
    node.run(100);
    assert!(node.asked.len() < 100, "{}", node.asked.len());
    assert!(node.open(1).len() == MAX_NAMED && node.open(1).contains(&site(1)));

    let rules = Vec::from_iter((0..20_000).map(|number| format!("dns:{number}.example.org"))).join(";");
    let mut node = Node::new(Enforce, &rules);
    node.upkeep();
    assert_eq!(node.answers.take_due(Duration::ZERO).len(), 32);
    assert!(node.answers.take_due(Duration::MAX).is_empty());
    assert!(
        name_warnings(&intent_with([]), &node.intent, &[identity(2, "shop/web")])[0].contains("only 256")
    );
}

#[test]
fn a_reverse_lookup_needs_no_rule_only_for_an_address_that_the_container_has_not_chosen() {
    let node = intent_with([]).nodes[&node_id(2)].addr.to_string();
    for (rules, address, expected) in [
        (["203.0.113.0/24 port 5432", ""], "203.0.113.7", true),
        (["203.0.113.0/24 except 203.0.113.7", ""], "203.0.113.7", false),
        (["", "dns:api.example.com port none"], "203.0.113.7", true),
        (["", ""], &node, true),
        (["outside", "dns:other.example.com"], "203.0.113.7", false),
        (["0.0.0.0/0", ""], "203.0.113.7", false),
        (["2001:db8::/64", ""], "2001:db8::7", false),
    ] {
        for mode in [Audit, Enforce] {
            let intent = with_rules(mode, rules);
            let selection = Selection::of(&identity(2, "shop/db"), &intent);
            let is_free =
                is_free_reverse_lookup(&selection, &intent, address.parse().unwrap(), &[API.to_owned()]);
            assert_eq!(is_free, expected, "{rules:?} {address}");
        }
    }
}

#[test]
fn an_audit_reports_each_lookup_that_a_denial_would_answer_differently() {
    use LookupOutcome::{Empty, Failed, Found, NoSuchName};
    assert!([Found, Empty, Failed].iter().all(|it| it.is_telling(Verdict::Audited)));
    assert!(!NoSuchName.is_telling(Verdict::Audited) && !Failed.is_telling(Verdict::Allowed));
}

#[test]
fn the_variants_of_a_search_are_left_out() {
    // A name with `+` was found. `own.test` is a search domain of the container alone.
    for (queries, expected) in [
        ("evil.com evil.com.a.test evil.com.b.test evil.com.own.test", "evil.com"),
        ("evil.com.a.test evil.com.own.test evil.com", "evil.com"),
        ("api.com.a.test api.com.b.test +api.com", ""),
        ("wiki.a.test +wiki.b.test", ""),
        ("wiki.a.test wiki.b.test wiki.own.test wiki", "wiki.a.test"),
        ("db", ""),
        ("x.eu.b.test x.eu.b.test.a.test x.eu.b.test.b.test", "x.eu.b.test"),
        ("api.a.test +api.stripe.com evil.com", "api.a.test evil.com"),
    ] {
        let search = ["A.test", "b.test"].map(str::to_owned);
        let mut searches = Searches::default();
        let mut meant = Vec::new();
        for (place, query) in (0..).zip(queries.split(' ')) {
            let name = query.trim_start_matches('+');
            let now = Duration::from_millis(100 * place);
            searches.note(1, name.to_owned(), name != query, Some(name).filter(|_| name == query), now);
            searches.note(2, "evil".to_owned(), true, None, now);
        }
        for tick in 0..100 {
            meant.extend(searches.take_meant(&search, Duration::from_millis(100 * tick)));
        }
        assert_eq!(meant.join(" "), expected, "{queries}");
        assert!(searches.is_empty());
    }
}

#[test]
fn a_change_warns_where_the_node_cannot_open_what_a_program_has() {
    let running = [identity(2, "shop/web")];
    let none = intent_with([]);
    let wildcard = with_rules(Enforce, ["-", "dns:*.example.com port 443"]);
    let exact = with_rules(Enforce, ["-", "dns:api.example.com port 443;dns:*.example.org port none"]);
    let warnings = name_warnings(&none, &wildcard, &running);
    assert!(warnings[0].contains("dns:*.example.com") && warnings[0].contains("service=web"), "{warnings:?}");
    assert!(name_warnings(&none, &wildcard, &[]).is_empty());
    assert!(name_warnings(&wildcard, &wildcard, &running).is_empty());
    assert!(name_warnings(&none, &exact, &running).is_empty());
    assert_eq!(new_exact_names(&wildcard, &exact), [API].into());
    assert!(new_exact_names(&exact, &exact).is_empty());

    let node = none.nodes[&node_id(2)].addr;
    for (addresses, warning) in [
        (Some(vec![site(1)]), None),
        (Some(vec![node]), Some("no name opens")),
        (Some(Vec::new()), Some("no address")),
        (None, Some("do not answer")),
    ] {
        let resolved = ResolvedNames::from_iter([(API.to_owned(), addresses.map(FromIterator::from_iter))]);
        let found = resolved.warnings(&none);
        assert_eq!(found.len(), usize::from(warning.is_some()));
        assert!(found.iter().zip(warning).all(|(found, warning)| found.contains(warning)), "{found:?}");
    }
}
