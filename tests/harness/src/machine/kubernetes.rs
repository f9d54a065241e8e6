//! A real Kubernetes, with containerd and kube-proxy.

use std::time::Duration;

use anyhow::{Context as _, Result};

use super::{Machine, System};
use crate::binaries;
use crate::node::Node;
use crate::wait::eventually;

const SET_UP: &str = include_str!("kubernetes.sh");

const ON_EACH_NODE: [&str; 3] = ["kubectl", "kubelet", "kube-proxy"];
const CONTROL_PLANE: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

impl Machine {
    /// Starts a node of Kubernetes on each of these nodes, and waits until pods can start. All have `kubectl` and no Docker. The
    /// first has the control plane. kube-proxy uses nftables on every second one, and iptables on the others.
    ///
    /// # Errors
    /// Kubernetes is not installed, or does not start.
    pub fn kubernetes(nodes: &[Node]) -> Result<Vec<Self>> {
        let programs = binaries::target()?.join("machines/kubelet/bin");
        let addresses: Vec<_> = nodes.iter().map(|node| node.addr().to_string()).collect();
        let mut machines = Vec::<Self>::new();
        for (number, node) in (1..).zip(nodes) {
            let machine = Self::boot_with(node, System::Sid, |disk| {
                let mut wanted = ON_EACH_NODE.to_vec();
                if let Some(first) = machines.first() {
                    for file in ["/etc/kubernetes/crt", "/etc/kubernetes/key"] {
                        disk.copy(&first.path(file)?, file)?;
                    }
                } else {
                    wanted.extend(CONTROL_PLANE);
                }
                for program in wanted {
                    disk.copy(&programs.join(program), &format!("/usr/local/bin/{program}"))
                        .context("hint: run `scripts/setup kubernetes`")?;
                }
                disk.write("/usr/local/bin/kubernetes.sh", SET_UP)
            })?;
            machine.run(&format!("bash /usr/local/bin/kubernetes.sh {number} {}", addresses.join(" ")))?;
            machines.push(machine);
        }
        for machine in &machines {
            eventually("the node of Kubernetes is ready", Duration::from_mins(3), || {
                machine.run("kubectl wait --for create serviceaccount/default; kubectl wait --for condition=Ready node/$HOSTNAME")
            })?;
        }
        Ok(machines)
    }
}
