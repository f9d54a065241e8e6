//! Traefik and Prometheus on a worker find the containers of all hosts: `docs/how-to/proxy.md`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Machine, System, Topology, eventually};
use serde_json::Value;

use super::quick_start::{PAGE, QuickStart, wait_for_network, write};
use crate::steps::TIMEOUT;

const SOCKET: &str = "/run/overlay-docker/docker.sock";

#[test]
fn traefik_and_prometheus_find_the_containers_of_all_hosts() {
    Lab::run(Topology::of(2), |lab| {
        let mut machines = Machine::cluster::<2>(lab, System::Sid)?;
        let [n1, n2] = &machines;
        let document = QuickStart::read("docs/how-to/proxy.md", "")?;
        n2.import_traefik()?;
        n2.import_prometheus()?;
        write(n2, "/root/prometheus.yml", document.blocks("yaml")[2])?;
        machines
            .iter()
            .try_for_each(|machine| write(machine, "/root/compose.yaml", document.blocks("yaml")[0]))?;
        let printed = document.run(&machines)?;
        ensure!(printed.contains(PAGE) && printed.contains("root-web-1-n1"), "{printed}");
        expect_targets(n2, &["n1", "n2"])?;
        prometheus_finds_a_container_by_its_second_network(&machines)?;
        caddy_gets_what_it_asks_for(n1, n2, &document)?;

        no_request_fails_while_a_container_stops(n1, n2)?;
        routes_follow_containers(n1, n2)?;
        too_many_labels_cost_only_the_route(n1, n2)?;
        mounts_survive_restarts(n1, n2)?;

        // Docker starts the proxies again after a power failure.
        machines[1].reset()?;
        let [_, n2] = &machines;
        wait_for_status(n2, "8080", "blog", "200")?;
        wait_for_status(n2, "8081", "blog", "200")
    });
}

#[test]
fn compose_up_deploys_traefik_with_two_web_servers() {
    Lab::run(Topology::of(2), |lab| {
        let machines = Machine::cluster::<2>(lab, System::Sid)?;
        let document = QuickStart::read("docs/how-to/proxy.md", "## Traefik")?;
        machines[0].import_traefik()?;
        write(&machines[0], "/root/compose.yaml", document.blocks("yaml")[0])?;
        let printed = document.run_as_laptop(&machines)?;
        ensure!(printed.contains("3 containers on 2 hosts") && printed.contains(PAGE), "{printed}");
        Ok(())
    });
}

#[test]
fn a_container_of_any_user_and_dockers_group_read_the_socket_but_no_other_user() {
    Lab::run(Topology::of(1), |lab| {
        let [machine] = &Machine::cluster::<1>(lab, System::Sid)?;
        let ask = |path: &str| format!("/usr/bin/docker --host unix://{path} ps 2>&1");
        let container = "docker run --rm --network none --user 65534:65534 -v /usr:/usr:ro -v /usr/lib:/lib:ro -v /usr/lib64:/lib64:ro";
        machine.run(&format!(
            "{container} -v /run/overlay-docker:/api:ro busybox {}",
            ask("/api/docker.sock")
        ))?;
        machine.run(&format!("{container} -v {SOCKET}:/api.sock busybox {}", ask("/api.sock")))?;
        let nobody = "setpriv --reuid 65534 --regid 65534";
        machine.run(&format!("{nobody} --groups docker {}", ask(SOCKET)))?;
        let refusal = machine.run(&format!("! {nobody} --clear-groups {}", ask(SOCKET)))?;
        ensure!(refusal.contains("docker_api_group"), "{refusal}");
        Ok(())
    });
}

fn prometheus_finds_a_container_by_its_second_network(machines: &[Machine; 2]) -> Result<()> {
    let [n1, n2] = machines;
    n1.run("overlayctl network create back")?;
    wait_for_network(machines, "back")?;
    n1.run("docker run -d --name both --network back --network proxy -l prometheus.job=both nginx")?;
    expect_targets(n2, &["n1", "n1", "n2"])?;
    n1.run("docker rm --force both").map(drop)
}

