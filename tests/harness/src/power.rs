//! Power cuts for nodes that are only network namespaces. All that the kernel has is lost, and the node's files stay.

use std::fs;

use anyhow::{Context as _, Result};

use crate::lab::Lab;
use crate::node::Node;
use crate::underlay;

/// The file in a node's folder that has the MAC address of its NIC while the node is off.
const MAC_FILE: &str = "mac";

impl Lab {
    /// Kills the node's programs, and removes its namespace and its pinned objects. Unlike a real power cut, this keeps what was
    /// written and not synced.
    ///
    /// # Errors
    /// The node is off already, or the lab has no switch.
    pub fn power_off(&self, node: &Node) -> Result<()> {
        let link = node.netns().ip(&format!("-brief link show {}", underlay::DEVICE))?;
        fs::write(node.folder().join(MAC_FILE), link.split_whitespace().nth(2).context("no MAC address")?)?;
        self.disconnect(node)?;
        if node.pid().is_ok() {
            node.kill()?;
        }
        node.kill_standby()?;
        self.switch()?.ip(&format!("link delete {}", node.name()))?;
        // A bpffs has two files of its own, which cannot be removed.
        let is_pin =
            |path: &&std::path::PathBuf| path.extension().is_none_or(|extension| extension != "debug");
        node.pins().iter().filter(is_pin).try_for_each(fs::remove_file)?;
        self.remove_namespace(node.netns());
        Ok(())
    }

    /// Gives a node that is off a new namespace, with its former NIC and addresses of both families. It has no default route, and
    /// no agent runs yet.
    ///
    /// # Errors
    /// The node is not off.
    pub fn power_on(&self, node: &Node) -> Result<()> {
        let netns = self.namespace(node.name())?;
        underlay::connect_to_bridge(self.switch()?, &netns, node.name(), self.mtu())?;
        let mac = fs::read_to_string(node.folder().join(MAC_FILE))?;
        netns.ip(&format!("link set {} address {mac}", underlay::DEVICE))?;
        underlay::bring_up(&netns, &[false, true].map(|ipv6| node.address(ipv6)))
    }
}
