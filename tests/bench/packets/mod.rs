//! The time that the XDP program of the routing mesh takes for one packet. The kernel runs the program repeatedly with
//! packets of many flows (`BPF_PROG_TEST_RUN`). The time for the device and for the kernel's own path is not included.

mod tables;

use anyhow::{Context as _, Result};

use crate::report::percentile;
use tables::{LoadedPrograms, PacketType, TableSize};

/// How often the program runs in one round. A round takes far less than the half second for which XDP uses a next hop.
const RUNS_PER_ROUND: u32 = 20_000;

/// How often a round is repeated if not every packet took the expected path.
const MAX_ATTEMPTS: usize = 20;

/// The program that only resets the packet. Its time is subtracted from the others'.
const BASELINE: &str = "measured_pass";

/// A measurement of one program.
struct Case {
    name: &'static str,
    program: &'static str,
    size: TableSize,
    packets: PacketSequence,
    /// As a multiple of a known flow's time.
    goal: Option<f64>,
}

/// The packets that the program gets.
#[derive(Clone, Copy)]
struct PacketSequence {
    packet_type: PacketType,
    flows: u32,
    /// Whether the flow table already has these flows.
    known_flows: bool,
    /// Whether the packets are for a published port.
    published: bool,
}

const XDP_UNDERLAY: &str = "measured_underlay";
/// The room for flows on a host with 4 GiB of memory.
const FLOWS: u32 = 1 << 18;
const SMALL_TABLES: TableSize = TableSize { services: 1, backends: 1, flows: FLOWS };

const fn known_flows(flows: u32) -> PacketSequence {
    PacketSequence { packet_type: PacketType::Ack, flows, known_flows: true, published: true }
}

const fn new_flows(packet_type: PacketType) -> PacketSequence {
    PacketSequence { packet_type, flows: 1 << 30, known_flows: false, published: true }
}

const fn case(name: &'static str, size: TableSize, packets: PacketSequence, goal: Option<f64>) -> Case {
    Case { name, program: XDP_UNDERLAY, size, packets, goal }
}

const fn reference(name: &'static str, program: &'static str, packets: PacketSequence) -> Case {
    Case { name, program, size: SMALL_TABLES, packets, goal: None }
}

/// The case that all others are compared with, round by round.
const KNOWN_FLOW: Case = case("packet of a known flow: 1 flow", SMALL_TABLES, known_flows(1), None);

const UNPUBLISHED: PacketSequence = PacketSequence { published: false, ..known_flows(1000) };
const LARGE_FLOW_TABLE: TableSize = TableSize { flows: 1 << 21, ..SMALL_TABLES };

const CASES: [Case; 17] = [
    reference("XDP_PASS", "measured_pass", known_flows(1)),
    KNOWN_FLOW,
    reference("1 flow, without the code of monitor and trace", "measured_without_reports", known_flows(1)),
    case("1,000 flows", SMALL_TABLES, known_flows(1000), None),
    case("32,000 flows", SMALL_TABLES, known_flows(32_000), Some(2.0)),
    case("1,000,000 flows", LARGE_FLOW_TABLE, known_flows(1_000_000), None),
    case("new UDP flow, which is stored", SMALL_TABLES, new_flows(PacketType::Udp), Some(3.1)),
    reference("new UDP flow, floor: one store", "measured_store", new_flows(PacketType::Udp)),
    case("SYN, which stores no flow", SMALL_TABLES, new_flows(PacketType::Syn), None),
    case("packet for an unpublished port, passed", SMALL_TABLES, UNPUBLISHED, None),
    case("1,000 flows: 10 services", TableSize { services: 10, ..SMALL_TABLES }, known_flows(1000), None),
    case("100 services", TableSize { services: 100, ..SMALL_TABLES }, known_flows(1000), None),
    case("1,000 services", TableSize { services: 1000, ..SMALL_TABLES }, known_flows(1000), None),
    case("1,000 flows: 10 backends", TableSize { backends: 10, ..SMALL_TABLES }, known_flows(1000), None),
    case("100 backends", TableSize { backends: 100, ..SMALL_TABLES }, known_flows(1000), None),
    case("1,000 backends", TableSize { backends: 1000, ..SMALL_TABLES }, known_flows(1000), None),
    case(
        "SYN: 1,000 backends",
        TableSize { backends: 1000, ..SMALL_TABLES },
        new_flows(PacketType::Syn),
        None,
    ),
];

/// Runs `rounds` rounds of each case whose name contains `filter`, and prints the results.
pub(crate) fn print(rounds: usize, filter: &str) -> Result<()> {
    let title = format!("XDP, {rounds} rounds of {RUNS_PER_ROUND} packets");
    println!("{title:<48}{:>12}{:>12}{:>18}{:>6}", "median, ns", "minimum, ns", "times known flow", "goal");
    let mut known = prepare(&KNOWN_FLOW)?;
    for case in CASES.iter().filter(|case| case.name.contains(filter)) {
        let mut loaded = prepare(case)?;
        let (mut times, mut ratios) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            let own = time(&mut loaded, case)?;
            ratios.push(own / time(&mut known, &KNOWN_FLOW)?);
            times.push(own);
        }
        let (median, minimum, ratio) =
            (percentile(&times, 50), percentile(&times, 0), percentile(&ratios, 50));
        let goal = case.goal.map_or(String::new(), |goal| goal.to_string());
        println!("{:<48}{median:>12.1}{minimum:>12.1}{ratio:>18.2}{goal:>6}", case.name);
    }
    Ok(())
}

/// Loads the programs, and stores the flows that the case knows.
fn prepare(case: &Case) -> Result<LoadedPrograms> {
    let (mut loaded, packets) = (LoadedPrograms::new(case.size)?, case.packets);
    let port = if packets.published { tables::FIRST_PORT } else { tables::UNPUBLISHED_PORT };
    loaded.set_packet_sequence([packets.flows, 0, u32::from(port), case.size.services])?;
    if packets.known_flows {
        loaded.run(XDP_UNDERLAY, packets.packet_type, packets.flows)?;
    }
    Ok(loaded)
}

/// Returns the time per packet in one round, in nanoseconds, without the part that resets the packet.
fn time(loaded: &mut LoadedPrograms, case: &Case) -> Result<f64> {
    let (_, baseline) = loaded.run(BASELINE, case.packets.packet_type, RUNS_PER_ROUND)?;
    Ok(round(loaded, case)? - baseline)
}

/// Runs one round in which every packet takes the expected path. On a busy machine, a next hop may expire during a
/// round, which is then repeated.
fn round(loaded: &mut LoadedPrograms, case: &Case) -> Result<f64> {
    let expected = match case.program {
        BASELINE => tables::XDP_PASS,
        _ if case.packets.published => tables::XDP_REDIRECT,
        _ => tables::XDP_PASS,
    };
    let mut rounds =
        (0..MAX_ATTEMPTS).map(|_| loaded.run(case.program, case.packets.packet_type, RUNS_PER_ROUND));
    let complete = rounds.find(|round| !matches!(round, Ok((verdict, _)) if *verdict != expected));
    let (_, times) =
        complete.with_context(|| format!("{}: the packets don't take the expected path", case.name))??;
    Ok(times)
}
