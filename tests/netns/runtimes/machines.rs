//! Tests of the machines themselves, which the other tests here depend on.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, Machine, System, Topology, command};

/// Containers on the machines are apart from each other and from this machine's.
#[test]
fn each_machine_has_a_docker_and_files_of_its_own() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = &mut Machine::boot_all(lab, System::Sid)?;
        Ping::to(n2.address().parse()?).all_answered(n1.netns())?;
        for machine in [&*n1, n2] {
            let name = machine.run("docker run --rm --network host busybox hostname")?;
            ensure!(name.trim() == machine.name(), "{name}");
        }
        n1.run("docker run -d --name web --restart always --network none busybox sleep infinity")?;
        let containers = |machine: &Machine| machine.run("docker ps --format '{{.Names}}'");
        ensure!(containers(n1)? == "web\n" && containers(n2)?.is_empty());
        n1.reset()?;
        ensure!(containers(n1)? == "web\n", "the container is gone after a power failure");
        Ok(())
    });
}

/// A machine ends with everything on it, also if the test fails.
#[test]
fn nothing_runs_after_a_failed_test() -> Result<()> {
    let is_running = || {
        let processes = command::output(Command::new("ps").args(["-eo", "args"]))?;
        Ok::<_, anyhow::Error>(processes.lines().any(|process| process == "sleep 98765"))
    };
    let mut was_running = false;
    let failed = catch_unwind(AssertUnwindSafe(|| {
        Lab::run(Topology::of(1), |lab| {
            let [n1] = Machine::boot_all(lab, System::Sid)?;
            n1.run("docker run --detach --network host busybox sleep 98765")?;
            was_running = is_running()?;
            panic!("a test fails");
        });
    }));
    ensure!(failed.is_err() && was_running && !is_running()?);
    Ok(())
}

#[test]
fn a_panic_in_the_journal_fails_the_lab_also_after_a_power_cut() -> Result<()> {
    let mut has_passed = false;
    let failed = catch_unwind(AssertUnwindSafe(|| {
        Lab::run(Topology::of(1), |lab| {
            let [mut n1] = Machine::boot_all(lab, System::Sid)?;
            n1.run("echo \"thread 'main' (7) panicked at agent.rs:1:1:\" | systemd-cat -t overlayd; journalctl --sync")?;
            n1.switch_off();
            has_passed = true;
            Ok(())
        });
    }));
    ensure!(has_passed && failed.is_err());
    Ok(())
}
