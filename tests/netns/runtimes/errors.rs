//! What people do wrong at first with Docker, and what they are told.

use anyhow::ensure;
use overlay_harness::{Lab, Machine, System, Topology, binaries, eventually};

use super::quick_start::wait_for_network;
use crate::steps::TIMEOUT;

#[test]
fn errors_name_the_cause_and_what_to_do() {
    Lab::run(Topology::of(1), |lab| {
        let machines = Machine::boot_all::<1>(lab, System::Sid)?;
        let [n1] = &machines;
        let refused = |command: &str, texts: &[&str]| {
            let error = match n1.run(command) {
                Ok(output) => anyhow::bail!("{command} succeeds: {output}"),
                Err(error) => format!("{error:#}"),
            };
            ensure!(texts.iter().all(|text| error.contains(text)), "{error}");
            Ok(())
        };
        n1.install_agent()?;
        Machine::form_cluster(&[n1])?;
        n1.run("overlayctl network create mynet")?;
        wait_for_network(&machines, "mynet")?;

        refused("docker run --network nonet busybox true", &["network nonet not found"])?;
        refused(
            "docker network create --driver overlayd nonet",
            &["must differ on all hosts", "hint: run `overlayctl network create NAME`"],
        )?;
        refused(
            "docker network create --driver overlayd --opt overlay.network=mynet second",
            &["must differ on all hosts", "hint: run `overlayctl network create NAME`"],
        )?;
        refused(
            "overlayctl network create second --subnet 172.17.0.0/24",
            &["172.17.0.0/24 overlaps", "172.17.0.0/16", "hint:"],
        )?;
        n1.run("overlayctl service create web --network mynet --publish 8080:80")?;
        refused(
            "docker run --network mynet -p 8080:80 busybox true",
            &["the service web publishes port 8080", "hint: publish another port"],
        )?;
        refused(
            "overlayctl endpoint attach --container nobody --network mynet",
            &["Docker has no container nobody", "hint: `docker ps`"],
        )?;

        n1.run("systemctl stop overlayd")?;
        refused(
            "overlayctl status",
            &["overlayd is not running", "hint: start it with `systemctl start overlayd`"],
        )?;
        refused(
            "docker run --network mynet busybox true",
            &["agent does not answer", "hint: start it with `systemctl start overlayd`"],
        )?;
        n1.run("systemctl start overlayd")?;
        n1.wait_ready()?;
        eventually("Docker's driver sees the agent again", TIMEOUT, || {
            ensure!(n1.run("overlayctl status")?.contains("Docker:    has the cluster's networks"));
            Ok(())
        })?;
        n1.run("systemctl stop overlayd-docker.socket overlayd-docker.service")?;
        refused("docker run --network mynet busybox true", &["overlayd"])?;
        let status = n1.run("overlayctl status")?;
        ensure!(status.contains("`systemctl enable --now overlayd-docker.socket` starts it"), "{status}");
        let found = n1.run("overlayctl doctor || true")?;
        ensure!(found.contains("[docker_driver_away]"), "{found}");
        n1.run("systemctl start overlayd-docker.socket")?;
        eventually("doctor is quiet again", TIMEOUT, || n1.run("overlayctl doctor"))?;
        Ok(())
    });
}

#[test]
fn the_agent_says_that_docker_swarm_has_its_ports() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = Machine::boot_all(lab, System::Sid)?;
        n1.run(&format!("docker swarm init --advertise-addr {}", n1.address()))?;
        n1.run(
            "docker network create --driver overlay --attachable other
            docker run -d --network other busybox sleep infinity",
        )?;
        n1.copy(&binaries::package()?, "/root/overlayd.deb")?;
        n1.run("dpkg --install /root/overlayd.deb")?;
        eventually("the agent names each port", TIMEOUT, || {
            let log = n1.run("journalctl --unit overlayd --output cat")?;
            for text in [
                "UDP port 4789 is in use by",
                "TCP port 2377 is in use by",
                "no longer needs it, run `docker swarm leave`",
            ] {
                ensure!(log.contains(text), "{log}");
            }
            Ok(())
        })?;
        n1.run("docker swarm leave --force")?;
        eventually("the agent starts", TIMEOUT, || n1.run("overlayctl status")).map(drop)
    });
}
