//! What a Compose file shuts is as shut as with plain Compose, or the file is refused.

use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_core::containers::docker_ports::HOST_BINDING;
use overlay_deploy::compose::Project;
use overlay_harness::client::is_closed;
use overlay_harness::{Machine, command, eventually};
use serde_json::json;

use super::Stage;
use crate::runtimes::quick_start::write;
use crate::steps::TIMEOUT;

const FILE: &str = r#"
x-server: &server {image: busybox, init: true, command: httpd -f -h /etc, deploy: {placement: {constraints: [node.role==manager]}}}
services:
  db: {<<: *server, networks: [back], ports: ["5432:80"]}
  web: {<<: *server, networks: [dual], ports: ["8080:80", "0.0.0.0:8089:80", "[::]:8189:80"]}
  old: {<<: *server, ports: ["0.0.0.0:8289:80", "[::]:8389:80"]}
  edge:
    <<: *server
    ports: [{target: 80, published: 8443, mode: host}]
    labels: {overlay.allow-from: 198.51.100.0/24}
networks:
  back: {driver_opts: {com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}}
  dual: {enable_ipv6: true}
"#;

/// Whether each port serves a client outside, by IPv4 and by IPv6.
const SERVED: [(u16, [bool; 2]); 6] = [
    (8080, [true, true]),
    (8089, [true, false]),
    (8189, [false, true]),
    (8289, [true, false]),
    (8389, [false, true]),
    (5432, [false, false]),
];

#[test]
fn ports_are_as_shut_as_with_plain_compose() {
    Stage::run(|stage| {
        let [n1, n2] = &stage.hosts;
        n1.run("mkdir /root/plain")?;
        write(n1, "/root/plain/compose.yaml", FILE)?;
        n1.run("cd /root/plain; docker compose up --detach")?;
        SERVED.into_iter().try_for_each(|(port, served)| expect(stage, 1, port, served))?;
        // The host's agent obeys the label also for the ports that Docker publishes.
        let from_the_lan = format!("curl -sSf http://{}:8443/hostname", n1.address());
        eventually("an allowed client gets in", TIMEOUT, || n2.run(&from_the_lan))?;
        expect(stage, 1, 8443, [false, false])?;
        n1.run("cd /root/plain; docker compose down")?;

        for (from, to, cause) in [
            ("labels: {overlay.allow-from", "labels: {overlay.alow-from", "has no label"),
            (
                "labels: {overlay.allow-from: 198.51.100.0/24}",
                "deploy: {labels: [overlay.allow-from=192.0.2.9]}",
                "deploy.labels",
            ),
            ("{enable_ipv6: true}", "{driver_opts: {encrypted: 'true'}}", "does not encrypt"),
            (
                "{enable_ipv6: true}",
                "{driver_opts: {com.docker.network.bridge.enable_icc: 'false'}}",
                "each other",
            ),
        ] {
            stage.write("compose.yaml", &FILE.replace(from, to))?;
            stage.expect("! compose up", &[cause, "hint:"])?;
        }
        // What a host's Docker says counts too.
        n1.run(&format!("docker network create -o {HOST_BINDING}=127.0.0.1 own"))?;
        stage.write(
            "compose.yaml",
            &FILE.replace("dual: {enable_ipv6: true}", "dual: {name: own, external: true}"),
        )?;
        stage.expect("! compose up", &["the network own binds ports to 127.0.0.1"])?;
        stage.write("compose.yaml", FILE)?;
        n2.run("mkdir -p /etc/docker; touch /etc/docker/daemon.json; cp /etc/docker/daemon.json /root")?;
        let default = json!({"default-network-opts": {"bridge": {HOST_BINDING: "127.0.0.1"}}});
        write(n2, "/etc/docker/daemon.json", &format!("{default:#}"))?;
        stage.expect("! compose up", &["Docker on n2 binds ports to 127.0.0.1"])?;
        n2.run("cp /root/daemon.json /etc/docker")?;
        ensure!(stage.containers("")?.is_empty() && !n1.run("overlayctl network ls")?.contains("shop"));

        stage.write("compose.yaml", FILE)?;
        stage.expect("compose up", &["127.0.0.1:5432:80/tcp stays on n1", "shop is deployed"])?;
        SERVED.into_iter().try_for_each(|(port, served)| expect(stage, 1, port, served))?;
        for (port, served) in SERVED {
            expect(stage, 2, port, served)?;
        }
        n1.run("curl -sSf http://127.0.0.1:5432/hostname")?;
        n2.run(&from_the_lan)?;
        expect(stage, 1, 8443, [false, false])?;
        stage.expect("compose up", &["up to date"])?;

        stage.sh("compose run -d --no-deps --node n1 -p 8600:80 web")?;
        expect(stage, 1, 8600, [true, true])?;
        stage.write("compose.yaml", &FILE.replace("mode: host", "mode: ingress"))?;
        stage.expect("compose up --dry-run", &["8443/tcp is open to 198.51.100.0/24 on all hosts"])?;

        let guest = "docker run --rm --network shop_back";
        let refusal = n1.run(&format!("! {guest} -p 6379:80 busybox true 2>&1"))?;
        ensure!(refusal.contains("binds ports to 127.0.0.1"), "{refusal}");
        n1.run(&format!("{guest} -p 127.0.0.1:6379:80 busybox true")).map(drop)
    });
}

