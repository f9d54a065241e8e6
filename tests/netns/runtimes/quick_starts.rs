//! The first tutorial, and the pages about the runtimes in `docs/how-to`, run as they are written.

use anyhow::{Result, ensure};
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology, binaries};

use super::quick_start::{PAGE, QuickStart, expect_page, wait_for_network, write};

#[test]
fn three_hosts_by_hand() {
    Lab::run(Topology::of(3), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let machines = Machine::boot_all::<3>(lab, System::Sid)?;
        let package = "/root/overlayd_amd64.deb";
        machines.iter().try_for_each(|machine| machine.copy(&binaries::package()?, package))?;
        // The page of the machines' nginx is a single line without tags.
        let tutorial = QuickStart::read("docs/tutorials/three-hosts.md", "")?.without(" | grep title");
        let (installing, rest) = tutorial.split("## Create the cluster")?;
        let (using, cleaning) = rest.split("## Clean up")?;
        installing.run(&machines)?;
        machines.iter().try_for_each(Machine::provide_wireguard)?;
        let printed = using.run(&machines)?;
        ensure!(printed.contains(PAGE), "{printed}");
        machines.iter().try_for_each(|machine| expect_page(&external, machine))?;
        cleaning.run(&machines).map(drop)
    });
}

#[test]
fn docker_and_compose() {
    on_two_hosts(System::Sid, |external, machines| {
        machines[0].run("overlayctl network create mynet")?;
        wait_for_network(machines, "mynet")?;
        let document = QuickStart::read("docs/how-to/docker.md", "")?;
        for machine in machines {
            write(machine, "/root/compose.yaml", document.blocks("yaml")[0])?;
        }
        ensure!(document.run(machines)?.contains(PAGE));
        expect_page(external, &machines[0])
    });
}

#[test]
fn podman_5() {
    on_two_hosts(System::Sid, |external, machines| {
        ensure!(QuickStart::read("docs/how-to/runtimes.md", "## Podman 5")?.run(machines)?.contains(PAGE));
        let n2 = &machines[1];
        expect_page(external, n2)?;
        // Podman itself listens on the port, too.
        ensure!(n2.run("curl -sf --max-time 5 http://localhost:8080/")? == PAGE);

        // Podman publishes the port in each network of the container.
        machines[0].run("overlayctl network create second; overlayctl network create inside --internal")?;
        for network in ["second", "inside"] {
            wait_for_network(machines, network)?;
            n2.run(&format!("podman network create --driver overlay {network}"))?;
        }
        n2.run("podman rm --force --time 0 web2")?;
        n2.run(
            "podman run -d --name web3 --network mynet --network second --network inside -p 8080:80 nginx",
        )?;
        expect_page(external, n2)
    });
}

#[test]
fn podman_4_with_cni() {
    on_two_hosts(System::Bookworm, |external, machines| {
        let document = QuickStart::read("docs/how-to/runtimes.md", "## CNI")?;
        for machine in machines {
            write(machine, "/etc/cni/net.d/mynet.conflist", document.blocks("json")[0])?;
        }
        ensure!(document.run(machines)?.contains(PAGE));
        expect_page(external, &machines[1])
    });
}

#[test]
fn plain_namespaces() {
    on_two_hosts(System::Sid, |_, machines| {
        machines[0].run("overlayctl network create mynet")?;
        wait_for_network(machines, "mynet")?;
        QuickStart::read("docs/how-to/runtimes.md", "## Any network namespace")?.run(machines).map(drop)
    });
}

fn on_two_hosts(system: System, test: impl FnOnce(&ExternalNetwork, &[Machine]) -> Result<()>) {
    Lab::run(Topology::of(2), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let machines = Machine::cluster::<2>(lab, system)?;
        test(&external, &machines)
    });
}
