//! Asks an agent's dashboard.

use std::process::Command;

use anyhow::Result;
use overlay_harness::Node;

/// The setting that [`get`] needs.
pub(crate) const CONFIG: &str = "dashboard_listen = '127.0.0.1:7948'";

pub(crate) fn get(node: &Node, path: &str) -> Result<String> {
    let url = format!("http://127.0.0.1:7948{path}");
    node.netns().output(Command::new("curl").args(["-sSf", "--noproxy", "*", &url]))
}
