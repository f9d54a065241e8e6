//! Removal of networks by Docker and by `overlayctl`, while other hosts may need them.

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Machine, System, Topology, eventually};

use super::quick_start::wait_for_network;
use crate::steps::TIMEOUT;

const DOCKER_ID: &str = "docker network inspect --format '{{.Id}}' mynet";

#[test]
fn docker_removes_a_network_only_if_no_host_may_need_it() {
    Lab::run(Topology::of(2), |lab| {
        let machines = Machine::cluster::<2>(lab, System::Sid)?;
        let [manager, worker] = &machines;
        manager.run("overlayctl network create mynet")?;
        wait_for_network(&machines, "mynet")?;
        let stays = |cause: &str| comes_back(manager, cause, || manager.run("docker network rm mynet"));

        for start in [
            "docker run -d --name web --network mynet -l overlay.service=shop nginx; docker stop --time 0 web",
            "docker create --name web --network mynet nginx",
            &format!("docker create --name web --network $({DOCKER_ID}) nginx"),
        ] {
            worker.run(start)?;
            eventually("overlayctl refuses, too", TIMEOUT, || {
                let error = manager.run("! overlayctl network rm mynet 2>&1")?;
                ensure!(error.contains("container web on node n2") && error.contains("hint:"), "{error}");
                Ok(())
            })?;
            stays("container web on node n2")?;
            worker.run("docker start web; docker rm --force web")?;
        }
        wait_until_detached(manager)?;

        worker.run("podman network create --driver overlay -o network=mynet other")?;
        stays("other.json names it")?;
        worker.run("podman network rm other; systemctl stop docker.socket docker")?;
        stays("n2, which cannot tell: Docker does not answer")?;
        worker.run("systemctl start docker; systemctl stop overlayd")?;
        stays("n2, which cannot tell")?;
        worker.run("systemctl start overlayd")?;
        worker.wait_ready()?;
        comes_back(worker, "manager", || worker.run("docker network rm mynet"))?;

        manager.run("overlayctl service inspect shop; docker network rm mynet")?;
        eventually("no host has the network", TIMEOUT, || {
            ensure!(manager.run("overlayctl network ls -q; overlayctl service ls -q")?.is_empty());
            machines.iter().try_for_each(|machine| machine.run("! docker network inspect mynet").map(drop))
        })?;

        // Neither a container in another network of the same name nor a node that is down stops an operator.
        manager.run("docker network create back; docker create --network back nginx")?;
        worker.run("systemctl stop overlayd")?;
        manager.run("overlayctl network create back; overlayctl network rm back").map(drop)
    });
}

#[test]
fn a_manager_removes_a_network_as_soon_as_its_own_last_container_is_gone() {
    Lab::run(Topology::of(1), |lab| {
        let machines = Machine::cluster::<1>(lab, System::Sid)?;
        let [host] = &machines;
        // The driver gives up a reservation within a second, so one attempt could miss it.
        for network in ["one", "two", "three"] {
            host.run(&format!("overlayctl network create {network}"))?;
            wait_for_network(&machines, network)?;
            host.run(&format!(
                "docker run -d --name web --network {network} nginx; docker stop --time 0 web"
            ))?;
            let error = host.run(&format!("! overlayctl network rm {network} 2>&1"))?;
            ensure!(error.contains("web on node n1"), "{error}");
            host.run(&format!("docker rm web; overlayctl network rm {network}"))?;
        }
        Ok(())
    });
}

#[test]
fn no_prune_removes_a_network() {
    Lab::run(Topology::of(1), |lab| {
        let machines = Machine::cluster::<1>(lab, System::Sid)?;
        let [host] = &machines;
        host.run("overlayctl network create mynet")?;
        wait_for_network(&machines, "mynet")?;
        for prune in ["docker network prune --force", "docker system prune --force"] {
            comes_back(host, "may be a prune", || host.run(prune))?;
        }
        for interrupt in ["kill $(cat /tmp/prune)", "systemctl kill --signal KILL docker"] {
            comes_back(host, "may be a prune", || {
                // Docker waits for the driver in the middle of its prune.
                host.run("systemctl kill --signal STOP overlayd-docker")?;
                host.run("docker network prune --force &>/dev/null & echo $! >/tmp/prune")?;
                eventually("the prune has begun", TIMEOUT, || {
                    ensure!(host.run("docker network ls --quiet --filter name=mynet")?.is_empty());
                    Ok(())
                })?;
                host.run(&format!("{interrupt}; systemctl kill --signal CONT overlayd-docker"))
            })?;
        }

        // A prune does not care about stopped containers, and neither does `docker network rm`.
        let settings = "--network-alias shop --ip 10.72.0.77";
        host.run(&format!("docker run -d --name web --network mynet {settings} nginx"))?;
        host.run("docker create --name new --network mynet nginx")?;
        for (remove, cause) in [("prune --force", "may be a prune"), ("rm mynet", "in use by")] {
            host.run("docker stop --time 0 web new")?;
            comes_back(host, cause, || host.run(&format!("docker network {remove}")))?;
            eventually("the containers start", TIMEOUT, || host.run("docker start web new"))?;
            eventually("the alias works", TIMEOUT, || {
                host.run("docker exec new wget -qO- -T 3 http://shop")
            })?;
            let interface = host.run("docker exec web ip address show ovl0")?;
            ensure!(interface.contains("10.72.0.77/"), "{interface}");
        }
        Ok(())
    });
}

/// `remove` takes the network from the host's Docker. The driver logs the `cause` for which it stays, and gives it back.
fn comes_back(host: &Machine, cause: &str, remove: impl FnOnce() -> Result<String>) -> Result<()> {
    let log = || host.run("journalctl --unit overlayd-docker --output cat");
    let (id, logged) = (host.run(DOCKER_ID)?, log()?.len());
    remove()?;
    eventually(&format!("Docker gets the network back: {cause}"), READY_TIMEOUT, || {
        let new = log()?.split_off(logged);
        ensure!(
            new.lines().any(|line| line.contains("gets the network back") && line.contains(cause)),
            "{new}"
        );
        ensure!(host.run(DOCKER_ID)? != id);
        Ok(())
    })
}

fn wait_until_detached(machine: &Machine) -> Result<()> {
    eventually("no endpoint is left", TIMEOUT, || {
        ensure!(machine.run("overlayctl endpoint ls -q")?.is_empty());
        Ok(())
    })
}
