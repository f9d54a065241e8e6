//! The packages of `make package`: what a user gets by installing, upgrading and removing them.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use overlay_api::EndpointRow;
use overlay_harness::probe::{TcpProbe, UdpProbe};
use overlay_harness::traffic::{Ping, Responder};
use overlay_harness::{Lab, Machine, Netns, System, Topology, binaries, eventually};

use super::quick_start::{QuickStart, wait_for_network};
use crate::steps::TIMEOUT;

/// Where the tests put the packages on a machine.
const PACKAGE: &str = "/root/overlayd.deb";
const IMAGE: &str = "/root/overlayd_image.tar";

#[test]
fn an_upgrade_of_the_debian_package_loses_no_packet() {
    Lab::run(Topology::of(3), |lab| {
        let machines = Machine::boot_all::<3>(lab, System::Sid)?;
        for machine in &machines {
            install(machine)?;
        }
        Machine::form_cluster(&machines.each_ref())?;
        let [n1, n2, n3] = &machines;
        n1.run("overlayctl network create mynet --subnet 10.7.0.0/16")?;
        let (web, client) = (attach(lab, n2, "web")?, attach(lab, n3, "client")?);
        let address = address(n2, "web")?;
        let traffic = Traffic::start(&client, &web, address)?;
        for machine in &machines {
            let before = agent_pid(machine)?;
            machine.run(&format!("dpkg --install {PACKAGE}"))?;
            ensure!(agent_pid(machine)? != before, "the old agent still runs on {}", machine.name());
            machine.wait_ready()?;
        }
        traffic.expect_no_loss()
    });
}

#[test]
fn the_overlayctl_of_the_same_build_finds_the_packages_from_any_directory() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let [server, laptop] = Machine::boot_all(lab, System::Sid)?;
        laptop.let_log_in_on(std::slice::from_ref(&server))?;
        laptop.copy(&package("deb")?, PACKAGE)?;
        laptop.copy(&binaries::target()?.join("package/overlayctl"), "/root/overlayctl")?;
        let plan = laptop.run("cd /; /root/overlayctl cluster create --dry-run root@n1")?;
        ensure!(plan.contains(&format!("from {PACKAGE}")), "{plan}");
        Ok(())
    });
}

/// Builds an image whose agent differs in a byte.
const NEXT_IMAGE: &str = r"
    mkdir /root/next; cd /root/next
    cp /usr/bin/overlayd .; echo >>overlayd
    printf 'FROM overlayd\nCOPY overlayd /usr/bin/\n' >Dockerfile
    docker build --tag overlayd .";

/// People fetch its file on each host.
const MAX_IMAGE_BYTES: u64 = 21_000_000;

#[test]
fn the_image_is_small() -> Result<()> {
    let image_bytes = std::fs::metadata(package("tar")?)?.len();
    ensure!(image_bytes < MAX_IMAGE_BYTES, "the image has {image_bytes} bytes");
    Ok(())
}

/// `docker compose up` replaces the container when there is a new image. `overlayctl` works in the container and, copied out
/// of it, on the host.
#[test]
fn a_new_container_of_the_agent_replaces_the_old_one_without_losing_a_packet() {
    Lab::run(Topology::of(2), |lab| {
        let machines = Machine::boot_all::<2>(lab, System::Sid)?;
        for machine in &machines {
            machine.copy(&package("tar")?, IMAGE)?;
            machine.copy(&binaries::workspace().join("packaging/compose.yaml"), "/root/compose.yaml")?;
            machine.run(&format!("docker load --input {IMAGE}; cd /root; docker compose up --detach"))?;
            machine.run("docker cp overlayd:/usr/bin/overlayctl /usr/local/bin/")?;
            wait_for_agent(machine)?;
        }
        Machine::form_cluster(&machines.each_ref())?;
        let [n1, n2] = &machines;
        eventually("the agent's container is healthy", 6 * TIMEOUT, || {
            n1.run("docker inspect --format '{{.State.Health.Status}}' overlayd | grep -x healthy")
        })?;
        n1.run("docker exec overlayd overlayctl network create mynet --subnet 10.7.0.0/16")?;
        let (web, client) = (attach(lab, n1, "web")?, attach(lab, n2, "client")?);
        // The agent finds a namespace that was made after its container had started, and gives it DNS settings.
        n1.run("ip netns add named; overlayctl endpoint attach --network mynet --name named --netns named")?;
        ensure!(n1.run("ip netns exec named cat /etc/resolv.conf")?.contains("nameserver 10.7.0.1"));
        for machine in &machines {
            for unit in ["overlayd-docker.service", "overlayd-docker.socket"] {
                let file = binaries::workspace().join(format!("packaging/overlayd.{unit}"));
                machine.copy(&file, &format!("/etc/systemd/system/{unit}"))?;
            }
        }
        QuickStart::read("docs/how-to/install.md", "## Docker's driver")?.run(&machines)?;
        wait_for_network(&machines, "mynet")?;
        n2.run("docker run --rm --network mynet busybox ping -c 1 -W 5 web")?;

        // The second container answers for the agent.
        n2.run("docker run --detach --name asks --network mynet busybox sleep infinity")?;
        n2.run("docker exec asks ping -c 1 -W 5 web")?;
        n2.run("docker stop overlayd && docker exec asks ping -c 1 -W 5 web && docker start overlayd")?;
        wait_for_agent(n2)?;
        n2.run("docker rm --force asks")?;

        let (upgrade, removal) =
            QuickStart::read("docs/how-to/install.md", "## Upgrade or remove")?.split("To remove")?;
        let traffic = Traffic::start(&client, &web, address(n1, "web")?)?;
        for machine in &machines {
            let before = machine.run("docker inspect --format '{{.Id}}' overlayd")?;
            machine.run(NEXT_IMAGE)?;
            upgrade.run(std::slice::from_ref(machine))?;
            eventually("Docker's driver is the new program", TIMEOUT, || {
                machine.run(
                    "cmp /root/next/overlayd /proc/$(systemctl show --value -p MainPID overlayd-docker)/exe",
                )
            })?;
            ensure!(machine.run("docker inspect --format '{{.Id}}' overlayd")? != before);
            ensure!(machine.run("overlayctl status")?.contains("Failures:  none"));
        }
        traffic.expect_no_loss()?;

        removal.run(&machines[..1])?;
        ensure!(web.interfaces()? == ["lo"], "the container has {:?}", web.interfaces()?);
        Ok(())
    });
}

