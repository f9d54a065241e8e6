//! An agent does all of its work, or exits.

use std::process::Command;

use anyhow::Result;
use overlay_harness::{Lab, Node, Topology, binaries, command};

/// Lets a shell run this line before each later start of the node's agent.
fn start_after(node: &Node, line: &str) -> Result<()> {
    let script = node.config().with_file_name("overlayd.sh");
    let text = script.with_extension("txt");
    std::fs::write(&text, format!("#!/bin/sh\n{line}\nexec {} \"$@\"\n", binaries::overlayd()?.display()))?;
    // A file that this process writes may stay open in another test's child, and cannot be executed then.
    command::output(Command::new("install").arg(text).arg(&script))?;
    let config = std::fs::read(node.config())?;
    node.install(script);
    // The flow table keeps its size.
    Ok(std::fs::write(node.config(), config)?)
}

/// Only a debug build of the agent knows `OVERLAY_PANIC_IN`. The evidence of the failed lab takes long to save.
#[cfg(feature = "long")]
#[test]
fn long_a_panic_ends_the_agent_and_fails_the_lab_but_traffic_goes_on() -> Result<()> {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use anyhow::{Context as _, ensure};

    use crate::steps::{attach_each, create_network, wait_for_ping};

    let mut has_passed = false;
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        Lab::run(Topology::of(2), |lab| {
            let nodes @ [n1, n2] = lab.nodes();
            lab.form_cluster()?;
            create_network(n1, "blue", &[], &nodes)?;
            let [on_n1, on_n2] = attach_each(lab, "blue", nodes)?;
            wait_for_ping(&on_n1, &on_n2)?;
            n2.stop()?;
            start_after(n2, "export OVERLAY_PANIC_IN=spares")?;
            let (succeeded, said) = n2.run_agent(&[])?;
            ensure!(!succeeded && said.contains("error: the task \"spares\" has panicked\nhint: "), "{said}");
            wait_for_ping(&on_n1, &on_n2)?;
            has_passed = true;
            Ok(())
        });
    }));
    let panic = outcome.err().context("the lab has not failed")?;
    let cause = panic.downcast_ref::<String>().context("no cause")?;
    ensure!(has_passed && cause.contains("a program on n2 has panicked"), "{cause}");
    Ok(())
}

#[test]
fn an_agent_works_although_its_log_cannot_be_written() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        start_after(n1, "exec 2>/dev/full")?;
        lab.form_cluster()?;
        n1.stop()
    });
}
