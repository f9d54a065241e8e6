//! systemd restarts an agent that hangs, and no other.

use anyhow::ensure;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Machine, System, Topology, eventually};

#[test]
fn an_agent_that_hangs_is_restarted() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = Machine::cluster(lab, System::Sid)?;
        let property = |name: &str| n1.run(&format!("systemctl show --value --property {name} overlayd"));
        for _ in 0..2 {
            let fed = property("WatchdogTimestampMonotonic")?;
            eventually("an idle agent reports", READY_TIMEOUT, || {
                ensure!(property("WatchdogTimestampMonotonic")? != fed);
                Ok(())
            })?;
        }
        n1.run("systemctl kill --signal STOP overlayd")?;
        eventually("the agent is restarted", 2 * READY_TIMEOUT, || {
            ensure!(property("NRestarts")? == "1\n");
            Ok(())
        })?;
        n1.wait_ready()
    });
}
