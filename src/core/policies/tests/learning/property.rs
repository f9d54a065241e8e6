//! Records random traffic, suggests, reads the file back, applies it, and replays.

use std::collections::BTreeSet;

use overlay_api::Verdict;
use overlay_api::model::{PolicyMode, Ports};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::RngSeed;

use super::{Attempt, DB, Model, Party, SCANNER, WEB, WEB2, for_db, outcome, tcp, udp};
use crate::policies::Outcome;

const ODD_NAME: Party = Party::Site("*.shop.test", 202);

/// Rules that the database may have had all the time.
const RULES: [&str; 5] = [
    "198.51.100.1 port 5432",
    "198.51.100.0/28 port 80",
    "tag.canary=yes port 5432,514/udp",
    "project=shop port 30000-30050",
    "outside port 53/udp",
];

fn containers() -> Vec<Party> {
    (0..9).map(Party::Container).filter(|it| *it != SCANNER).collect()
}

fn clients() -> Vec<Party> {
    [containers(), [1, 2, 99].map(Party::Outside).into(), vec![Party::Node(0), Party::Node(1)]].concat()
}

fn servers() -> Vec<Party> {
    let sites = [Party::Site("api.shop.test", 200), Party::Site("secret.shop.test", 201), ODD_NAME];
    [clients(), sites.into()].concat()
}

fn ports() -> Vec<Ports> {
    vec![tcp(80), tcp(81), tcp(5432), tcp(30_040), udp(53), udp(54), udp(514), Ports::one(Ports::ICMP, 0)]
}

/// Single connections, crowds of clients, transfers with a new port each, and port scans.
fn traffic() -> impl Strategy<Value = Vec<Attempt>> {
    let own = || select(vec![WEB, WEB2, DB]);
    let burst = prop_oneof![
        6 => (select(clients()), own(), select(ports())).prop_map(|attempt| vec![attempt]),
        6 => (own(), select(servers()), select(ports())).prop_map(|attempt| vec![attempt]),
        1 => (own(), select(ports()), 10..24u8)
            .prop_map(|(server, port, count)| (1..count).map(|n| (Party::Outside(n), server, port)).collect::<Vec<_>>()),
        1 => (select(clients()), own(), 30_020..30_060u16)
            .prop_map(|(client, server, end)| (30_000..end).map(|port| (client, server, tcp(port))).collect::<Vec<_>>()),
        1 => (select(vec![SCANNER, Party::Outside(66)]), own()).prop_map(|(client, server)| {
            let ports = (2000..2040).map(tcp).chain((600..620).map(udp));
            ports.map(|port| (client, server, port)).collect::<Vec<_>>()
        }),
    ];
    prop::collection::vec(burst, 1..25).prop_map(|bursts| bursts.concat())
}

/// Whether the application gains anything by it.
fn is_of_use(&(_, server, port): &Attempt) -> bool {
    server != ODD_NAME && (outcome(port) == Outcome::Answered || port == udp(514))
}

/// Replicas count as one.
fn kind((client, server, port): Attempt) -> Attempt {
    let one = |party| if party == WEB2 { WEB } else { party };
    (one(client), one(server), port)
}

/// Whether a rule that lets it pass is marked.
fn is_marked(model: &Model, attempt: Attempt, text: &str) -> bool {
    model.judge(attempt).into_iter().any(|(_, sighting, rule)| {
        let rule = rule.unwrap().in_manifest(sighting.direction);
        text.lines().any(|line| line.contains(&rule) && line.contains("WIDER"))
    })
}

/// All that was tried, and all that could be with the web server or the database.
fn probes(traffic: &[Attempt]) -> BTreeSet<Attempt> {
    let mut all = BTreeSet::from_iter(traffic.iter().copied());
    for port in ports() {
        for own in [WEB, DB] {
            all.extend(clients().into_iter().map(|client| (client, own, port)));
            all.extend(servers().into_iter().map(|server| (own, server, port)));
        }
    }
    all
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::with_cases(40) })]

    #[test]
    fn a_suggestion_allows_what_was_seen_and_marks_all_else_that_it_allows(
        traffic in traffic(),
        rules in prop::option::of(subsequence(RULES.to_vec(), 0..=RULES.len())),
    ) {
        let mut model = Model::learning();
        model.put(rules.iter().map(|rules| for_db(PolicyMode::Enforce, &rules.join(";"))));
        let (passed, denied): (Vec<Attempt>, Vec<Attempt>) = traffic.iter().partition(|it| model.passes(**it));
        let needed = Vec::from_iter(passed.iter().copied().filter(is_of_use));
        model.play(traffic.clone());
        let has_odd_name = passed.iter().any(|(_, server, _)| *server == ODD_NAME);

        // The suggestion must do without the former rules.
        let text = model.suggest(PolicyMode::Enforce).manifest;
        model.intent.policies.clear();
        model.apply(&text);
        prop_assert_eq!(text.contains("# MISSING"), has_odd_name, "{}", text);
        for attempt in &needed {
            prop_assert!(model.passes(*attempt), "{attempt:?} has passed\n{text}");
        }
        for attempt in &denied {
            prop_assert!(!model.passes(*attempt), "{attempt:?} was denied\n{text}");
        }
        let seen = BTreeSet::from_iter(needed.iter().copied().map(kind));
        for probe in probes(&traffic).into_iter().filter(|it| !seen.contains(&kind(*it)) && model.passes(*it)) {
            prop_assert!(is_marked(&model, probe, &text), "{probe:?} was not seen\n{text}");
        }

        model.play(traffic);
        prop_assert_eq!(&model.suggest(PolicyMode::Enforce).manifest, &text);
        model.have_moved = true;
        for attempt in &needed {
            prop_assert!(model.passes(*attempt), "{attempt:?} has moved\n{text}");
        }
    }

    #[test]
    fn what_passes_an_audit_passes_when_it_is_enforced(learned in traffic(), later in traffic()) {
        let mut model = Model::learning();
        model.play(learned.clone());
        let audit = model.suggest(PolicyMode::Audit).manifest;
        model.apply(&audit);
        model.play(learned.iter().copied().filter(is_of_use));
        let reported = model.connections().into_iter().find(|it| it.verdict != Verdict::Allowed);
        prop_assert_eq!(reported, None, "{}", audit);

        model.play(later.clone());
        let text = model.enforce();
        for attempt in learned.iter().chain(&later).filter(|it| is_of_use(it)) {
            prop_assert!(model.passes(*attempt), "{attempt:?} has passed\n{text}");
        }
        prop_assert_eq!(&model.suggest(PolicyMode::Enforce).manifest, &text);
    }
}
