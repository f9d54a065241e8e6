//! `overlayctl convert-stack`, with the real Docker, Compose and Traefik.

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Machine, System, Topology, binaries, eventually};
use serde_json::{Value, json};

use super::quick_start::{wait_for_network, write};
use crate::steps::TIMEOUT;

/// An application whose `web` answers with the variable `SITE`, and whose `db` answers from its volume. In
/// Swarm, Traefik routes to `web`, which names its port, and not to `admin`.
const STACK: &str = r#"
services:
  proxy:
    image: traefik:v3
    command: --providers.swarm --entrypoints.web.address=:80
    ports: [{published: "${PROXY:-8000}", target: 80}]
    networks: [front]
    volumes: [/var/run/docker.sock:/var/run/docker.sock:ro]
    deploy:
      placement: {constraints: [node.role == manager]}
  web:
    image: busybox
    command: sh -c 'echo $SITE >/www/index.html; exec httpd -f -h /www'
    depends_on: [db]
    ports: ["0.0.0.0:${PORTS}:80/TCP"]
    networks: [front, back]
    deploy:
      mode: global
      update_config: {order: start-first}
      labels:
        - traefik.swarm.network=${SITE}_front
        - traefik.http.routers.${SITE}.rule=Host(`${SITE}`)
        - traefik.http.routers.${SITE}.middlewares=retry@swarm
        - traefik.http.middlewares.retry.retry.attempts=2
        - traefik.http.services.${SITE}.loadbalancer.server.port=80
  db:
    image: nginx
    ports: ["${DB_PORT}:80"]
    networks: [back]
    volumes: [data:/www]
  admin:
    image: nginx
    expose: [80]
    networks: [front]
networks:
  front:
  back: {internal: "${CLOSED:-true}"}
volumes:
  data:
"#;

/// The names of two stacks of this file, and their variables.
const STACKS: [(&str, &str); 2] =
    [("shop", "SITE=shop PORTS=9000-9001 DB_PORT=9002"), ("blog", "SITE=blog PORTS=9010 DB_PORT=9012")];

#[test]
fn converted_stacks_do_what_they_did_in_swarm() {
    Lab::run(Topology::of(2), |lab| {
        let machines = Machine::cluster::<2>(lab, System::Sid)?;
        let [manager, worker] = &machines;
        docker_and_compose_agree_on_the_values(manager)?;

        for (name, variables) in STACKS {
            deploy(&machines, name, variables)?;
        }
        let started = worker.run("docker ps --format '{{.Names}}' | sort | xargs")?;
        ensure!(started == "blog-web-1 shop-web-1\n", "{started}");
        let curl = |port: u16| format!("curl -sf -m 3 http://{}:{port}/", manager.address());
        for (port, answer) in [(9000, "shop"), (9001, "shop"), (9002, "data of shop"), (9010, "blog")] {
            expect(worker, &curl(port), answer)?;
        }

        worker.import_traefik()?;
        worker.run(&format!("{} docker compose -f /root/shop.yaml up --detach admin", STACKS[0].1))?;
        let offered = "docker --host unix:///run/overlay-docker/docker.sock ps | grep '80/tcp.*admin'";
        eventually("proxies see the port of admin", TIMEOUT, || worker.run(offered))?;
        worker.run(&format!("{} docker compose -f /root/shop.yaml up --detach proxy", STACKS[0].1))?;
        expect(manager, &(curl(8000) + " -H 'Host: shop'"), "shop")?;
        expect(manager, &(curl(8000) + " -H 'Host: admin-shop' -w '%{http_code}\\n' || true"), "404")?;

        for host in ["db", "STACK_db", "tasks.STACK_db", "tasks.db"] {
            for (name, _) in STACKS {
                let host = host.replace("STACK", name);
                let line = format!("docker exec {name}-web-1 wget -qO- -T 3 http://{host}/");
                expect(worker, &line, &format!("data of {name}"))?;
            }
        }
        Ok(())
    });
}

/// Compose prints both the file as Swarm reads it and the converted one, so that they can be compared.
fn docker_and_compose_agree_on_the_values(machine: &Machine) -> Result<()> {
    let config = |line: &str| {
        let json = machine.run(&format!("{line} | docker compose -p shop -f - config --format json"))?;
        Ok::<Value, anyhow::Error>(serde_json::from_str(&json)?)
    };
    let samples = binaries::workspace().join("src/deploy/stack/tests");
    for file in ["example.yml", "spelling.yml", "base.yml", "override.yml"] {
        machine.copy(&samples.join(file), &format!("/root/{file}"))?;
    }
    config("overlayctl convert-stack --name shop /root/example.yml")?;

    for files in ["/root/spelling.yml", "/root/base.yml /root/override.yml"] {
        let flags = files.replace("/root", "-c /root");
        let in_swarm = config(&format!(r"docker stack config {flags} | sed 's/\$/$$/g'"))?;
        let converted = config(&format!("overlayctl convert-stack --name shop {files}"))?;
        for (service, settings) in in_swarm["services"].as_object().context("no services")? {
            for (key, expected) in settings.as_object().context("no settings")? {
                let (expected, found) =
                    (comparable(key, expected), comparable(key, &converted["services"][service][key]));
                ensure!(expected == found, "{service}.{key} is {found}, but was {expected}");
            }
        }
    }
    Ok(())
}

/// Mounts without their order, and without the options that Compose adds to their short form. Other settings stay as they are.
fn comparable(key: &str, setting: &Value) -> Value {
    let Some(mounts) = setting.as_array().filter(|_| key == "volumes") else { return setting.clone() };
    mounts.iter().map(|it| (it["target"].to_string(), json!([it["source"], it["read_only"]]))).collect()
}

/// Does what the converted file says: `db` starts on the manager, where Swarm has left its volume, and `web` on the worker.
fn deploy(machines: &[Machine; 2], name: &str, variables: &str) -> Result<()> {
    let [manager, worker] = machines;
    let file = format!("/root/{name}.yaml");
    for machine in machines {
        write(machine, "/root/stack.yml", STACK)?;
        machine
            .run(&format!("{variables} overlayctl convert-stack --name {name} /root/stack.yml >{file}"))?;
    }
    manager.run(&format!("sed -n 's/^#   overlayctl/overlayctl/p' {file} | sh -e"))?;
    for network in ["front", "back", "overlay-ingress"] {
        wait_for_network(machines, &format!("{name}_{network}"))?;
    }
    manager.run(&format!(
        "docker run --rm --network none -v {name}_data:/www busybox sh -c 'echo data of {name} >/www/index.html'"
    ))?;
    manager.run(&format!("{variables} docker compose -f {file} up --detach db"))?;
    worker.run(&format!("{variables} docker compose -f {file} up --detach web")).map(drop)
}

/// Waits until a command works. From then on, it must always print `expected`.
fn expect(machine: &Machine, line: &str, expected: &str) -> Result<()> {
    eventually(line, TIMEOUT, || machine.run(line))?;
    let answers = machine.run(&format!("for _ in 1 2 3 4 5; do {line}; done | sort -u"))?;
    ensure!(answers.trim() == expected, "{line}: {answers}");
    Ok(())
}
