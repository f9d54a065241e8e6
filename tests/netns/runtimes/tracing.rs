//! `trace` and `monitor` with the package's sandbox, and with Docker's containers, which ask Docker's resolver.

use anyhow::ensure;
use overlay_harness::{Lab, Machine, System, Topology, eventually};

use crate::steps::TIMEOUT;

#[test]
fn dockers_containers_are_traced_by_their_names() {
    Lab::run(Topology::of(1), |lab| {
        let [host] = Machine::cluster::<1>(lab, System::Sid)?;
        for network in ["front", "back", "far"] {
            host.run(&format!("overlayctl network create {network}"))?;
            eventually("Docker has the network", TIMEOUT, || {
                host.run(&format!("docker network inspect {network}"))
            })?;
        }
        host.run(
            "overlayctl service create shop --network front --publish 8080:80
            docker run -d --name web --network front --network back --label overlay.service=shop busybox httpd -f -p 80
            docker run -d --name db --network back busybox httpd -f -p 127.0.0.1:5432
            docker run -d --name other --network far busybox sleep infinity",
        )?;
        for (command, words) in [
            ("trace web db", "ok: web reaches db"),
            ("trace db web:80", "ok: db reaches web:80"),
            ("trace web db:5432", "db listens only on 127.0.0.1:5432"),
            ("trace web db:80", "it listens only on 127.0.0.1:5432"),
            ("trace web other", "other is in the network far"),
            ("trace db :8080", "ok: db reaches :8080"),
            ("monitor --since 1h --endpoint db", "endpoint db in back has come"),
        ] {
            eventually(&format!("{command} says {words:?}"), 3 * TIMEOUT, || {
                let output = host.run(&format!("overlayctl {command} 2>&1 || true"))?;
                ensure!(output.contains(words), "{output}");
                Ok(())
            })?;
        }
        Ok(())
    });
}
