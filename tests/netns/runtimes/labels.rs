//! Labels choose the options of a service, and those of an image count only if somebody wants that.

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Machine, System, Topology, eventually};
use serde_json::Value;

use super::quick_start::wait_for_network;
use crate::steps::TIMEOUT;

#[test]
fn a_worker_follows_the_labels_of_users_and_not_those_of_images() {
    Lab::run(Topology::of(2), |lab| {
        let machines = Machine::cluster::<2>(lab, System::Sid)?;
        let [manager, worker] = &machines;
        manager.run("overlayctl network create mynet")?;
        wait_for_network(&machines, "mynet")?;
        options(manager, worker)?;
        images(manager, worker)
    });
}

fn options(manager: &Machine, worker: &Machine) -> Result<()> {
    let run = |labels: &str| {
        let start = "docker run -d --name ssh --network mynet --label overlay.publish=2222:22";
        worker.run(&format!("docker rm --force ssh; {start} {labels} busybox sleep infinity"))
    };
    let has = |option: &str, value: &str| {
        eventually(&format!("{option} is {value}"), TIMEOUT, || {
            let services: Value = serde_json::from_str(&manager.run("overlayctl service inspect ssh")?)?;
            ensure!(services[0]["options"][option] == value, "{services}");
            Ok(())
        })
    };
    run("--label overlay.allow-from=192.0.2.7")?;
    has("allow_from", "192.0.2.7/32")?;
    worker.run(
        "docker run -d --name second --network mynet --label overlay.service=ssh busybox sleep infinity",
    )?;
    reports(worker, "does not have overlay.allow-from=any")?;
    has("allow_from", "192.0.2.7/32")?;
    worker.run("docker rm --force second")?;
    // Nothing listens, so a check would fail.
    run("--label overlay.health=none")?;
    has("allow_from", "any")?;
    eventually("it is not checked", TIMEOUT, || manager.run("overlayctl service ps ssh | grep Active"))?;

    manager.run("overlayctl service update ssh --health tcp://:80 --label-add overlay.follows=labels")?;
    run("--label overlay.health=none --label overlay.affinity=client-ip:60")?;
    has("affinity", "client-ip:60")?;
    has("health", "tcp://:80")?;
    reports(worker, "an operator has chosen")?;

    for (label, cause) in [
        ("overlay.health=no", "valid health check"),
        ("overlay.constraints=node.role==manager", "constraint"),
    ] {
        let error = run(&format!("--label {label}")).map_err(|error| format!("{error:#}"));
        ensure!(
            error.as_ref().is_err_and(|error| error.contains(cause) && error.contains("hint:")),
            "{error:?}"
        );
    }
    worker.run("docker rm --force ssh").map(drop)
}

fn images(manager: &Machine, worker: &Machine) -> Result<()> {
    let is_open = |expected: bool| {
        eventually("the port follows the option", TIMEOUT, || {
            ensure!(manager.run("overlayctl service ls")?.contains("9999") == expected);
            Ok(())
        })
    };
    worker.run("docker commit --change 'LABEL overlay.publish=9999:80' $(docker create nginx) greedy")?;
    worker.run("docker run -d --name app --network mynet greedy")?;
    reports(worker, "come from its image, and do not count: overlay.publish")?;
    is_open(false)?;

    manager.run("overlayctl cluster update --image-labels warn")?;
    is_open(true)?;
    reports(worker, "image_labels_used")?;
    manager.run("overlayctl cluster update --image-labels ignore")?;
    is_open(false)?;

    worker.run("docker stop --time 0 app; docker rmi --force greedy; docker start app")?;
    worker.run("docker rename app renamed")?;
    eventually("the driver has described it", TIMEOUT, || {
        worker.run("overlayctl endpoint ls | grep renamed")
    })?;
    reports(worker, "do not count: overlay.publish")?;
    is_open(false)?;

    worker.run("docker commit --change 'LABEL overlay.publish=9999:80' $(docker create nginx) wanted")?;
    worker.run("docker run -d --network mynet --label overlay.image-labels=use wanted")?;
    is_open(true)
}

fn reports(host: &Machine, text: &str) -> Result<()> {
    eventually(text, TIMEOUT, || {
        host.run(&format!("{{ overlayctl status -o json || true; }} | grep -F '{text}'"))
    })
    .map(drop)
}