#[test]
fn a_removed_debian_package_leaves_only_what_the_next_one_needs() {
    Lab::run(Topology::of(2), |lab| {
        let machines = Machine::boot_all::<2>(lab, System::Sid)?;
        let [n1, n2] = &machines;
        let before = left_overs(n2)?;
        machines.iter().try_for_each(install)?;
        Machine::form_cluster(&machines.each_ref())?;
        n1.run("overlayctl network create mynet --subnet 10.7.0.0/16")?;
        let web = attach(lab, n2, "web")?;
        n2.run("echo 'log = \"debug\"' >>/etc/overlay/overlayd.toml")?;

        n2.run("dpkg --remove overlayd")?;
        ensure!(web.interfaces()? == ["lo"], "the container has {:?}", web.interfaces()?);
        let after = left_overs(n2)?;
        ensure!(
            after == format!("{before}/etc/overlay\n/run/overlay-docker\n/var/lib/overlay\n"),
            "{before}\n{after}"
        );

        // The node is in its cluster again, with its settings.
        install(n2)?;
        n2.wait_ready()?;
        ensure!(n2.run("cat /etc/overlay/overlayd.toml")?.contains("debug"));

        n2.run("dpkg --purge overlayd")?;
        let after = left_overs(n2)?;
        ensure!(after == before, "before: {before}\nafter: {after}");
        Ok(())
    });
}

/// What Overlay may leave on a machine: rules, devices, pins and files.
fn left_overs(machine: &Machine) -> Result<String> {
    machine.run(
        "nft list tables | grep overlay || true
        ls /sys/class/net /sys/fs/bpf
        ls -d /etc/overlay /run/overlay-docker{,/*} /var/lib/overlay 2>/dev/null || true",
    )
}

fn install(machine: &Machine) -> Result<()> {
    machine.copy(&package("deb")?, PACKAGE)?;
    machine.run(&format!("dpkg --install {PACKAGE}"))?;
    wait_for_agent(machine)
}

fn wait_for_agent(machine: &Machine) -> Result<()> {
    eventually("the agent answers", TIMEOUT, || machine.run("overlayctl status")).map(drop)
}

/// Finds the package with this ending.
pub(crate) fn package(ending: &str) -> Result<PathBuf> {
    let folder = binaries::target()?.join("package");
    let files = std::fs::read_dir(&folder).into_iter().flatten().flatten().map(|file| file.path());
    let mut packages = files.filter(|file| file.extension().is_some_and(|extension| extension == ending));
    packages.next().with_context(|| {
        format!(
            "there is no package with the ending {ending} in {}\nhint: run `make package`",
            folder.display()
        )
    })
}

/// Starts a container, and attaches it to the network `mynet`.
fn attach(lab: &Lab, machine: &Machine, name: &str) -> Result<Netns> {
    machine.run(&format!("docker run --detach --name {name} --network none busybox sleep infinity"))?;
    machine.run(&format!(
        "overlayctl endpoint attach --network mynet --name {name} \
            --netns $(docker inspect --format '{{{{.State.Pid}}}}' {name})"
    ))?;
    machine.container(lab, name)
}

fn address(machine: &Machine, endpoint: &str) -> Result<IpAddr> {
    let rows = machine.run("overlayctl endpoint ls --format json")?;
    let rows: Vec<EndpointRow> = serde_json::from_str(&rows).with_context(|| rows.clone())?;
    let row = rows.iter().find(|row| row.endpoint.name.as_str() == endpoint).context("no such endpoint")?;
    Ok(row.endpoint.ip4.context("no IPv4 address")?.into())
}

fn agent_pid(machine: &Machine) -> Result<String> {
    machine.run("systemctl show --property MainPID overlayd")
}

/// Datagrams and a stream from one container to another.
struct Traffic {
    udp: UdpProbe,
    tcp: TcpProbe,
    _responder: Responder,
}

impl Traffic {
    fn start(client: &Netns, server: &Netns, address: IpAddr) -> Result<Self> {
        eventually("the containers reach each other", TIMEOUT, || Ping::to(address).all_answered(client))?;
        let responder = Responder::start(server, "server")?;
        Ok(Self {
            udp: UdpProbe::start(client, address)?,
            tcp: TcpProbe::start(client, server, address)?,
            _responder: responder,
        })
    }

    fn expect_no_loss(self) -> Result<()> {
        self.udp.wait_for_more(100)?;
        let report = self.udp.stop()?;
        ensure!(report.lost == 0, "{report:?}");
        self.tcp.stop().map(drop)
    }
}
