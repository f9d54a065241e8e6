//! Gives boxes and arrows their places, in layers from the clients to the servers. All lengths are CSS pixels, and fit the
//! fonts of the page's style sheet. Only this module uses the layout library.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use dugong::graphlib::{self, GraphOptions};
use dugong::{EdgeLabel, GraphLabel, NodeLabel, RankDir, WorkControl, WorkError};
use overlay_api::model::Ports;
use overlay_api::{Connection, Verdict};
use serde::Serialize;

use super::graph::{Content, Edge, FEW_ARROWS, Graph};
use super::party::Party;

const MARGIN: f64 = 8.0;
/// The page shrinks a picture to this share of its size at most, and scrolls what is still too wide.
const MIN_SCALE: f64 = 0.87;
/// The room between two layers, without labels. With more of it, arrows are easier to follow.
const MIN_GAP: f64 = 60.0;
const MAX_GAP: f64 = 150.0;

/// The room beside the name in a box.
const BOX_PADDING: f64 = 18.0;
const LABEL_CHARACTER_WIDTH: usize = 7;
const LINE_HEIGHT: f64 = 16.0;
/// The room for any rate, so that a new rate moves nothing.
const RATE_WIDTH: f64 = 66.0;
/// The page shortens a name that needs a wider box.
const MAX_BOX_WIDTH: f64 = 230.0;
const MIN_BOX_WIDTH: f64 = 100.0;
/// The room for what is denied inside a group.
const FAULT_WIDTH: f64 = 136.0;
/// The number of ports above which an arrow has one line for all.
const MAX_LINES: usize = 3;

/// Boxes and arrows with their places.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct Picture {
    pub(super) width: f64,
    pub(super) height: f64,
    /// Whether the layers follow each other downwards, and not to the right.
    pub(super) is_vertical: bool,
    /// Whether the labels of allowed arrows have no room for their rates.
    pub(super) is_crowded: bool,
    pub(super) boxes: Vec<PartyBox>,
    pub(super) arrows: Vec<Arrow>,
}

/// A rectangle, by its centre.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub(super) struct Rectangle {
    pub(super) x: f64,
    pub(super) y: f64,
    pub(super) width: f64,
    pub(super) height: f64,
}

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct PartyBox {
    pub(super) party: Party,
    pub(super) members: usize,
    /// The worst verdict inside a group, and how many connections have it, unless all are allowed.
    pub(super) inside: Option<(Verdict, usize)>,
    pub(super) place: Rectangle,
}

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Arrow {
    /// The positions of its ends in the list of boxes.
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) verdict: Verdict,
    pub(super) lines: Vec<Line>,
    pub(super) label: Rectangle,
    /// The points that it passes between its boxes. A loop has none, and turns at its label.
    pub(super) points: Vec<[f64; 2]>,
}

/// A line of an arrow's label.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Line {
    pub(super) ports: String,
    pub(super) count: u64,
    pub(super) per_minute: f64,
}

impl Picture {
    /// Returns none if a layout takes more work than `budget`. An empty graph always has a picture.
    pub(super) fn new(graph: &Graph<'_>, room: Option<u16>, budget: usize) -> Option<Self> {
        if graph.vertices.is_empty() {
            return Some(Self::default());
        }
        let place = |direction, gap| Self::unplaced(graph).place(direction, gap, Budget(budget));
        let horizontal = place(RankDir::LR, MIN_GAP)?;
        let room = room.map_or(horizontal.width, f64::from);
        let better = if horizontal.width < room {
            let layers: BTreeSet<_> = horizontal.boxes.iter().map(|it| it.place.x.to_bits()).collect();
            let spare = (room - horizontal.width) / layers.len() as f64;
            place(RankDir::LR, MAX_GAP.min(MIN_GAP + spare.floor()))
        } else if horizontal.width * MIN_SCALE > room {
            place(RankDir::TB, MIN_GAP).filter(|vertical| vertical.width < horizontal.width)
        } else {
            None
        };
        Some(better.unwrap_or(horizontal))
    }

