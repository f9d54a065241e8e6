//! How endpoints get their addresses.

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Node, Topology};

use crate::steps::{create_network, expect_error};

/// The flags of `endpoint attach` for fixed addresses.
const FIXED: [&str; 6] = ["--ip", "10.77.0.9", "--ip6", "fd77::9", "--mac", "02:00:00:00:00:09"];

#[test]
fn many_endpoints_that_attach_at_once_leave_addresses_for_other_nodes() {
    /// The number of endpoints on each node. The subnet has 61 addresses for endpoints.
    const ENDPOINTS: usize = 24;

    Lab::run(Topology::of(2), |lab| {
        let [n1, n2]: [&Node; 2] = lab.nodes();
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "small", "--subnet", "10.77.0.0/26"])?;
        for node in [n1, n2] {
            let names: Vec<String> =
                (0..ENDPOINTS).map(|number| format!("{}-{number}", node.name())).collect();
            let attached: Vec<Result<_>> = std::thread::scope(|scope| {
                let threads = names.iter().map(|name| scope.spawn(|| lab.attach(node, "small", name, &[])));
                let threads: Vec<_> = threads.collect();
                threads.into_iter().map(|thread| thread.join().expect("attaching does not panic")).collect()
            });
            let errors: Vec<String> =
                attached.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
            ensure!(errors.is_empty(), "on {}: {errors:#?}", node.name());
        }
        Ok(())
    });
}

#[test]
fn a_fixed_address_follows_its_container_to_another_node() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        // The runtime deletes the container's namespace without detaching the endpoint, and starts the container on
        // another node at once.
        for (number, node) in [n1, n2, n2, n1].into_iter().enumerate() {
            let container = lab.namespace(&format!("container{number}"))?;
            node.attach(&container, "blue", "db", &FIXED)?;
            container.delete()?;
        }
        // When an address is not available, the error message lists the available ones.
        let first = lab.attach(n1, "blue", "one", &[])?;
        let other = lab.namespace("other")?;
        let address = first.ip4().to_string();
        let flags = ["--netns", other.name(), "--network", "blue", "--name", "other", "--ip"];
        n1.ctl(&["endpoint", "detach", "one"])?;
        expect_error(
            n2,
            &[&["endpoint", "attach"], &flags[..], &[&address]].concat(),
            &["n1", "10.77.0.2 to 10.77.0."],
        )
    });
}

#[test]
fn a_container_that_restarts_without_managers_keeps_its_fixed_address() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, n3] = nodes;
        lab.form_managers()?;
        create_network(n1, "blue", &[], &nodes)?;
        let container = lab.attach(n1, "blue", "db", &FIXED)?;
        n2.kill()?;
        n3.kill()?;
        for _ in 0..3 {
            n1.ctl(&["endpoint", "detach", "db"])?;
            n1.attach(&container.netns, "blue", "db", &FIXED)?;
        }
        Ok(())
    });
}
