//! The record of connections and the suggestion, in a model of two nodes that judge and count as the data path does.

mod jobs;
mod property;
mod record;
mod suggestion;

use std::net::IpAddr;
use std::sync::LazyLock;

use overlay_api::model::{Direction, Policy, PolicyMode, Ports, Rule, Selector};
use overlay_api::{Connection, Suggestion, SuggestionQuery, Verdict};

use super::{endpoint, intent_with, policy};
use crate::cluster::intent::Intent;
use crate::policies::{
    ConnectionLedger, ConnectionReport, Identity, OtherEnd, Outcome, Selection, Sighting, merge, suggest,
};
use crate::services::manifest;

const DAY: u64 = 86_400;

/// The containers, with their tags. Those with an even number run on the first node.
const CONTAINERS: [(&str, &[&str]); 9] = [
    ("shop/web", &["canary"]),
    ("shop/web", &[]),
    ("shop/db", &[]),
    ("shop/null", &[]),
    ("shop/scanner", &[]),
    ("blog/web", &[]),
    ("job", &["batch"]),
    ("backup", &["batch", "trusted"]),
    ("blog/cron", &["batch"]),
];
const WEB: Party = Party::Container(0);
const WEB2: Party = Party::Container(1);
const DB: Party = Party::Container(2);
const SCANNER: Party = Party::Container(4);
const JOB: Party = Party::Container(6);

static IDENTITIES: LazyLock<Vec<Identity>> = LazyLock::new(|| {
    let identity = |(n, (name, tags)): (u8, (&str, &[&str]))| {
        let mut endpoint = endpoint(n, name);
        endpoint.labels.extend(tags.iter().map(|tag| (format!("overlay.tag.{tag}"), "yes".to_owned())));
        Identity::of([&endpoint], &intent_with([]))
    };
    (2..).zip(CONTAINERS).map(identity).collect()
});

/// An end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Party {
    Container(u8),
    /// 198.51.100.N
    Outside(u8),
    /// A name that the client looks up, and the N of its address 198.51.100.N.
    Site(&'static str, u8),
    /// The own address of the first or the second node.
    Node(u8),
}

/// A client, a server, and its port.
type Attempt = (Party, Party, Ports);

struct Model {
    intent: Intent,
    ledgers: [ConnectionLedger; 2],
    now: u64,
    /// Whether each container runs on the other node by now.
    have_moved: bool,
}

fn tcp(port: u16) -> Ports {
    Ports::one(Ports::TCP, port)
}

fn udp(port: u16) -> Ports {
    Ports::one(Ports::UDP, port)
}

/// What any server does with a port. Of the ports from 600 on, the limit on ICMP errors lets it refuse only the first.
fn outcome(ports: Ports) -> Outcome {
    match (ports.protocol(), ports.range().map_or(0, |it| it.first())) {
        (Ports::UDP, 54 | 600..606) => Outcome::Refused,
        (Ports::UDP, 0 | 514 | 606..700) | (Ports::TCP, 81 | 2000..3000) => Outcome::Opened,
        _ => Outcome::Answered,
    }
}

/// A policy for the database with the name that a suggestion gives it.
fn for_db(mode: PolicyMode, incoming: &str) -> Policy {
    policy("shop-db", "project=shop,service=db", mode, [incoming, "-"])
}

impl Model {
    /// It watches the project `shop`.
    fn learning() -> Self {
        let intent = intent_with([policy("shop", "project=shop", PolicyMode::Learn, ["-", "-"])]);
        let mut model = Self { intent, ledgers: Default::default(), now: 100 * DAY, have_moved: false };
        model.follow();
        model
    }

    fn put(&mut self, policies: impl IntoIterator<Item = Policy>) {
        self.intent.policies.extend(policies.into_iter().map(|it| (it.name.clone(), it)));
        self.follow();
    }

    fn apply(&mut self, text: &str) {
        self.put(
            manifest::read("shop.yaml", text).unwrap_or_else(|error| panic!("{error:?}\n{text}")).policies,
        );
    }

    fn follow(&mut self) {
        for node in 0..2 {
            let running = (0..).zip(IDENTITIES.iter()).filter(|(n, _)| self.node_of(*n) == node);
            let running = Vec::from_iter(running.map(|(_, identity)| identity.clone()));
            self.ledgers[usize::from(node)].follow(&self.intent, running.into_iter(), self.now);
        }
    }

