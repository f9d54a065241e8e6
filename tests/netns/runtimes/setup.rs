//! What `scripts/setup` does to a developer's machine.

use anyhow::ensure;
use overlay_harness::{Lab, Machine, System, Topology, binaries, command};

/// Overlay's own package stands in for the servers that labs need: its scripts are debhelper's, like theirs.
#[test]
fn an_installed_service_stays_off_also_after_an_upgrade() {
    Lab::run(Topology::of(1).without_capture(), |lab| {
        let [machine] = &Machine::boot_all(lab, System::Sid)?;
        machine.copy(&binaries::package()?, "/root/overlayd.deb")?;
        let scripts = binaries::workspace().join("scripts");
        command::output(std::process::Command::new("cp").arg("-a").arg(scripts).arg(machine.path("/root")?))?;
        let state_after = |line: &str| {
            machine.run(line)?;
            machine.run("echo $(systemctl is-enabled overlayd) $(systemctl is-active overlayd)")
        };

        let set_up = "SCRIPTS=/root/scripts bash -c '. $SCRIPTS/setup.d/packages.sh; install_without_services /root/overlayd.deb'";
        for line in [set_up, "dpkg --install /root/overlayd.deb"] {
            let state = state_after(line)?;
            ensure!(state.trim() == "disabled inactive", "after `{line}`, the service is {state}");
        }
        let control = state_after("dpkg --purge overlayd; dpkg --install /root/overlayd.deb")?;
        ensure!(control.trim() == "enabled active", "a plain installation leaves the service {control}");
        Ok(())
    });
}