/// No distribution has caddy-docker-proxy, so this makes its calls: it finds its network, lists the containers, and lists
/// them again after an event.
fn caddy_gets_what_it_asks_for(n1: &Machine, n2: &Machine, document: &QuickStart) -> Result<()> {
    let curl = format!("curl -sSfG --unix-socket {SOCKET} http://docker/v1.44");
    let get =
        |path: &str| Ok::<Value, anyhow::Error>(serde_json::from_str(&n2.run(&format!("{curl}{path}"))?)?);
    ensure!(get("/info")?["Swarm"]["LocalNodeState"] == "inactive");
    let network = get("/networks/proxy")?;
    ensure!(network["Ingress"] == false, "{network}");

    write(n1, "/root/caddy.yaml", document.blocks("yaml")[1])?;
    write(n1, "/root/prefixes.toml", document.blocks("toml")[0])?;
    n1.run("docker compose -f /root/caddy.yaml -p caddy up --detach site")?;
    let filters =
        r#"{"scope":{"local":true,"swarm":true},"type":{"config":true,"container":true,"service":true}}"#;
    n2.run(&format!(
        "systemd-run --unit events {curl}/events -No /root/events --data-urlencode 'filters={filters}'"
    ))?;
    // The labels of a container that runs already travel after the restart.
    n1.run(
        "cat /root/prefixes.toml >>/etc/overlay/overlayd.toml; systemctl restart overlayd overlayd-docker",
    )?;
    eventually("Caddy hears of the site, and finds its address", 2 * TIMEOUT, || {
        n2.run(r#"grep '"Action":"start"' /root/events | grep site.example"#)?;
        let site = &get("/containers/json --data-urlencode 'filters={\"name\":[\"site\"]}'")?[0];
        let interface = &site["NetworkSettings"]["Networks"]["proxy"];
        ensure!(site["Labels"]["caddy.reverse_proxy"] == "{{upstreams 80}}", "{site}");
        ensure!(interface["NetworkID"] == network["Id"], "{site}");
        n2.run(&format!("docker exec root-web-1 wget -qO- http://{}", interface["IPAddress"]))
    })?;
    n2.run("systemctl stop events")?;
    n1.run("docker rm --force caddy-site-1").map(drop)
}

fn no_request_fails_while_a_container_stops(n1: &Machine, n2: &Machine) -> Result<()> {
    let is_done = AtomicBool::new(false);
    let statuses = std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let requests = std::iter::repeat_with(|| status(n2, "8080", "shop.example"));
            requests.take_while(|_| !is_done.load(Ordering::Relaxed)).collect::<Result<BTreeSet<_>>>()
        });
        let stopped = n1.run("docker stop --timeout 1 root-web-1").and_then(|_| expect_targets(n2, &["n2"]));
        is_done.store(true, Ordering::Relaxed);
        stopped.and(client.join().expect("the client does not panic"))
    })?;
    ensure!(statuses.iter().eq(["200"]), "{statuses:?}");
    Ok(())
}

/// The container has 8 kB of labels, a health check, and only an exposed port.
fn routes_follow_containers(n1: &Machine, n2: &Machine) -> Result<()> {
    let check = "--health-interval 200ms --health-retries 1 --health-cmd 'test ! -e /sick'";
    start(n1, "blog", 8000, &format!("--env PASSWORD=secret --label password=secret {check}"))?;
    wait_for_status(n2, "8080", "blog", "200")?;
    let details = n2.run(&format!("docker --host unix://{SOCKET} container inspect blog"))?;
    ensure!(details.contains("healthy") && !details.contains("secret"), "{details}");
    for (command, expected) in [
        ("docker exec blog touch /sick", "404"),
        ("docker exec blog rm /sick", "200"),
        ("docker pause blog", "404"),
        ("docker unpause blog", "200"),
        ("overlayctl node update n1 --availability drain", "404"),
        ("overlayctl node update n1 --availability active", "200"),
    ] {
        n1.run(command)?;
        wait_for_status(n2, "8080", "blog", expected).context(command)?;
    }
    start(n1, "news", 8000, "")?;
    let started = Instant::now();
    wait_for_status(n2, "8080", "news", "200")?;
    println!("Traefik reached a container on another host {:?} after `docker run`", started.elapsed());
    Ok(())
}

