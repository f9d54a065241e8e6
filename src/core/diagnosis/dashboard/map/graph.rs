//! Chooses the boxes and the arrows. What is denied is left out last, and a group shows what is denied inside it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use overlay_api::{Connection, Verdict};

use super::party::{Kind, Lineage, Party};

/// The numbers of boxes and arrows above which a graph shows groups.
const FEW_BOXES: usize = 24;
pub(super) const FEW_ARROWS: usize = 32;
/// The maximum numbers of boxes and arrows in a graph with groups.
pub(super) const MAX_BOXES: usize = 48;
pub(super) const MAX_ARROWS: usize = 64;

/// A connection with its ends.
pub(super) struct Link<'a> {
    pub(super) from: &'a Lineage,
    pub(super) to: &'a Lineage,
    pub(super) connection: &'a Connection,
}

/// What a box stands for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Vertex<'a> {
    pub(super) party: &'a Party,
    /// A party outside has one box as a client and one as a server. So the picture reads from the clients to the servers.
    is_outside_client: bool,
}

/// What is in a box.
#[derive(Default)]
pub(super) struct Content<'a> {
    /// The ids of the ends.
    pub(super) members: BTreeSet<&'a str>,
    /// The verdicts of the connections between the members of a group.
    pub(super) inside: Vec<Verdict>,
}

/// All connections from one box to another that have the same verdict.
pub(super) struct Edge<'a> {
    pub(super) from: Vertex<'a>,
    pub(super) to: Vertex<'a>,
    pub(super) verdict: Verdict,
    pub(super) connections: Vec<&'a Connection>,
}

/// The boxes and the arrows, both in the order of their ids.
pub(super) struct Graph<'a> {
    pub(super) vertices: BTreeMap<Vertex<'a>, Content<'a>>,
    pub(super) edges: Vec<Edge<'a>>,
    /// The parties whose boxes are left out.
    pub(super) omitted: BTreeSet<&'a Party>,
}

/// The depths in their lineages at which ends get their boxes.
#[derive(Clone, Copy)]
struct Grouping<'a> {
    workloads: usize,
    outside: usize,
    focus: Option<&'a str>,
}