    fn node_of(&self, container: u8) -> u8 {
        (container + u8::from(self.have_moved)) % 2
    }

    /// A party as a container sees it.
    fn other_end(&self, container: u8, other: Party) -> OtherEnd<'static> {
        let outside = |n| Some(IpAddr::from([198, 51, 100, n]));
        match other {
            Party::Container(n) => OtherEnd::Endpoint(&IDENTITIES[usize::from(n)], [10, 1, 0, n + 2].into()),
            Party::Outside(n) => OtherEnd::Outside(outside(n), None),
            Party::Site(name, n) => OtherEnd::Outside(outside(n), Some(name)),
            Party::Node(n) if n == self.node_of(container) => OtherEnd::Host(Some([192, 0, 2, n + 1].into())),
            Party::Node(n) => OtherEnd::Outside(Some([192, 0, 2, n + 1].into()), None),
        }
    }

    /// What the watched ends say until one denies it: their containers, what they see, and the rules that allow it.
    fn judge(&self, (client, server, ports): Attempt) -> Vec<(u8, Sighting<'static>, Option<Rule>)> {
        let mut ends = Vec::new();
        for (own, other, direction) in [(client, server, Direction::Out), (server, client, Direction::In)] {
            let Party::Container(own) = own else { continue };
            let selection = Selection::of(&IDENTITIES[usize::from(own)], &self.intent);
            let other = self.other_end(own, other);
            let judged = selection.judge(
                direction,
                other,
                (ports.protocol(), ports.range().map_or(0, |it| it.first())),
            );
            if selection.is_watched() {
                ends.push((
                    own,
                    Sighting::new(direction, other, ports, judged.verdict),
                    judged.rule.cloned(),
                ));
            }
            if judged.verdict == Verdict::Denied {
                break;
            }
        }
        ends
    }

    fn lookup(&self, (client, server, _): Attempt) -> Option<(u8, &'static str, Verdict)> {
        let (Party::Container(own), Party::Site(name, _)) = (client, server) else { return None };
        let selection = Selection::of(&IDENTITIES[usize::from(own)], &self.intent);
        selection.is_watched().then(|| (own, name, selection.judge_lookup(name).verdict))
    }

    fn passes(&self, attempt: Attempt) -> bool {
        self.lookup(attempt).is_none_or(|(.., verdict)| verdict != Verdict::Denied)
            && self.judge(attempt).iter().all(|(_, it, _)| it.verdict != Verdict::Denied)
    }

    /// Each attempt takes a second.
    fn play(&mut self, attempts: impl IntoIterator<Item = Attempt>) {
        for attempt in attempts {
            self.now += 1;
            if let Some((own, name, verdict)) = self.lookup(attempt) {
                let ledger = &mut self.ledgers[usize::from(self.node_of(own))];
                ledger.add_lookup(&self.intent, &IDENTITIES[usize::from(own)], name, verdict, self.now);
                if verdict == Verdict::Denied {
                    continue;
                }
            }
            let outcome = if self.passes(attempt) { outcome(attempt.2) } else { Outcome::Opened };
            for (own, sighting, _) in self.judge(attempt) {
                self.record(own, Sighting { outcome, ..sighting });
            }
        }
    }

    fn record(&mut self, own: u8, sighting: Sighting<'_>) {
        let ledger = &mut self.ledgers[usize::from(self.node_of(own))];
        ledger.add(&self.intent, &IDENTITIES[usize::from(own)], &sighting, self.now);
    }

    fn reports(&self) -> Vec<ConnectionReport> {
        self.ledgers.iter().map(|it| it.report(&Selector::default())).collect()
    }

    fn connections(&self) -> Vec<Connection> {
        merge(&self.reports(), self.now)
    }

    fn suggest(&self, mode: PolicyMode) -> Suggestion {
        let mut query = SuggestionQuery::default();
        query.selector = "project=shop".parse().unwrap();
        query.mode = mode;
        suggest(&query, &self.intent, &self.reports(), &IDENTITIES, Vec::new(), self.now).unwrap()
    }

    /// Applies the suggestion, and returns it.
    fn enforce(&mut self) -> String {
        let text = self.suggest(PolicyMode::Enforce).manifest;
        self.apply(&text);
        text
    }
}