fn too_many_labels_cost_only_the_route(n1: &Machine, n2: &Machine) -> Result<()> {
    n1.run("for n in $(seq 40); do printf \"traefik.$n=%030000d\\n\" 0; done >/root/labels")?;
    start(n1, "large", 20_000, "--network-alias large-alias")?;
    start(n1, "huge", 1, "--network-alias huge-alias --label-file /root/labels")?;
    for name in ["large", "huge"] {
        eventually(&format!("{name} has its alias, and status names it"), TIMEOUT, || {
            n2.run(&format!("docker exec root-web-1 wget -qO- http://{name}-alias"))?;
            ensure!(n2.run("overlayctl status")?.contains(&format!("proxy/{name}")));
            Ok(())
        })?;
        ensure!(status(n2, "8080", name)? == "404");
    }
    n1.run("docker rm --force large huge").map(drop)
}

/// A second Traefik mounts the socket itself, where it expects Docker's.
fn mounts_survive_restarts(n1: &Machine, n2: &Machine) -> Result<()> {
    n2.run(&format!(
        "docker run -d --restart always --network proxy -l overlay.service=second -l overlay.publish=8081:80 \
            -v {SOCKET}:/var/run/docker.sock traefik --providers.docker --entrypoints.web.address=:80"
    ))?;
    for (number, restart) in [
        "systemctl restart overlayd",
        "systemctl kill --signal KILL overlayd",
        "systemctl stop overlayd; systemctl start overlayd",
        "dpkg --install /root/overlayd.deb",
    ]
    .into_iter()
    .enumerate()
    {
        n2.run(restart)?;
        let name = format!("after{number}");
        start(n1, &name, 1, "")?;
        for port in ["8080", "8081"] {
            wait_for_status(n2, port, &name, "200").context(restart)?;
        }
    }
    Ok(())
}

/// Starts a web server that Traefik offers under its name. One of its labels has `bytes` bytes.
fn start(machine: &Machine, name: &str, bytes: usize, flags: &str) -> Result<()> {
    let unused = format!("traefik.http.middlewares.{name}.headers.customresponseheaders.x");
    let command = format!(
        "docker run -d --name {name} --network proxy --expose 80 {flags} -l traefik.enable=true \
            -l 'traefik.http.routers.{name}.rule=Host(`{name}`)' -l {unused}={} nginx",
        "x".repeat(bytes)
    );
    machine.run(&command).map(drop)
}

/// The status with which the proxy on this port answers a request for `host`.
fn status(machine: &Machine, port: &str, host: &str) -> Result<String> {
    let url = format!("http://{}:{port}/", machine.address());
    machine.run(&format!("curl -sS -m 10 -o /dev/null -w '%{{http_code}}' -H 'Host: {host}' {url}"))
}

/// Traefik makes longer and longer pauses while it cannot connect to the socket.
fn wait_for_status(machine: &Machine, port: &str, host: &str, expected: &str) -> Result<()> {
    eventually(&format!("port {port} answers {expected} for {host}"), 6 * TIMEOUT, || {
        let status = status(machine, port, host)?;
        ensure!(status == expected, "{status}");
        Ok(())
    })
}

/// Waits until Prometheus has a target on exactly these nodes.
fn expect_targets(machine: &Machine, expected: &[&str]) -> Result<()> {
    eventually(&format!("Prometheus has targets on {expected:?}"), 6 * TIMEOUT, || {
        let answer = machine.run("docker exec root-web-1 wget -qO- http://prometheus:9090/api/v1/targets")?;
        let answer: Value = serde_json::from_str(&answer)?;
        let targets = answer["data"]["activeTargets"].as_array().context("no targets")?;
        let mut nodes: Vec<_> =
            targets.iter().filter_map(|target| target["labels"]["node"].as_str()).collect();
        nodes.sort_unstable();
        ensure!(nodes == expected, "{answer}");
        Ok(())
    })
}
