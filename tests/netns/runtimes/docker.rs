//! Docker's network driver, as people use it: with `docker run`, and Compose files.

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology, eventually};

use super::quick_start::wait_for_network;
use crate::steps::TIMEOUT;

/// A container that answers HTTP requests with its own name.
const WEB: &str = "busybox sh -c 'mkdir /www; hostname >/www/index.html; exec httpd -f -p 80 -h /www'";

#[test]
fn containers_join_a_network_by_docker_run_and_keep_their_addresses() {
    on_three_hosts(|_, machines| {
        let [n1, n2, n3] = &*machines;
        for machine in [n1, n2, n3] {
            let listed = || machine.run("docker network ls --format '{{.Name}} {{.Driver}}' | grep mynet");
            ensure!(eventually("Docker has the network", TIMEOUT, listed)? == "mynet overlayd\n");
        }
        n1.run(&format!("docker run -d --name web1 --network mynet --network-alias web -p 8090:80 {WEB}"))?;
        n2.run(&format!("docker run -d --name web2 --network mynet {WEB}"))?;
        for (machine, name) in [(n1, "web2"), (n2, "web1"), (n2, "web"), (n3, "web")] {
            let ask = format!("docker run --rm --network mynet busybox wget -qO- http://{name}/");
            machine.run(&ask)?;
        }
        // Docker's own published ports go on to work.
        ensure!(!n1.run("curl -sf --max-time 10 http://localhost:8090/")?.is_empty());

        let before = address(n1, "web1")?;
        n1.run("docker stop --time 0 web1")?;
        n1.run(&format!("docker run -d --name other --network mynet {WEB}"))?;
        n1.run("docker start web1")?;
        ensure!(address(n1, "web1")? == before, "{} instead of {before}", address(n1, "web1")?);

        // On a drained host, containers that are there go on, as after a restart of the host.
        n1.run("overlayctl node update n1 --availability drain; docker restart --time 0 web1")?;
        ensure!(address(n1, "web1")? == before, "{} instead of {before}", address(n1, "web1")?);
        let refused = n1.run("docker run --network mynet busybox true").expect_err("the host is drained");
        ensure!(format!("{refused:#}").contains("--availability active"), "{refused:#}");
        n1.run("overlayctl node update n1 --availability active")?;

        n1.run("docker kill other; docker rm other; docker rm -f web1")?;
        eventually("nothing is left of the containers", TIMEOUT, || {
            let endpoints = n1.run("overlayctl endpoint ls --format json | grep -c '\"name\"' || true")?;
            ensure!(endpoints == "1\n", "{}", n1.run("overlayctl endpoint ls")?);
            Ok(())
        })
    });
}

#[test]
fn labels_make_containers_backends_while_docker_calls_them_healthy() {
    on_three_hosts(|external, machines| {
        let [n1, n2, n3] = &*machines;
        let run = |machine: &Machine, name: &str, options: &str| {
            machine.run(&format!(
                "docker run -d --name {name} --network mynet --label overlay.service=site \
                 --label overlay.publish=8080:80 {options} {WEB}"
            ))
        };
        eventually("Docker has the network", TIMEOUT, || n2.run("docker network inspect mynet"))?;
        eventually("Docker has the network", TIMEOUT, || n3.run("docker network inspect mynet"))?;
        run(n2, "plain", "--hostname plain")?;
        run(n3, "checked", "--hostname checked --health-cmd 'test -e /healthy' --health-interval 1s")?;
        let names = || {
            let urls = vec![format!("http://{}:8080/", n1.address()); 20];
            let mut curl = std::process::Command::new("curl");
            let answers =
                external.client().output(curl.args(["-sf", "--fail-early", "-m", "5"]).args(urls))?;
            let mut names: Vec<_> = answers.lines().map(str::to_owned).collect();
            names.sort_unstable();
            names.dedup();
            Ok::<_, anyhow::Error>(names)
        };
        let served_by = |expected: &[&str]| {
            eventually(&format!("{expected:?} serve the clients"), TIMEOUT, || {
                let names = names()?;
                ensure!(names == expected, "{names:?}");
                Ok(())
            })
        };
        served_by(&["plain"])?;
        n3.run("docker exec checked touch /healthy")?;
        served_by(&["checked", "plain"])?;
        n3.run("docker exec checked rm /healthy")?;
        served_by(&["plain"])
    });
}

