//! Finds panics in the logs of a node. A test may not notice one, because systemd starts the agent again, or because the panic
//! ends only one request.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::machine;
use crate::node::Node;

/// Fails if a program on the node has panicked.
///
/// It searches the files of a machine's journal, because the machine may be off. journald compresses only long lines.
pub(crate) fn check(node: &Node) -> Result<()> {
    let mut grep = Command::new("grep");
    grep.args(["--recursive", "--text", "--only-matching", "--no-filename", "--no-messages"]);
    grep.arg("thread '[[:print:]]* panicked at [[:print:]]*").env("LC_ALL", "C");
    let found = grep
        .args([node.log_path(), node.earlier_runs_path()])
        .args(machine::log_folders(node))
        .output()?
        .stdout;
    ensure!(
        found.is_empty(),
        "a program on {} has panicked:\n{}",
        node.name(),
        String::from_utf8_lossy(&found)
    );
    Ok(())
}
