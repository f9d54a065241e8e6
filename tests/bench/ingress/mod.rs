//! What a client's packet costs the ingress node alone, from its NIC back to its NIC. No client and no backend take part:
//! a [feeder] sends raw frames to one [node](nodes) after the other, and drops what they forward.

mod feeder;
mod netfilter;
mod nodes;
mod traffic;

use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_harness::{Lab, eventually};

use self::feeder::TURN;
use self::nodes::{Forwarder, IngressNode};
use self::traffic::{Frames, Packet, Service, Traffic};
use crate::beside::Labs;
use crate::chart::{Bar, Chart, Scale};
use crate::compare::{self, Comparison, Figure, Label};
use crate::report::progress;
use crate::{Effort, measure};

struct Row {
    name: &'static str,
    traffic: Traffic,
    /// For XDP, as a multiple of the packets that nftables handles.
    goal: Option<f64>,
}

/// The rows in which Overlay's hosts have a firewall that admits the clients.
const WITH_FIREWALL: [Row; 2] = [
    Row {
        name: "established, a firewall",
        traffic: Traffic { packet: Packet::Ack, has_firewall: true, ..UDP },
        goal: None,
    },
    Row { name: "SYNs, a firewall", traffic: Traffic { has_firewall: true, ..SYNS }, goal: None },
];

/// The rows that follow a ban of the clients of [`Service::CLOSED`], and a list of other clients for all services.
const WITH_BANS: [Row; 2] = [
    Row { name: "known flows, 200,000 bans", traffic: UDP, goal: None },
    Row { name: "banned clients", traffic: Traffic { service: Service::CLOSED, ..SYNS }, goal: None },
];
/// The time of a known flow beside these bans, as a multiple of its time without any.
const GOAL_WITH_BANS: f64 = 1.03;

const UDP: Traffic =
    Traffic { service: Service::OPEN, packet: Packet::Udp, is_ipv6: false, has_firewall: false };
const SYNS: Traffic = Traffic { packet: Packet::Syn, ..UDP };

const ROWS: [Row; 8] = [
    Row { name: "known flows, among 10,000", traffic: UDP, goal: Some(11.0) },
    Row { name: "established TCP", traffic: Traffic { packet: Packet::Ack, ..UDP }, goal: None },
    Row { name: "IPv6", traffic: Traffic { is_ipv6: true, ..UDP }, goal: None },
    Row {
        name: "IPv6, translated",
        traffic: Traffic { service: Service::TRANSLATED, is_ipv6: true, ..UDP },
        goal: None,
    },
    Row { name: "SNAT", traffic: Traffic { service: Service::SNAT, ..UDP }, goal: None },
    Row {
        name: "a policy and --allow-from",
        traffic: Traffic { service: Service::GUARDED, ..UDP },
        goal: None,
    },
    Row { name: "a flood of SYNs", traffic: SYNS, goal: Some(22.0) },
    Row { name: "excluded clients", traffic: Traffic { service: Service::CLOSED, ..SYNS }, goal: Some(3.0) },
];

/// It shows the rows that have a goal.
const CHART: Chart = Chart {
    file: "docs/ingress.svg",
    title: "Packets that the ingress node handles in the same CPU time",
    subtitle: "Longer is faster. The values are multiples of nftables in front of a bridge with VXLAN.",
    scale: Scale::Multiples,
    bars: &[
        Bar { path: Forwarder::Xdp.name(), colour: "#1d4ed8" },
        Bar { path: Forwarder::Tc.name(), colour: "#5b8def" },
        Bar { path: Forwarder::Nftables.name(), colour: "#7b8794" },
        Bar { path: Forwarder::Ipvs.name(), colour: "#9aa5b1" },
    ],
};
const CAVEAT: &str = "The devices are veths. A NIC's driver adds its own time to each packet, so the ratios on a NIC are smaller.";

/// The data path treats a UDP flow like a single query during its first second.
const FLOW_AGE: Duration = Duration::from_millis(1100);
/// The rounds in a machine that counts instructions. In the first four, a known flow may have been idle for a second since the
/// warm-up, and XDP then takes the full lookup. The median must be of the later ones.
const COUNTED_ROUNDS: usize = 9;

/// Measures the rows whose name contains `filter`.
pub(crate) fn print(effort: &Effort, filter: &str) -> Result<()> {
    let mut results = print_table(&ROWS, filter, "ns", effort.batches)?;
    if effort.is_rough || !filter.is_empty() {
        return Ok(());
    }
    results.retain(|result| ROWS.iter().any(|row| row.name == result.figure.name && row.goal.is_some()));
    CHART.write(&results, &[CAVEAT])
}

/// The same in a machine whose clock counts instructions. Counts hardly vary, and the goals are not about them.
pub(crate) fn print_instructions(filter: &str) -> Result<()> {
    print_table(&ROWS.map(|row| Row { goal: None, ..row }), filter, "instructions", COUNTED_ROUNDS).map(drop)
}

