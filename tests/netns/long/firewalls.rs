//! A large firewall costs the agent nothing, and changes that the kernel does not announce are found.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::firewall::{PUPPET, load_block_list, load_iptables, load_nftables};
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::datapath::firewalls::Host;

/// More than two of the agent's periodic checks.
const REST: Duration = Duration::from_secs(11);

/// The CPU time in hundredths of a second: the agent's own, and that of the programs that it has run. Then the page faults of these,
/// which rise with each program.
fn usage(node: &Node) -> Result<[u64; 3]> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.pid()?))?;
    let fields: Vec<&str> = stat.rsplit_once(") ").context("no name")?.1.split(' ').collect();
    // The numbers are those of proc_pid_stat(5).
    let field = |number: usize| fields[number - 3].parse::<u64>();
    Ok([field(14)? + field(15)?, field(16)? + field(17)?, field(11)?])
}

#[test]
fn a_block_list_is_never_read_and_no_program_runs_at_rest() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        load_block_list(lab, n1)?;
        load_iptables(lab, n1, "legacy", PUPPET)?;
        let host = Host::new(lab)?;
        host.obeys_the_specific_rule_only()?;
        load_nftables(lab, n1, "add rule inet lists forward counter drop")?;
        host.reaches_the_outside()?;
        eventually("the agent comes to rest", 4 * REST, || {
            let (before, start) = (usage(n1)?, Instant::now());
            while start.elapsed() < REST {
                n1.status()?;
                std::thread::sleep(Duration::from_secs(1));
            }
            ensure!(usage(n1)?[2] == before[2], "the agent has run a program");
            Ok(())
        })?;
        // To read the list once takes two seconds.
        let [own, programs, _] = usage(n1)?;
        println!("CPU time since the start: {own}0 ms of the agent, {programs}0 ms of its programs");
        ensure!(programs < 100, "the agent's programs took {programs}0 ms");
        Ok(())
    });
}

#[test]
fn a_reload_of_iptables_legacy_is_noticed() {
    Lab::run(Topology::of(1), |lab| {
        let host = Host::new(lab)?;
        host.reaches_the_outside()?;
        // Each reload follows a repair at once, and leaves the table as the agent has found it before.
        for _ in 0..6 {
            load_iptables(lab, host.node, "legacy", PUPPET)?;
            let list = || host.node.netns().output(Command::new("ip6tables-legacy").args(["-w", "-S"]));
            let deadline = Instant::now() + REST;
            while !list()?.contains("overlay0") {
                ensure!(Instant::now() < deadline, "the agent has not put its rules back");
            }
        }
        host.obeys_the_specific_rule_only()
    });
}
