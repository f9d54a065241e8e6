//! Shows where the overlay's time goes: how long each program runs for a packet, according to the kernel's BPF
//! statistics.

use anyhow::{Context as _, Result};
use aya::programs::{ProgramInfo, SchedClassifier, TcAttachType};
use aya::sys::{Stats, enable_stats};
use overlay_harness::Netns;

use crate::Effort;
use crate::measure;
use crate::paths::{NetworkPaths, OVERLAY};
use crate::report::{BARE, Row, progress};

/// A program that a packet passes through.
struct TimedProgram<'a> {
    name: &'static str,
    node: &'a Netns,
    device: &'a str,
    hook: TcAttachType,
}

/// Prints how long each step of a small packet takes. `round_trip` is the row with the median of the UDP round trip.
pub(crate) fn print(paths: &NetworkPaths, effort: &Effort, round_trip: &Row) -> Result<()> {
    progress("timing the programs");
    let [sender, receiver] = &paths.overlay().nodes;
    let device = paths.device();
    let programs = [
        TimedProgram {
            name: "tc_endpoint",
            node: sender,
            device: &paths.host_ends[0],
            hook: TcAttachType::Ingress,
        },
        TimedProgram { name: "tc_guard", node: sender, device, hook: TcAttachType::Egress },
        TimedProgram { name: "tc_underlay", node: receiver, device, hook: TcAttachType::Ingress },
    ];
    let _statistics = enable_stats(Stats::RunTime).context("switching the kernel's BPF statistics on")?;
    let before = read_all(&programs)?;
    measure::udp_round_trips(&paths.overlay().ends, effort.round_trips)?;
    let after = read_all(&programs)?;
    progress("");

    println!("\nsteps of a small packet, ns");
    let mut program_time = 0.0;
    for (program, (before, after)) in programs.iter().zip(before.into_iter().zip(after)) {
        let nanoseconds = (after.0 - before.0) / (after.1 - before.1).max(1.0);
        program_time += nanoseconds;
        println!("{:<60}{nanoseconds:>9.0}", program.name);
    }
    let one_way = |path| round_trip.median(path) * 1e3 / 2.0;
    let (bare, overlay) = (one_way(BARE), one_way(OVERLAY));
    println!(
        "{:<60}{:>9.0}",
        "the endpoints' veth pairs, redirects, next hop",
        overlay - bare - program_time
    );
    println!("{:<60}{bare:>9.0}", "bare: both sockets, a wake-up, the underlay");
    println!("{:<60}{overlay:>9.0}", "overlay: the sum, which is half a round trip");
    Ok(())
}

/// The total run time in nanoseconds and the number of runs so far, by program.
fn read_all(programs: &[TimedProgram<'_>]) -> Result<Vec<(f64, f64)>> {
    programs
        .iter()
        .map(|program| {
            read_statistics(program).with_context(|| format!("reading the statistics of {}", program.name))
        })
        .collect()
}

fn read_statistics(program: &TimedProgram<'_>) -> Result<(f64, f64)> {
    program.node.run(|| {
        let (_, programs) = SchedClassifier::query_tcx(program.device, program.hook)?;
        let ours = programs.iter().find(|info| info.name_as_str() == Some(program.name));
        let info: &ProgramInfo = ours.context("the program is not attached")?;
        Ok((info.run_time().as_nanos() as f64, info.run_count() as f64))
    })
}