/// The agents get the feeder's core too. A packet from another core would move a veth's polling there, and the feeder would
/// overflow its ring. The thread keeps later parts from being pinned.
fn print_table(rows: &[Row], filter: &str, unit: &str, rounds: usize) -> Result<Vec<Comparison>> {
    let pinned = || {
        measure::pin_to_first_core()?;
        print_rows(rows, filter, unit, rounds)
    };
    std::thread::scope(|scope| scope.spawn(pinned).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn print_rows(rows: &[Row], filter: &str, unit: &str, rounds: usize) -> Result<Vec<Comparison>> {
    let rows = Vec::from_iter(rows.iter().chain(&WITH_FIREWALL).chain(&WITH_BANS));
    compare::check_filter(filter, &Vec::from_iter(rows.iter().map(|row| row.name)))?;
    let rows = Vec::from_iter(rows.into_iter().filter(|row| row.name.contains(filter)));
    progress("making the lab of the ingress nodes");
    let labs = Labs::new(nodes::topology())?;
    let nodes = nodes::set_up(&labs, &Vec::from_iter(rows.iter().map(|row| row.traffic.service)))?;
    let columns = Vec::from_iter(nodes[..nodes.len() - 1].iter().map(|node| node.label));
    println!("\nthe ingress node alone: {unit} for a packet, and the packets as a multiple of nftables'");
    let heads = columns.iter().map(|label| if label.is_beside { "beside" } else { label.name }.to_owned());
    print_line("", heads.chain(rows.iter().find_map(|row| row.goal).map(|_| "goal for XDP".to_owned())));
    let mut results = Vec::new();
    for row in &rows {
        if WITH_BANS.iter().any(|it| it.name == row.name) {
            labs.all().iter().try_for_each(|lab| nodes::ban(lab, row.traffic))?;
        }
        if row.traffic.has_firewall {
            nodes::load_firewalls(labs.own())?;
        }
        let result = measure_row(row, &Vec::from_iter(&nodes), rounds).context(row.name)?;
        print_row(row, &columns, &result);
        if row.name == WITH_BANS[0].name {
            print_cost_of_bans(row, &nodes, rounds)?;
        }
        results.push(result);
    }
    println!("{CAVEAT}");
    Ok(results)
}

/// Two rows differ by a tenth without any cause. So XDP with the bans takes turns with XDP without them.
fn print_cost_of_bans(row: &Row, nodes: &[IngressNode<'_>], rounds: usize) -> Result<()> {
    let lab = Lab::new(nodes::topology())?;
    let control = nodes::without_bans(&lab, row.traffic.service)?;
    let xdp = Label { name: Forwarder::Xdp.name(), is_beside: false };
    let others = nodes.iter().filter(|node| node.label == xdp).chain(nodes.last());
    let result = measure_row(row, &Vec::from_iter([&control].into_iter().chain(others)), rounds)?;
    let time = result.speed(xdp).context("XDP was not measured")?.recip();
    println!("  XDP takes {time:.2} times as long as without bans (goal ≤ {GOAL_WITH_BANS})");
    Ok(())
}

fn measure_row(row: &Row, nodes: &[&IngressNode<'_>], rounds: usize) -> Result<Comparison> {
    let traffic = row.traffic;
    nodes.iter().try_for_each(|node| node.flush_flows())?;
    let nodes = Vec::from_iter(nodes.iter().copied().filter(|node| node.handles(traffic)));
    let mut frames = nodes.iter().map(|node| node.frames(traffic)).collect::<Result<Vec<_>>>()?;
    warm_up(traffic, &nodes, &mut frames)?;
    if traffic.packet == Packet::Udp {
        std::thread::sleep(FLOW_AGE);
        warm_up(traffic, &nodes, &mut frames)?;
    }
    let before = nodes.iter().map(|node| node.counts()).collect::<Result<Vec<_>>>()?;
    let labels = Vec::from_iter(nodes.iter().map(|node| node.label));
    let result = Figure::new(row.name, "ns")
        .measure(&labels, rounds, |index| nodes[index].feeder.turn(&mut frames[index]))?;
    nodes.iter().zip(&before).try_for_each(|(node, before)| node.verify(traffic, before, rounds * TURN))?;
    Ok(result.minus_last_path())
}

/// Waits until each node has handled a packet of each known flow.
fn warm_up(traffic: Traffic, nodes: &[&IngressNode<'_>], frames: &mut [Frames]) -> Result<()> {
    let turns = traffic.known_flows().map_or(4, |flows| (flows as usize).div_ceil(TURN));
    nodes.iter().zip(frames).try_for_each(|(node, frames)| {
        eventually("the node serves the port", 4 * measure::TIMEOUT, || {
            let before = node.counts()?;
            (0..turns).try_for_each(|_| node.feeder.turn(frames).map(drop))?;
            node.verify(traffic, &before, turns * TURN)
        })
    })
}

fn print_row(row: &Row, columns: &[Label], result: &Comparison) {
    let cell = |label: &Label| Some(format!("{:.0} {:>5.1}×", result.median(*label)?, result.speed(*label)?));
    let goal = row.goal.map(|goal| format!("≥ {goal}×"));
    print_line(row.name, columns.iter().map(|label| cell(label).unwrap_or_default()).chain(goal));
    if columns.iter().any(|label| label.is_beside) {
        print_line(
            "  cost, this/beside",
            columns.iter().map(|label| result.change(*label).unwrap_or_default()),
        );
    }
}

fn print_line(name: &str, cells: impl Iterator<Item = String>) {
    let line = cells.fold(format!("{name:<26}"), |line, cell| format!("{line}{cell:>15}"));
    println!("{}", line.trim_end());
}