    fn unplaced(graph: &Graph<'_>) -> Self {
        let positions: BTreeMap<_, _> = graph.vertices.keys().zip(0..).collect();
        let boxes = graph.vertices.iter().map(|(vertex, content)| PartyBox::new(vertex.party, content));
        let is_crowded = graph.edges.len() > FEW_ARROWS;
        let arrows = graph
            .edges
            .iter()
            .map(|edge| Arrow::new(edge, positions[&edge.from], positions[&edge.to], is_crowded));
        Self { is_crowded, boxes: boxes.collect(), arrows: arrows.collect(), ..Self::default() }
    }

    fn place(mut self, rankdir: RankDir, gap: f64, mut budget: Budget) -> Option<Self> {
        let mut graph =
            graphlib::Graph::new(GraphOptions { multigraph: true, compound: true, directed: true });
        graph.set_graph(GraphLabel {
            rankdir,
            nodesep: 16.0,
            edgesep: 8.0,
            ranksep: gap,
            acyclicer: Some("greedy".to_owned()),
            ..GraphLabel::default()
        });
        let key = |position: usize| format!("n{position}");
        for (position, PartyBox { place, .. }) in self.boxes.iter().enumerate() {
            graph.set_node(
                key(position),
                NodeLabel { width: place.width, height: place.height, ..NodeLabel::default() },
            );
        }
        for (position, Arrow { from, to, label, .. }) in self.arrows.iter().enumerate() {
            let label =
                EdgeLabel { width: label.width, height: label.height, weight: 1.0, ..EdgeLabel::default() };
            graph.set_edge_named(key(*from), key(*to), Some(key(position)), Some(label));
        }
        // A fault in the library costs some arrows, and not the whole map.
        catch_unwind(AssertUnwindSafe(|| dugong::layout_controlled(&mut graph, &mut budget))).ok()?.ok()?;

        for (position, PartyBox { place, .. }) in self.boxes.iter_mut().enumerate() {
            let node = graph.node(&key(position))?;
            place.x = node.x?.round();
            place.y = node.y?.round();
        }
        for (position, arrow) in self.arrows.iter_mut().enumerate() {
            let edge = graph.edge(&key(arrow.from), &key(arrow.to), Some(&key(position)))?;
            arrow.label.x = edge.x?.round();
            arrow.label.y = edge.y?.round();
            // The first and the last point are on the boxes. The page spreads the arrows over their sides.
            if arrow.from != arrow.to {
                let between = edge.points.get(1..edge.points.len().checked_sub(1)?)?;
                arrow.points = between.iter().map(|point| [point.x.round(), point.y.round()]).collect();
            }
        }
        self.is_vertical = rankdir == RankDir::TB;
        self.frame();
        Some(self)
    }

    /// Moves everything inside the margins, and sets the size. The library's size leaves out the labels of loops.
    fn frame(&mut self) {
        let places = self.boxes.iter().map(|it| it.place).chain(self.arrows.iter().map(|it| it.label));
        let corners =
            places.flat_map(|it| [-0.5, 0.5].map(|side| [it.x + side * it.width, it.y + side * it.height]));
        let points: Vec<_> =
            corners.chain(self.arrows.iter().flat_map(|it| it.points.iter().copied())).collect();
        let [(left, right), (top, bottom)] = [0, 1].map(|axis| {
            let (least, most) = points.iter().fold((f64::MAX, f64::MIN), |(least, most), point| {
                (least.min(point[axis]), most.max(point[axis]))
            });
            (least.floor() - MARGIN, most.ceil() + MARGIN)
        });
        for place in self
            .boxes
            .iter_mut()
            .map(|it| &mut it.place)
            .chain(self.arrows.iter_mut().map(|it| &mut it.label))
        {
            place.x -= left;
            place.y -= top;
        }
        for point in self.arrows.iter_mut().flat_map(|it| &mut it.points) {
            *point = [point[0] - left, point[1] - top];
        }
        self.width = right - left;
        self.height = bottom - top;
    }
}

