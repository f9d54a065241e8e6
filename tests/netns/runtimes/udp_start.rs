//! A new container gets datagrams only once it has opened its port.

use anyhow::ensure;
use overlay_harness::{Lab, Machine, System, Topology, eventually};

use super::quick_start::wait_for_network;
use crate::steps::TIMEOUT;

#[test]
fn a_container_is_starting_until_its_udp_port_is_open() {
    Lab::run(Topology::of(1), |lab| {
        let machines = Machine::cluster::<1>(lab, System::Sid)?;
        let [n1] = &machines;
        n1.run("overlayctl network create mynet")?;
        wait_for_network(&machines, "mynet")?;
        n1.run("docker run --detach --name echo --network mynet --label overlay.publish=7000:7/udp busybox sleep infinity")?;
        let shows = |state: &str| {
            eventually(&format!("the backend is {state}"), TIMEOUT / 2, || {
                let backends = n1.run("overlayctl service ps echo")?;
                ensure!(backends.contains(state), "{backends}");
                Ok(())
            })
        };
        shows("Starting")?;
        let _server = overlay_harness::EchoServer::start(&n1.container(lab, "echo")?, "echo", 7)?;
        shows("Active")
    });
}
