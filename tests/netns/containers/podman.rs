//! The plugin for Podman, called as netavark does. The tests in `runtimes` use the real ones.

use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use overlay_harness::traffic::Ping;
use overlay_harness::{Lab, Node, Topology, binaries, eventually};
use serde_json::{Value, json};

use crate::steps::{TIMEOUT, create_network};

/// Calls the plugin. A command without output returns null.
fn call(lab: &Lab, node: &Node, arguments: &[&str], input: &Value) -> Result<Value> {
    let program = lab.folder().join("overlay");
    if !program.exists() {
        symlink(binaries::overlayctl()?, &program)?;
    }
    let mut command = Command::new(program);
    let command = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = node.netns().start(command)?;
    child.stdin.take().context("stdin")?.write_all(input.to_string().as_bytes())?;
    let output = child.wait_with_output()?;
    let answer = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        bail!("{answer}");
    }
    if answer.is_empty() { Ok(Value::Null) } else { Ok(serde_json::from_str(&answer)?) }
}

#[test]
fn podman_connects_and_disconnects_a_container() {
    Lab::run(Topology::of(2), |lab| {
        lab.form_cluster()?;
        let [n1, n2] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1, n2])?;
        let other = lab.attach(n2, "mynet", "other", &[])?;
        let network = |name: &str, subnets: Value| {
            json!({
                "name": name, "id": "0d26cc936066", "driver": "overlay", "internal": false, "ipv6_enabled": false,
                "dns_enabled": true, "subnets": subnets, "options": { "socket": n1.socket(), "overlay.tag.zone": "a" },
            })
        };
        let own_subnet = json!([{ "subnet": "10.9.0.0/24" }]);
        let mut internal = network("mynet", Value::Null);
        internal["internal"] = true.into();
        let mut in_bytes = network("mynet", Value::Null);
        in_bytes["options"]["overlay.bandwidth.in"] = "10mbps".into();
        for (wrong, cause) in [
            (in_bytes, "is not a bandwidth"),
            (internal, "Overlay's network mynet is not"),
            (network("nonet", Value::Null), "no network is called"),
            (network("mynet", own_subnet), "Podman cannot choose them"),
        ] {
            let error =
                format!("{:#}", call(lab, n1, &["create"], &wrong).expect_err("the network is created"));
            ensure!(error.contains(cause), "{error}");
        }
        let network = call(lab, n1, &["create"], &network("mynet", Value::Null))?;
        ensure!(network["ipam_options"]["driver"] == "none", "{network}");

        let netns = lab.namespace("web")?;
        let path = netns.path().display().to_string();
        let mut connection = json!({
            "container_id": "f12c9bc52e84", "container_name": "web", "port_mappings": null, "network": network,
            "network_options": { "interface_name": "eth0", "aliases": ["f12c9bc52e84", "_www"], "static_ips": ["10.77.0.9"] },
        });
        connection["network_options"]["options"] = json!({ "overlay.bandwidth.out": "10mbit" });
        let status = call(lab, n1, &["setup", &path], &connection)?;
        let details = n1.ctl(&["endpoint", "inspect", "web"])?;
        ensure!(details.contains("overlay.tag.zone") && details.contains("10mbit"), "{details}");
        let subnets = &status["interfaces"]["eth0"]["subnets"];
        ensure!(subnets[0] == json!({ "ipnet": "10.77.0.9/24", "gateway": "10.77.0.1" }), "{status}");
        ensure!(status["dns_server_ips"] == json!(["10.77.0.1", "fd77::1"]), "{status}");
        for address in [other.ip4(), other.ip6()] {
            eventually("the container reaches the other node", TIMEOUT, || {
                Ping::to(address).all_answered(&netns)
            })?;
        }
        // It also follows a `setup` that has refused the options, and Podman repeats it if it was interrupted.
        connection["network_options"]["static_mac"] = "ff:ff:ff:ff:ff:ff".into();
        for _ in 0..2 {
            call(lab, n1, &["teardown", &path], &connection)?;
            ensure!(n1.endpoints()? == ["mynet/other"], "{:?}", n1.endpoints()?);
        }
        Ok(())
    });
}