/// A container that stays on its own network in Docker.
#[test]
fn a_container_that_was_attached_by_hand_is_attached_whenever_it_starts() {
    on_three_hosts(|_, machines| {
        let [n1, n2, _] = machines;
        n1.run(&format!("docker run -d --name web {WEB}"))?;
        n1.run("overlayctl endpoint attach --container web --network mynet")?;
        let page = || n2.run("docker run --rm --network mynet busybox wget -qO- -T 3 http://web/");
        let address = |machine: &Machine| machine.run("overlayctl endpoint ls --format json | grep ip4");
        wait_for_network(std::slice::from_ref(n2), "mynet")?;
        eventually("the container answers", TIMEOUT, page)?;
        let before = address(n1)?;
        // Another container that shares its network keeps the old namespace alive for a moment.
        n1.run("docker run -d --name helper --network container:web busybox sleep infinity")?;
        n1.run("docker restart --time 0 web")?;
        eventually("the container is back", TIMEOUT, page)?;
        n1.run("docker restart --time 0 helper")?;
        page()?;
        n1.run("systemctl stop overlayd; docker restart --time 0 web; systemctl start overlayd")?;
        eventually("the container is back after the agent was away", TIMEOUT, page)?;
        ensure!(address(n1)? == before, "{before}");
        n1.run("docker rm -f helper web")?;
        eventually("nothing is left of the container", TIMEOUT, || {
            ensure!(n1.run("overlayctl endpoint ls -q")?.is_empty());
            Ok(())
        })
    });
}

/// What people fear most of a plugin: that Docker hangs when it is away.
#[test]
fn containers_start_and_stop_while_the_agent_restarts() {
    on_three_hosts(|_, [_, n2, _]| {
        eventually("Docker has the network", TIMEOUT, || n2.run("docker network inspect mynet"))?;
        n2.run(&format!("docker run -d --name web --restart always --network mynet {WEB}"))?;
        n2.run("systemctl restart overlayd & docker restart --time 0 web; wait")?;
        let is_back = || n2.run("docker exec web wget -qO- http://web/");
        eventually("the container is back", TIMEOUT, is_back)?;
        let before = address(n2, "web")?;
        n2.run("systemctl restart docker")?;
        eventually("the container is back", TIMEOUT, is_back)?;
        n2.run("systemctl kill --signal KILL docker")?;
        eventually("the container is back after Docker was killed", READY_TIMEOUT, is_back)?;
        n2.reset()?;
        let is_back = || n2.run("docker exec web wget -qO- http://web/");
        eventually("the container is back after a power failure", READY_TIMEOUT, is_back)?;
        ensure!(address(n2, "web")? == before, "{} instead of {before}", address(n2, "web")?);
        n2.run("systemctl stop overlayd; kill -KILL $(docker inspect --format '{{.State.Pid}}' web)")?;
        eventually("Docker cannot restart the container", READY_TIMEOUT, || {
            let error = n2.run("docker inspect --format '{{.State.Error}}' web")?;
            ensure!(error.contains("start it with `systemctl start overlayd`"), "{error}");
            Ok(())
        })?;
        n2.run("systemctl start overlayd")?;
        eventually("the container is back after the agent was away", TIMEOUT, is_back)?;
        ensure!(address(n2, "web")? == before, "{} instead of {before}", address(n2, "web")?);
        // Containers stop without the agent, and keep their addresses.
        n2.run("systemctl stop overlayd; docker stop --time 0 web")?;
        n2.run("systemctl start overlayd; docker start web")?;
        eventually("the container is back after a stop", TIMEOUT, is_back)?;
        ensure!(address(n2, "web")? == before, "{} instead of {before}", address(n2, "web")?);
        // Docker 29 says which container starts.
        n2.run("docker stop --time 0 web")?;
        let pool =
            n2.run("docker network inspect --format '{{index .Options \"overlay.network\"}}' mynet")?;
        let body = format!(
            "{{\"PoolID\": \"{}/4\", \"Options\": {{\"com.docker.network.endpoint.name\": \"web\"}}}}",
            pool.trim()
        );
        let call =
            "curl -s --unix-socket /run/docker/plugins/overlayd.sock http://docker/IpamDriver.RequestAddress";
        let answer = n2.run(&format!("{call} --data '{body}'"))?;
        ensure!(answer.contains(&format!("{}/", before.trim())), "{answer} instead of {before}");
        Ok(())
    });
}

