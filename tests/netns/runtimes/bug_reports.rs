//! `capture`, `support` and the man pages on a host with the package, systemd's journal and Docker.

use anyhow::ensure;
use overlay_harness::{Lab, Machine, System, Topology, eventually};

use crate::steps::TIMEOUT;

const PASSWORD: &str = "hunter2";

#[test]
fn containers_are_captured_and_keep_their_secrets() {
    Lab::run(Topology::of(1), |lab| {
        let [host] = Machine::cluster::<1>(lab, System::Sid)?;
        for network in ["front", "back"] {
            host.run(&format!("overlayctl network create {network}"))?;
            eventually("Docker has the network", TIMEOUT, || {
                host.run(&format!("docker network inspect {network}"))
            })?;
        }
        host.run(&format!(
            "docker run -d --name web --network front --network back -e PASSWORD={PASSWORD} --label password={PASSWORD} \
                --label traefik.http.middlewares.a.basicauth.users={PASSWORD} --label overlay.service=web \
                busybox sh -c 'sleep infinity; : {PASSWORD}'
            docker run -d --name db --network back busybox sleep infinity
            overlayctl node update $(hostname) --label-add password={PASSWORD}"
        ))?;
        eventually("web reaches db", TIMEOUT, || host.run("docker exec web ping -c 1 -W 2 db"))?;

        // Docker chooses the names of the interfaces, and the agent does not know them.
        let said = host.run(
            "for network in front back; do
                overlayctl capture $network/web -w /root/$network.pcap 2>/root/$network.log &
                timeout 60 sh -c \"until grep -q Capturing /root/$network.log; do sleep 0.1; done\"
            done
            docker exec web ping -c 1 -p 42 db >/dev/null
            docker rm --force web >/dev/null
            wait
            for network in front back; do grep -aoE 'B{40,}' /root/$network.pcap | wc -l || true; done",
        )?;
        ensure!(said.split_whitespace().eq(["0", "2"]), "pings in front and back: {said}");

        host.run(&format!("docker run -d --network back -e P={PASSWORD} --label traefik.users={PASSWORD} busybox sleep infinity"))?;
        eventually("the agent knows the label", TIMEOUT, || {
            host.run(&format!("overlayctl endpoint ls -o json | grep {PASSWORD}"))
        })?;
        host.run(&format!("journalctl -u overlayd | grep {PASSWORD}"))?;
        let files = host.run("cd /root; tar -xzOf $(overlayctl support)")?;
        for wanted in ["traefik.users", "handled a request", "ActiveState=active", "overlayd 0."] {
            ensure!(files.contains(wanted), "the archive lacks {wanted:?}:\n{files}");
        }
        let leaks: Vec<_> = files.lines().filter(|line| line.contains(PASSWORD)).collect();
        ensure!(leaks.is_empty(), "{leaks:#?}");

        host.run(
            "cd /usr/share; ls man/man1/overlayctl.1.gz man/man8/overlayd.8.gz doc/overlayd/openapi.json
            zcat man/man1/overlayctl-network-create.1.gz | grep subnet",
        )
        .map(drop)
    });
}