impl PartyBox {
    fn new(party: &Party, content: &Content<'_>) -> Self {
        let worst = content.inside.iter().max().filter(|worst| **worst != Verdict::Allowed);
        let inside = worst.map(|worst| (*worst, content.inside.iter().filter(|it| *it == worst).count()));
        let text = name_width(&party.name).max(party.project.as_deref().map_or(0.0, name_width));
        let least = if inside.is_some() { FAULT_WIDTH } else { MIN_BOX_WIDTH };
        let width = (text + BOX_PADDING).clamp(least, MAX_BOX_WIDTH);
        let height = if inside.is_some() { 44.0 + LINE_HEIGHT } else { 44.0 };
        let place = Rectangle { width, height, ..Rectangle::default() };
        Self { party: party.clone(), members: content.members.len(), inside, place }
    }
}

/// The width of a name in the widest font that the page meets, which is the bold one of many Linux desktops.
fn name_width(name: &str) -> f64 {
    let width = |character| match character {
        'i' | 'j' | 'l' | '.' => 5.0,
        'f' | 'r' | 't' | '-' | ':' | '/' | ' ' => 6.5,
        'm' | 'w' | 'M' | 'W' => 14.5,
        'a'..='z' | '0'..='9' => 9.5,
        '!'..='~' => 11.5,
        _ => 14.5,
    };
    name.chars().map(width).sum::<f64>().ceil()
}

impl Arrow {
    fn new(edge: &Edge<'_>, from: usize, to: usize, is_crowded: bool) -> Self {
        let mut ports = BTreeMap::<Option<Ports>, Vec<_>>::new();
        for connection in &edge.connections {
            ports.entry(connection.port).or_default().push(*connection);
        }
        // A connection to a name implies its lookup.
        if ports.len() > 1 {
            ports.remove(&None);
        }
        let is_summary = edge.from.party.kind.is_group() || edge.to.party.kind.is_group();
        let lines = if ports.len() > if is_summary { 1 } else { MAX_LINES } {
            vec![Line::new(format!("{} ports", ports.len()), &Vec::from_iter(ports.into_values().flatten()))]
        } else {
            let text =
                |port: Option<Ports>| port.map_or_else(|| "lookup".to_owned(), |port| port.to_string());
            ports.iter().map(|(port, connections)| Line::new(text(*port), connections)).collect()
        };
        // The first line of a label names the verdict, unless it is allowed.
        let rows = lines.len() + usize::from(edge.verdict != Verdict::Allowed);
        let characters = lines.iter().map(|line| line.ports.len()).max().unwrap_or(0).max(4);
        let rate = if is_crowded && edge.verdict == Verdict::Allowed { 0.0 } else { RATE_WIDTH };
        let width = (characters * LABEL_CHARACTER_WIDTH + 10) as f64 + rate;
        let height = rows as f64 * LINE_HEIGHT + 4.0;
        let label = Rectangle { width, height, ..Rectangle::default() };
        Self { from, to, verdict: edge.verdict, lines, label, points: Vec::new() }
    }
}

impl Line {
    fn new(ports: String, connections: &[&Connection]) -> Self {
        let count = connections.iter().map(|it| it.count).fold(0, u64::saturating_add);
        Self { ports, count, per_minute: connections.iter().map(|it| it.per_minute).sum() }
    }
}

/// The work that is left. It is counted and not timed, so the same graph always gives the same picture.
struct Budget(usize);

impl WorkControl for Budget {
    fn charge(&mut self, units: usize) -> Result<(), WorkError> {
        self.0 = self.0.checked_sub(units).ok_or(WorkError::Interrupted)?;
        Ok(())
    }
}