fn expect(stage: &Stage, host: u8, port: u16, served: [bool; 2]) -> Result<()> {
    let ipv6 = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, host.into());
    let addresses: [IpAddr; 2] = [stage.hosts[usize::from(host) - 1].address().parse()?, ipv6.into()];
    // The family that is served comes first, so that a port does not pass for closed while its server starts.
    let mut cases = Vec::from_iter(served.into_iter().zip(addresses));
    cases.sort_by_key(|(is_served, _)| !is_served);
    cases.into_iter().try_for_each(|(is_served, address)| {
        eventually(&format!("port {port} of {address} serves: {is_served}"), TIMEOUT, || {
            ensure!(is_closed(stage.external.client(), Protocol::Tcp, (address, port).into())? != is_served);
            Ok(())
        })
    })
}

/// Compose prints keys that its schema does not have, and those would be refused as unknown.
#[test]
fn what_the_newest_compose_prints_is_known() -> Result<()> {
    let file = r#"
name: shop
services:
  db:
    image: db
    build: {context: ., args: [A=1]}
    healthcheck: {test: "true", interval: 1s}
    ports: ["127.0.0.1:5432:5432", "[::1]:53:53/udp", "80", {target: 81, published: "81", mode: host, name: a}]
    volumes: ["data:/data", "./a:/a:ro,z", "/b", {type: tmpfs, target: /t, tmpfs: {size: 1m}}]
    devices: ["/dev/null:/dev/x:r"]
    ulimits: {core: 0, nofile: {soft: 1, hard: 2}}
    blkio_config: {weight_device: [{path: /dev/sda, weight: 10}], device_read_bps: [{path: /dev/sda, rate: 1mb}]}
    logging: {driver: local, options: {max-size: 1m}}
    extra_hosts: ["a:192.0.2.1"]
    secrets: [key, {source: token, mode: 0400}]
    configs: [text]
    networks: {back: {aliases: [sql], priority: 1}, default: }
  web:
    image: web
    depends_on: [db]
    post_start: [{command: "true"}]
    deploy:
      placement: {preferences: [{spread: node.labels.zone}]}
      update_config: {failure_action: rollback}
      restart_policy: {condition: any, delay: 1s}
      resources: {limits: {cpus: "1", memory: 1g, pids: 9}, reservations: {devices: [{capabilities: [gpu]}]}}
    labels: {overlay.weight: 5}
    networks: [shared, lan]
networks:
  back:
    internal: true
    driver_opts: {com.docker.network.bridge.name: br0, com.docker.network.bridge.enable_icc: "true", com.docker.network.driver.mtu: 1400}
    ipam: {driver: default, config: [{subnet: 10.1.0.0/24, gateway: 10.1.0.1}]}
  shared: {external: true}
  lan: {driver: macvlan, driver_opts: {parent: eth0}, ipam: {config: [{subnet: 10.2.0.0/24, ip_range: 10.2.0.0/28}]}}
volumes: {data: {labels: [a=b]}}
secrets: {key: {file: ./key}, token: {environment: TOKEN}}
configs: {text: {content: hello}}
"#;
    let folder = tempfile::tempdir()?;
    std::fs::write(folder.path().join("compose.yaml"), file)?;
    let mut compose = Command::new(Machine::newest_compose()?);
    compose.args(["config", "--format", "json"]).env("TOKEN", "1").current_dir(folder.path());
    Project::read(&command::output(&mut compose)?, "", Path::new("/shop"))?;
    Ok(())
}