impl<'a> Graph<'a> {
    /// Makes the most detailed graph that is small enough.
    pub(super) fn new(links: &[Link<'a>], focus: Option<&str>) -> Self {
        let ends = links.iter().flat_map(|link| [link.from, link.to]);
        let projects: BTreeSet<_> = ends.map(|end| end.at(1)).filter(|it| it.kind == Kind::Project).collect();
        // Pairs of the depths for workloads and for the outside, from the most detailed on.
        let (finer, widest): (&[_], _) = match (focus, projects.len()) {
            // One box for the only project would say nothing.
            (None, 0 | 1) => (&[(0, 0), (0, 1)], (0, 2)),
            (None, _) => (&[(0, 0), (0, 1), (0, 2), (1, 1)], (1, 2)),
            (Some(_), _) => (&[(0, 0), (1, 0), (1, 1)], (1, 2)),
        };
        let grouping = |&(workloads, outside): &(usize, usize)| Grouping { workloads, outside, focus };
        let fitting = finer.iter().map(grouping).find(|grouping| grouping.is_small(links));
        let mut graph = Self::grouped(links, fitting.unwrap_or_else(|| grouping(&widest)));
        if graph.vertices.len() > MAX_BOXES {
            // The picture is only a sample now, and a small sample is easier to read.
            graph.limit(FEW_BOXES, FEW_ARROWS);
        }
        graph.limit(MAX_BOXES, MAX_ARROWS);
        graph
    }

    /// Leaves out the less important half.
    pub(super) fn halve(&mut self) {
        self.limit(self.vertices.len() / 2, self.edges.len() / 2);
    }

    /// How many connections the boxes and the arrows stand for.
    pub(super) fn connections(&self) -> usize {
        let inside = self.vertices.values().map(|content| content.inside.len());
        inside.chain(self.edges.iter().map(|edge| edge.connections.len())).sum()
    }

    fn grouped(links: &[Link<'a>], grouping: Grouping<'_>) -> Self {
        let mut members = BTreeMap::<_, BTreeSet<_>>::new();
        for (end, is_client) in links.iter().flat_map(|link| [(link.from, true), (link.to, false)]) {
            members.entry(grouping.vertex(end, is_client)).or_default().insert(end.own().id.as_str());
        }
        // A group of one shows as its member.
        let place = |end: &'a Lineage, is_client| {
            let grouped = grouping.vertex(end, is_client);
            if members[&grouped].len() > 1 { grouped } else { Vertex::new(end.own(), is_client) }
        };
        let mut vertices = BTreeMap::<_, Content<'_>>::new();
        let mut edges = BTreeMap::<_, Vec<_>>::new();
        for link in links {
            let (from, to) = (place(link.from, true), place(link.to, false));
            vertices.entry(from).or_default().members.insert(&link.from.own().id);
            let server = vertices.entry(to).or_default();
            server.members.insert(&link.to.own().id);
            if from.encloses(to) {
                server.inside.push(link.connection.verdict);
            } else {
                edges.entry((from, to, link.connection.verdict)).or_default().push(link.connection);
            }
        }
        let edges = edges.into_iter().map(|((from, to, verdict), connections)| Edge {
            from,
            to,
            verdict,
            connections,
        });
        Self { vertices, edges: edges.collect(), omitted: BTreeSet::new() }
    }

    /// Limits the boxes and arrows, keeping those with the worst verdict, and then the most used.
    fn limit(&mut self, boxes: usize, arrows: usize) {
        if self.vertices.len() <= boxes && self.edges.len() <= arrows {
            return;
        }
        let mut kept = BTreeSet::new();
        let mut admit = |ends: &[Vertex<'a>]| {
            let has_room = kept.len() + ends.iter().filter(|end| !kept.contains(*end)).count() <= boxes;
            kept.extend(ends.iter().copied().filter(|_| has_room));
            has_room
        };
        let mut candidates = std::mem::take(&mut self.edges);
        candidates.sort_by_cached_key(|edge| Reverse(edge.magnitude()));
        for verdict in [Verdict::Denied, Verdict::Audited, Verdict::Allowed] {
            let edges = candidates.extract_if(.., |edge| edge.verdict == verdict);
            let room = arrows - self.edges.len();
            self.edges.extend(edges.filter(|edge| admit(&[edge.from, edge.to])).take(room));
            for (vertex, _) in self.vertices.iter().filter(|(_, content)| content.inside.contains(&verdict)) {
                admit(&[*vertex]);
            }
        }
        self.edges.sort_by_key(|edge| (edge.from, edge.to, edge.verdict));
        let omitted = self.vertices.extract_if(.., |vertex, _| !kept.contains(vertex));
        self.omitted.extend(omitted.map(|(vertex, _)| vertex.party));
    }
}

impl Grouping<'_> {
    fn vertex(self, end: &Lineage, is_client: bool) -> Vertex<'_> {
        let depth = if end.own().kind.is_workload() { self.workloads } else { self.outside };
        // The party in focus is never hidden in a group. If it is a group, its members show.
        let position = self.focus.and_then(|id| end.position(id));
        Vertex::new(
            end.at(position.map_or(depth, |position| depth.min(position.saturating_sub(1)))),
            is_client,
        )
    }

    fn is_small(self, links: &[Link<'_>]) -> bool {
        let (mut vertices, mut edges) = (BTreeSet::new(), BTreeSet::new());
        links.iter().all(|link| {
            let (from, to) = (self.vertex(link.from, true), self.vertex(link.to, false));
            vertices.extend([from, to]);
            if !from.encloses(to) {
                edges.insert((from, to, link.connection.verdict));
            }
            vertices.len() <= FEW_BOXES && edges.len() <= FEW_ARROWS
        })
    }
}

impl<'a> Vertex<'a> {
    const fn new(party: &'a Party, is_client: bool) -> Self {
        Self { party, is_outside_client: is_client && !party.kind.is_workload() }
    }

    /// Whether a connection from here to `server` stays inside a group.
    fn encloses(self, server: Self) -> bool {
        self == server && self.party.kind.is_group()
    }
}

impl Edge<'_> {
    /// The power of ten of its count. It changes seldom, so the same arrows stay in the picture.
    fn magnitude(&self) -> Option<u32> {
        self.connections.iter().map(|it| it.count).fold(0, u64::saturating_add).checked_ilog10()
    }
}
