//! The release's image in a real registry, and the Dockerfile in a real Docker.

use std::process::Command;

use anyhow::ensure;
use overlay_harness::command::output;
use overlay_harness::{Lab, Machine, System, Topology, binaries, eventually};

use super::page::{Build, IMAGE, SERVED};
use crate::steps::TIMEOUT;

const START_REGISTRY: &str = r#"
    echo '{version: 0.1, storage: {filesystem: {rootdirectory: /root/registry}}, http: {addr: ":5000"}}' >/root/registry.yml
    printf '[[registry]]\nlocation = "localhost:5000"\ninsecure = true\n' >/etc/containers/registries.conf
    systemd-run --quiet docker-registry serve /root/registry.yml"#;

/// Makes the image `base`, which has a real `rsync` and no compiler, and sources for it. Their "build" compares the times of
/// files, as Cargo does, and counts how often it has compiled. It then sets both times back, because its shell compares whole
/// seconds.
const STAND_INS: &str = r#"cd /root/base; ln -s usr/lib* .; mkdir bin; cp /usr/bin/busybox bin
    chroot . /bin/busybox --install -s /bin
    for program in apt-get cargo; do printf '#!/bin/sh\n' >bin/$program; done
    printf '#!/bin/sh\nexec sh build\n' >bin/make; chmod +x bin/{apt-get,cargo,make}
    tar -c . | docker import - base

    cd /root/clone; mkdir -p scripts/setup.d; touch scripts/programs scripts/setup.d/rust.sh
    printf '#!/bin/sh\ncat /proc/sys/kernel/random/uuid >/tools.id\n' >scripts/setup; chmod +x scripts/setup
    echo 'mkdir -p target/package
        [ target/program -nt source ] || { cp source target/program; echo >>target/compiled; }
        touch -d 2021-01-01 source; touch -d 2022-01-01 target/program
        echo $(cat /tools.id target/program) $(wc -l <target/compiled) >target/package/result' >build
    echo 0.7.0 >Cargo.toml; echo first >source"#;

#[test]
fn each_architecture_pulls_the_image_that_the_released_manifests_name() {
    Lab::run(Topology::of(1).without_capture(), |lab| {
        let [machine] = &Machine::boot_all(lab, System::Sid)?;
        let build = Build::new()?;
        build.run(&[])?;
        build.copy_to(machine)?;
        machine.copy(&binaries::workspace().join("packaging/push-image"), "/root/push-image")?;
        machine.install_registry()?;
        machine.run(START_REGISTRY)?;
        eventually("the registry answers", TIMEOUT, || machine.run("curl -sf localhost:5000/v2/"))?;

        machine.run(&format!("/root/push-image {SERVED}"))?;
        for architecture in ["amd64", "arm64"] {
            let agent = machine.run(&format!(
                "docker cp $(docker create --pull always --platform linux/{architecture} {IMAGE}):/usr/bin/overlayd - | tar -xO"
            ))?;
            ensure!(agent.trim() == architecture, "{architecture} gets the agent for {agent}");
        }
        Ok(())
    });
}

#[test]
fn a_later_docker_build_compiles_only_what_has_changed() {
    Lab::run(Topology::of(1).without_capture(), |lab| {
        let [machine] = &Machine::boot_all(lab, System::Sid)?;
        let files = binaries::target()?.join("machines");
        machine.run("mkdir -p /root/clone /root/.docker/cli-plugins")?;
        let buildx = files.join("buildx/usr/libexec/docker/cli-plugins/docker-buildx");
        machine.copy(&buildx, "/root/.docker/cli-plugins/docker-buildx")?;
        machine.copy(&binaries::workspace().join("Dockerfile"), "/root/clone/Dockerfile")?;
        output(Command::new("cp").arg("-a").arg(files.join("rsync")).arg(machine.path("/root/base")?))?;
        machine.run(STAND_INS)?;
        let build_after = |change: &str| {
            machine.run(&format!(
                "cd /root/clone; {change}; docker build --build-arg BASE=base --output ../package . >&2; cat ../package/result"
            ))
        };

        let first = build_after("true")?;
        let again = build_after("echo 0.8.0 >Cargo.toml; touch source")?;
        ensure!(first.ends_with(" first 1\n") && again == first, "first: {first}then: {again}");
        // The files of another clone can be older than the last build.
        let changed = build_after("echo second >source; touch --date 2020-01-01 source")?;
        ensure!(changed == first.replace(" first 1", " second 2"), "first: {first}then: {changed}");
        Ok(())
    });
}
