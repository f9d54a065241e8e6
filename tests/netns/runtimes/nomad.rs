//! Jobs of Nomad, whose containers join a network through CNI.

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology, binaries, eventually};

use super::quick_start::{PAGE, QuickStart, expect_page, write};
use crate::steps::TIMEOUT;

/// Without an ADDRESS, the servers and clients use those of Docker's bridges.
const SETTINGS: &str = r#"
data_dir = "/var/lib/nomad"
advertise {
  http = "ADDRESS"
  rpc  = "ADDRESS"
  serf = "ADDRESS"
}
plugin "docker" {
  config {
    infra_image = "pause:1"
  }
}"#;

/// Makes the images of the job, and of the container that keeps its network.
const PREPARE: &str = "
    docker tag nginx nginx:1
    docker create --name pause busybox sleep infinity
    docker commit pause pause:1
    docker rm pause
    mkdir -p /opt/cni/config";

#[test]
fn a_job_joins_the_network_and_publishes_a_port() {
    Lab::run(Topology::of(2), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let machines = Machine::cluster::<2>(lab, System::Sid)?;
        let document = QuickStart::read("docs/how-to/runtimes.md", "## Nomad")?;
        let [job, port] = document.blocks("hcl")[..] else { anyhow::bail!("a job and a port") };
        install_nomad(&machines)?;
        let [n1, n2] = &machines;
        for machine in &machines {
            write(machine, "/opt/cni/config/mynet.conflist", document.blocks("json")[0])?;
        }
        write(n1, "/root/web.nomad.hcl", job)?;
        ensure!(document.run(&machines)?.contains(PAGE));
        expect_page(&external, n2)?;
        let web = "docker exec $(docker ps --quiet --filter name=nginx) wget -qO- http://web";
        ensure!(n2.run(&format!("{web}0; {web}1"))? == PAGE.repeat(2));

        // The same job opens the port itself.
        n1.run("nomad job stop web")?;
        eventually("Nomad detaches the containers", TIMEOUT, || {
            ensure!(n1.run("overlayctl endpoint ls -q")?.is_empty());
            Ok(())
        })?;
        n1.run("overlayctl service rm web")?;
        let mode = "mode = \"cni/mynet\"\n";
        let job = job.replace(mode, &format!("{mode}{port}\n")).replace("OVERLAY_SERVICE = \"web\"", "");
        write(n1, "/root/web.nomad.hcl", &job)?;
        n1.run("nomad job run /root/web.nomad.hcl")?;
        expect_page(&external, n2)
    });
}

/// The first machine is Nomad's server. Both run its jobs.
fn install_nomad(machines: &[Machine]) -> Result<()> {
    let program = binaries::target()?.join("machines/nomad/bin/nomad");
    let server = machines[0].address();
    for machine in machines {
        machine.copy(&program, "/usr/local/bin/nomad").context("hint: run `scripts/setup runtimes`")?;
        write(machine, "/etc/nomad.hcl", &SETTINGS.replace("ADDRESS", machine.address()))?;
        let roles =
            if machine.address() == server { "-server -bootstrap-expect 1 -client" } else { "-client" };
        let start = format!("/usr/local/bin/nomad agent {roles} -servers {server} -config /etc/nomad.hcl");
        write(machine, "/etc/systemd/system/nomad.service", &format!("[Service]\nExecStart={start}"))?;
        machine.run(PREPARE)?;
    }
    Ok(())
}