/// Docker 28 does not say for which of them it asks for an address. So only most get their own again, and those with `--ip`
/// always. By chance, it would be one in five.
#[test]
fn containers_that_start_together_come_back_under_their_names() {
    const NAMES: [&str; 8] = ["web1", "web2", "web3", "web4", "web5", "web6", "web7", "web8"];
    on_three_hosts(|_, machines| {
        wait_for_network(machines, "mynet")?;
        let [n1, n2, _] = machines;
        let run = "docker run -d --restart always --stop-timeout 0 --network mynet --network-alias shop";
        n1.run(&format!("{run} --name client {WEB}"))?;
        for (number, name) in (11..).zip(NAMES) {
            n2.run(&format!("{run} --name {name} --hostname {name} {WEB}"))?;
            n2.run(&format!("{run} --ip 10.72.0.{number} {WEB}"))?;
        }
        let addresses = |host: &Machine| {
            let answering = |name| {
                let address = address(host, name)?;
                for target in [name, address.trim()] {
                    let page = n1.run(&format!("docker exec client wget -qO- -T 3 http://{target}/"))?;
                    ensure!(page.trim() == name, "{target} leads to {page} instead of {name}");
                }
                Ok(address)
            };
            let all = NAMES.into_iter().map(|name| eventually(name, READY_TIMEOUT, || answering(name)));
            all.collect::<Result<Vec<_>>>()
        };
        let mut before = addresses(n2)?;
        let restarts =
            [Some("docker ps -q | xargs -n 1 -P 0 docker restart"), Some("systemctl restart docker"), None]
                .repeat(3);
        let (starts, mut all_kept) = (restarts.len() * NAMES.len(), 0);
        for command in restarts {
            match command {
                Some(command) => drop(n2.run(command)?),
                None => n2.reset()?,
            }
            let after = addresses(n2)?;
            let kept = before.iter().zip(&after).filter(|(before, after)| before == after).count();
            println!(
                "{kept} of {} have kept their address: {}",
                NAMES.len(),
                command.unwrap_or("power failure")
            );
            eventually("all containers run, and no endpoint is left over", TIMEOUT, || {
                for list in ["docker ps -q", "overlayctl endpoint ls --local -q"] {
                    let ids = n2.run(list)?;
                    ensure!(ids.lines().count() == 2 * NAMES.len(), "{list}: {ids}");
                }
                Ok(())
            })?;
            (before, all_kept) = (after, all_kept + kept);
        }
        ensure!(all_kept > starts / 2, "only {all_kept} of {starts} starts have kept the address");
        Ok(())
    });
}

#[test]
fn containers_connect_and_disconnect_while_they_run() {
    on_three_hosts(|_, [n1, n2, _]| {
        wait_for_network(std::slice::from_ref(n1), "mynet")?;
        wait_for_network(std::slice::from_ref(n2), "mynet")?;
        n1.run(&format!("docker run -d --name web {WEB}"))?;
        n1.run("docker network connect --alias shop mynet web")?;
        let ask = || n2.run("docker run --rm --network mynet busybox wget -qO- -T 3 http://shop/");
        eventually("the container answers", TIMEOUT, ask)?;
        n1.run("docker network disconnect mynet web")?;
        // Nothing may keep the network in use.
        eventually("the network can be removed", TIMEOUT, || n1.run("overlayctl network rm mynet"))?;
        eventually("Docker has it no more", TIMEOUT, || n2.run("! docker network inspect mynet")).map(drop)
    });
}

