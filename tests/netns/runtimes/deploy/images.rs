//! Hosts get only the layers that they lack, and images that are built for their architecture.

use anyhow::{Result, ensure};
use overlay_harness::Machine;

use super::Stage;

const EVERYWHERE: &str = "services: {web: {build: ., init: true, command: httpd -f, deploy: {mode: global}}}";

/// The size of the lowest layer, unless the variable `IMAGE_MEGABYTES` has another.
const MEGABYTES: &str = "5";

fn use_containerd_store(machine: &Machine, is_wanted: bool) -> Result<()> {
    let settings = format!(r#"{{"features": {{"containerd-snapshotter": {is_wanted}}}}}"#);
    machine
        .run(&format!(
            "mkdir -p /etc/docker; echo '{settings}' >/etc/docker/daemon.json; systemctl restart docker"
        ))
        .map(drop)
}

fn received(stage: &Stage) -> Result<Vec<u64>> {
    let count =
        |host: &Machine| Ok(host.run("cat /sys/class/net/eth0/statistics/rx_bytes")?.trim().parse()?);
    stage.hosts.iter().map(count).collect()
}

fn expect_version(stage: &Stage, version: &str) -> Result<()> {
    for host in &stage.hosts {
        ensure!(host.run("docker exec $(docker ps -qf name=shop-web) cat /version")?.trim() == version);
    }
    Ok(())
}

fn expect_small_update(stage: &Stage, version: &str) -> Result<()> {
    let before = received(stage)?;
    stage.expect(
        &format!("echo {version} >version; time compose up --build"),
        &["without the layers that it has"],
    )?;
    let bytes = Vec::from_iter(received(stage)?.iter().zip(before).map(|(after, before)| after - before));
    println!("the hosts have received {bytes:?} bytes");
    // Most of that is questions and the cluster's own traffic, which grow with the time that the command takes.
    ensure!(bytes.iter().all(|bytes| *bytes < 3_000_000), "the lowest layer was sent again");
    expect_version(stage, version)
}

#[test]
fn a_small_change_sends_little_between_all_kinds_of_image_stores() {
    Stage::run(|stage| {
        use_containerd_store(&stage.laptop, false)?;
        use_containerd_store(&stage.hosts[0], false)?;
        use_containerd_store(&stage.hosts[1], true)?;
        let megabytes = std::env::var("IMAGE_MEGABYTES").unwrap_or(MEGABYTES.to_owned());
        stage.sh(&format!(
            "cd; head -c {megabytes}MB /dev/urandom >large; tar -cf base.tar large -C /tmp/image .; rm large"
        ))?;
        stage.write("compose.yaml", EVERYWHERE)?;
        stage.write("Dockerfile", "FROM base\nCOPY version /")?;
        let first = "docker import ~/base.tar base; echo one >version; time compose up --build";
        stage.expect(first, &["n1: copying shop-web (", "n2: copying shop-web ("])?;
        expect_small_update(stage, "two")?;

        // This store compresses the layer, which n2 has without compression.
        use_containerd_store(&stage.laptop, true)?;
        stage.expect(first, &["n2: cannot complete shop-web", "n2: copying shop-web ("])?;
        expect_small_update(stage, "six")
    });
}

/// `DOCKER_DEFAULT_PLATFORM` gives the laptop's builds another architecture. The images have programs for the real one.
const PLATFORMS: &str = r#"
services:
  web: {build: ., init: true, command: httpd -f, deploy: {mode: global}}
  named: {build: ., init: true, command: httpd -f, platform: $OWN, profiles: [named]}
  both:
    build: {context: ., platforms: [linux/riscv64, $OWN]}
    init: true
    command: httpd -f
    profiles: [both]
"#;

/// Lets a host's Docker name another architecture.
const DISGUISE: &str = r#"cat >/usr/local/bin/docker <<'END'
#!/bin/sh
[ "$1" = info ] || exec /usr/bin/docker "$@"
/usr/bin/docker "$@" | sed "s/$(uname -m)/riscv64/"
END
chmod +x /usr/local/bin/docker"#;

#[test]
fn images_are_built_for_their_hosts_and_never_behind_the_users_back() {
    Stage::run(|stage| {
        stage.write("compose.yaml", PLATFORMS)?;
        stage.write("Dockerfile", "FROM scratch\nADD image.tar /\nCOPY version /")?;
        let own = stage.sh("dpkg --print-architecture")?;
        stage.sh(&format!("cp /tmp/image.tar .; echo OWN=linux/{} >.env", own.trim()))?;
        let foreign = |line: &str| {
            stage.expect(
                &format!("export DOCKER_DEFAULT_PLATFORM=linux/riscv64; {line}"),
                &["shop is deployed"],
            )
        };
        let architecture = |host: usize, image: &str| {
            stage.hosts[host].run(&format!("docker image inspect -f '{{{{.Architecture}}}}' {image}"))
        };
        foreign("echo one >version; docker compose build; compose up")?;
        foreign("echo two >version; docker compose build; compose --profile named up")?;
        expect_version(stage, "two")?;
        foreign("compose up both")?;
        for image in ["shop-web", "shop-named", "shop-both"] {
            ensure!(architecture(0, image)? == own, "{image}");
        }

        stage.hosts[1].run(DISGUISE)?;
        foreign("echo three >version; compose build; compose up")?;
        expect_version(stage, "three")?;
        ensure!([architecture(0, "shop-web")?, architecture(1, "shop-web")?] == [&own, "riscv64\n"]);
        stage.expect("echo four >version; compose up", &["is up to date"])?;

        stage.sh("systemctl stop docker.socket docker")?;
        let told =
            ["this machine's images are left out", "on n1, because this machine's Docker does not answer"];
        stage.expect("compose up --build", &told)?;
        expect_version(stage, "four")?;
        stage.sh("umount -R /var/lib/docker; rm -rf /var/lib/docker /run/docker.sock; echo five >version")?;
        stage.expect("compose up --build", &["on n1, because this machine has no Docker daemon"])?;
        ensure!([architecture(0, "shop-web")?, architecture(1, "shop-web")?] == [&own, "riscv64\n"]);
        expect_version(stage, "five")
    });
}
