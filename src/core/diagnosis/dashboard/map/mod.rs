//! The map of who talks to whom. It never has more than a person can read: a large one shows groups in place of their members,
//! and then leaves out arrows. The picture depends on who talks to whom and not on the rates, so it stands still.
//!
//! | module | does |
//! |---|---|
//! | `party` | names the ends of connections, and the groups that they belong to |
//! | `graph` | chooses the boxes and the arrows |
//! | `layout` | gives them their places |

mod graph;
mod layout;
mod party;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use overlay_api::model::Ports;
use overlay_api::{Connection, Connections, Verdict};
use serde::Serialize;

use self::graph::{Graph, Link};
use self::layout::Picture;
use self::party::{Lineage, Party};

/// The work that one layout may take, in the library's units. A million of them take about 70 ms.
const BUDGET: usize = 1_000_000;
/// The most rows in the table below the picture.
const MAX_ROWS: usize = 200;
/// The most parties that are named because the picture has no room for them.
const MAX_OMITTED: usize = 300;

/// The part of the map that a visitor has chosen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MapQuery {
    /// The id of a party. Only its connections count.
    focus: Option<String>,
    /// A text in lower case that an end or the port must contain.
    search: String,
    /// Whether only those connections count that are denied or would be.
    only_denied: bool,
    /// The room for the picture, in pixels.
    width: Option<u16>,
}

impl MapQuery {
    /// Reads the query of a URL. It ignores what it does not know.
    pub fn parse(text: &str) -> Self {
        let mut query = Self::default();
        for (key, value) in form_urlencoded::parse(text.as_bytes()).filter(|(_, value)| !value.is_empty()) {
            match &*key {
                "focus" => query.focus = Some(value.into_owned()),
                "search" => query.search = value.to_lowercase(),
                "denied" => query.only_denied = true,
                "width" => query.width = value.parse().ok(),
                _ => {}
            }
        }
        query
    }

    fn selects(&self, link: &Link<'_>) -> bool {
        let ends = [link.from, link.to];
        let is_found = |text: &str| text.to_lowercase().contains(&self.search);
        self.focus.as_ref().is_none_or(|id| ends.iter().any(|end| end.position(id).is_some()))
            && (self.search.is_empty()
                || ends.iter().any(|end| is_found(&end.own().id))
                || link.connection.port.is_some_and(|port| is_found(&port.to_string())))
    }
}

/// What the page draws.
#[derive(Debug, Serialize)]
pub struct Map {
    /// The groups around the party in focus, from the widest on, and then that party.
    trail: Vec<Party>,
    picture: Picture,
    /// The parties that the picture has no room for.
    omitted: Vec<Party>,
    /// The chosen connections, the worst first.
    rows: Vec<Row>,
    /// How many connections have each verdict, including those that `only_denied` hides.
    verdicts: BTreeMap<Verdict, usize>,
    /// How many connections are chosen.
    chosen: usize,
    /// How many of them the picture has no room for.
    left_out: usize,
    /// How many connections there are in the cluster.
    total: usize,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Row {
    from: Party,
    to: Party,
    port: Option<Ports>,
    verdict: Verdict,
    count: u64,
    per_minute: f64,
    /// The seconds since the latest connection.
    age: u64,
}

impl Map {
    /// Draws the part that `query` chooses. `now` is in seconds since the Unix epoch.
    pub fn new(all: &Connections, query: &MapQuery, now: u64) -> Self {
        Self::within(BUDGET, all, query, now)
    }

    fn within(budget: usize, all: &Connections, query: &MapQuery, now: u64) -> Self {
        let mut lineages = BTreeMap::new();
        for peer in all.connections.iter().flat_map(|it| [&it.from, &it.to]) {
            lineages.entry(peer).or_insert_with(|| Lineage::of(peer));
        }
        let links = all.connections.iter().map(|connection| Link {
            from: &lineages[&connection.from],
            to: &lineages[&connection.to],
            connection,
        });
        let mut links: Vec<_> = links.filter(|link| query.selects(link)).collect();
        let mut verdicts = BTreeMap::new();
        for link in &links {
            *verdicts.entry(link.connection.verdict).or_default() += 1;
        }
        links.retain(|link| !query.only_denied || link.connection.verdict != Verdict::Allowed);
        links.sort_by_key(|Link { connection: it, .. }| (Reverse(it.verdict), &it.from, &it.to, it.port));

        let focus = query.focus.as_deref();
        let mut graph = Graph::new(&links, focus);
        let picture = loop {
            match Picture::new(&graph, query.width, budget) {
                Some(picture) => break picture,
                None => graph.halve(),
            }
        };
        let trail = focus.and_then(|id| lineages.values().find_map(|lineage| lineage.trail(id)));
        Self {
            trail: trail.unwrap_or_default(),
            picture,
            omitted: graph.omitted.iter().copied().take(MAX_OMITTED).cloned().collect(),
            rows: links.iter().take(MAX_ROWS).map(|link| Row::new(link, now)).collect(),
            verdicts,
            chosen: links.len(),
            left_out: links.len() - graph.connections(),
            total: all.connections.len(),
            warnings: all.warnings.clone(),
        }
    }
}

impl Row {
    fn new(link: &Link<'_>, now: u64) -> Self {
        let &Connection { port, verdict, count, per_minute, last_seen, .. } = link.connection;
        let (from, to) = (link.from.own().clone(), link.to.own().clone());
        Self { from, to, port, verdict, count, per_minute, age: now.saturating_sub(last_seen) }
    }
}
