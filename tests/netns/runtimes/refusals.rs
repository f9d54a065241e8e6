//! A container that cannot start is refused before Docker's call `Join`. Docker 29 forgets the container's network if that
//! call fails, and the next `docker start` runs the container without it.

use anyhow::{Context as _, Result, bail, ensure};
use overlay_harness::{Lab, Machine, System, Topology, eventually};
use serde_json::{Value, json};

use super::quick_start::wait_for_network;
use crate::steps::TIMEOUT;

#[test]
fn a_container_is_refused_before_it_joins() {
    Lab::run(Topology::of(1), |lab| {
        let machines = Machine::cluster::<1>(lab, System::Sid)?;
        let [host] = &machines;
        host.run("overlayctl network create mynet --subnet 10.7.0.0/20 --subnet fd07::/64")?;
        wait_for_network(&machines, "mynet")?;
        let own = "--ip 10.7.9.9 --ip6 fd07::9:9 --mac-address 02:00:00:00:09:09";
        host.run(&format!("docker run -d --name first --network mynet {own} -p 8080:80 nginx"))?;

        let refused = |options: &str, cause: &str| {
            let error =
                host.run(&format!("! docker run --rm --network mynet {options} busybox true 2>&1"))?;
            ensure!(error.contains(cause) && error.contains("hint: "), "{error}");
            Ok(())
        };
        refused("--ip 10.7.9.9", "the address 10.7.9.9 is taken")?;
        refused("--ip6 fd07::9:9", "the address fd07::9:9 is taken")?;
        refused("--mac-address 02:00:00:00:09:09", "the MAC address 02:00:00:00:09:09 is taken")?;
        host.run("overlayctl node update n1 --availability drain")?;
        refused("--ip 10.7.9.10", "takes no new endpoints")?;
        host.run("overlayctl node update n1 --availability active")?;

        host.run("overlayctl network create other; overlayctl service create foreign --network other")?;
        for (name, label, cause) in [
            ("web", "overlay.publish=8080:80", "TCP port 8080 is in use"),
            ("typo", "overlay.publish=80:http", "the label overlay.publish"),
            ("intruder", "overlay.service=foreign", "belongs to another application"),
        ] {
            host.run(&format!("docker create --name {name} --network mynet --label {label} nginx"))?;
            let error = create_endpoint_as_docker_29(host, name)?;
            ensure!(error.contains(cause) && error.contains("hint: "), "{name}: {error}");
        }
        let log = host.run("journalctl --unit overlayd-docker --output cat")?;
        ensure!(log.contains("NetworkDriver.CreateEndpoint") && !log.contains("NetworkDriver.Join"), "{log}");

        host.run("docker rm --force first; docker start web; docker exec web ip address show ovl0")?;
        eventually("the refused starts have left nothing", TIMEOUT, || {
            ensure!(
                host.run("overlayctl endpoint ls -q")?.lines().count() == 1,
                "{}",
                host.run("overlayctl endpoint ls")?
            );
            Ok(())
        })
    });
}

/// The driver loses what it has not told the agent yet.
#[test]
fn a_crash_of_the_driver_while_the_agent_is_away_loses_and_leaks_no_address() {
    Lab::run(Topology::of(1), |lab| {
        let machines = Machine::cluster::<1>(lab, System::Sid)?;
        let [host] = &machines;
        host.run("overlayctl network create mynet")?;
        wait_for_network(&machines, "mynet")?;
        host.run("for name in stops leaves; do docker run -d --name $name --network mynet nginx; done")?;
        let address =
            || host.run("docker inspect --format '{{.NetworkSettings.Networks.mynet.IPAddress}}' stops");
        let before = address()?;
        host.run(
            "systemctl stop overlayd
            docker stop --time 0 stops
            docker network disconnect mynet leaves
            systemctl kill --signal KILL overlayd-docker
            systemctl start overlayd
            docker start stops",
        )?;
        ensure!(address()? == before, "{} instead of {before}", address()?);
        eventually("the container that has left has no endpoint", TIMEOUT, || {
            let endpoints = host.run("overlayctl endpoint ls")?;
            ensure!(endpoints.contains("stops") && !endpoints.contains("leaves"), "{endpoints}");
            Ok(())
        })
    });
}

/// Makes the calls with which Docker 29 begins the start of a container, and returns the error of the last one. The machines
/// have Docker 28, which does not tell the container's name.
fn create_endpoint_as_docker_29(host: &Machine, container: &str) -> Result<String> {
    let call = |name: &str, body: Value| {
        let curl = "curl -s --unix-socket /run/docker/plugins/overlayd.sock";
        let answer = host.run(&format!("{curl} http://docker/{name} --data '{body}'"))?;
        serde_json::from_str::<Value>(&answer).context(answer)
    };
    let network: Value =
        serde_json::from_str(&host.run("docker network inspect --format '{{json .}}' mynet")?)?;
    let pool =
        format!("{}/4", network["Options"]["overlay.network"].as_str().context("no id of the cluster")?);
    let offer = call(
        "IpamDriver.RequestAddress",
        json!({"PoolID": pool, "Address": "", "Options": {"com.docker.network.endpoint.name": container}}),
    )?;
    let address = offer["Address"].as_str().with_context(|| offer.to_string())?;
    let answer = call(
        "NetworkDriver.CreateEndpoint",
        json!({"NetworkID": network["Id"], "EndpointID": container, "Interface": {"Address": address}, "Options": {}}),
    )?;
    let Some(error) = answer["Err"].as_str() else { bail!("{container} is not refused: {answer}") };
    Ok(error.to_owned())
}