/// As an application with a front end and a back end.
#[test]
fn a_container_in_two_networks_has_its_names_and_service_in_both() {
    on_three_hosts(|external, machines| {
        machines[0].run("overlayctl network create back")?;
        wait_for_network(machines, "mynet")?;
        wait_for_network(machines, "back")?;
        let [n1, n2, _] = machines;
        n1.run(&format!(
            "docker run -d --name web --network name=mynet,alias=shop --network name=back,alias=shop \
             --label overlay.service=site --label overlay.publish=8080:80 {WEB}"
        ))?;
        for (network, name) in [("mynet", "shop"), ("back", "shop"), ("mynet", "site"), ("back", "site")] {
            let ask = format!("docker run --rm --network {network} busybox wget -qO- -T 3 http://{name}/");
            eventually(&format!("{name} answers in {network}"), TIMEOUT, || n2.run(&ask))?;
        }
        let url = format!("http://{}:8080/", n2.address());
        for _ in 0..10 {
            let mut curl = std::process::Command::new("curl");
            external.client().output(curl.args(["-sf", "-m", "5", &url]))?;
        }
        // Without its service, it keeps its names.
        n1.run("overlayctl service rm site; docker restart --time 0 web")?;
        let ask = || n2.run("docker run --rm --network back busybox wget -qO- -T 3 http://shop/");
        eventually("shop answers", TIMEOUT, ask).map(drop)
    });
}

/// As in a script.
#[test]
fn docker_is_up_to_date_when_a_command_returns() {
    Lab::run(Topology::of(1), |lab| {
        let machines @ [host] = &Machine::cluster::<1>(lab, System::Sid)?;
        host.run("overlayctl network create mynet")?;
        wait_for_network(machines, "mynet")?;
        for name in ["a", "b", "c", "d", "e"] {
            host.run(&format!(
                "overlayctl network create {name}; docker run --rm --network {name} busybox true
                echo 'networks: {{{name}2: {{}}}}' >cluster.yaml
                overlayctl apply -f cluster.yaml; docker run --rm --network {name}2 busybox true"
            ))?;
        }
        let left = host.run("overlayctl cluster leave --force; docker network ls")?;
        ensure!(!left.contains("overlayd"), "{left}");
        Ok(())
    });
}

#[test]
fn a_name_that_docker_uses_already_does_not_keep_other_networks_away() {
    on_three_hosts(|_, [n1, ..]| {
        wait_for_network(std::slice::from_ref(n1), "mynet")?;
        n1.run("docker network create back")?;
        n1.run("overlayctl network create back; overlayctl network create front")?;
        eventually("Docker has the other network", TIMEOUT, || n1.run("docker network inspect front"))?;
        let status = n1.run("overlayctl status")?;
        ensure!(status.contains("remove it with `docker network rm back`"), "{status}");
        n1.run("docker network rm back")?;
        eventually("Docker has all networks", TIMEOUT, || {
            let status = n1.run("overlayctl status")?;
            ensure!(status.contains("has the cluster's networks"), "{status}");
            Ok(())
        })
    });
}

fn address(machine: &Machine, container: &str) -> Result<String> {
    machine.run(&format!(
        "docker inspect --format '{{{{.NetworkSettings.Networks.mynet.IPAddress}}}}' {container}"
    ))
}

fn on_three_hosts(test: impl FnOnce(&ExternalNetwork, &mut [Machine; 3]) -> Result<()>) {
    Lab::run(Topology::of(3), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let mut machines = Machine::cluster::<3>(lab, System::Sid)?;
        machines[0].run("overlayctl network create mynet")?;
        test(&external, &mut machines)
    });
}
