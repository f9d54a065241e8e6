//! Ansible runs the playbook of docs/how-to/automate.md as it is written.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use overlay_api::NodeRow;
use overlay_harness::{Lab, Topology, Tunnel, binaries};

#[test]
fn the_second_run_of_the_playbook_changes_nothing() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let (folder, _tunnels) = (lab.folder(), Tunnel::on_all(lab)?);
        let page = fs::read_to_string(binaries::workspace().join("docs/how-to/automate.md"))?;
        for name in ["cluster.yaml", "overlay.yaml"] {
            let block =
                page.split(&format!("```yaml\n# {name}\n")).nth(1).and_then(|rest| rest.split("```").next());
            fs::write(folder.join(name), block.with_context(|| format!("the page has no {name}"))?)?;
        }
        let mut inventory = String::new();
        for (group, node) in [("managers", n1), ("managers", n2), ("workers", n3)] {
            node.start()?;
            // Ansible's modules run on this machine. What makes each one a host of its own is its agent's socket.
            let python = format!("env OVERLAY_SOCKET={} python3", node.socket().display());
            let (name, address) = (node.name(), node.addr());
            inventory += &format!(
                "[{group}]\n{name} overlay_addr={address} ansible_connection=local ansible_python_interpreter='{python}'\n"
            );
        }
        fs::write(folder.join("inventory"), inventory)?;

        ensure!(changes(folder)? == [2, 1, 1]);
        let nodes: Vec<NodeRow> = n3.ctl_json(&["node", "ls"])?;
        ensure!(
            nodes.len() == 3 && nodes.iter().filter(|node| node.manager.is_some()).count() == 2,
            "{nodes:?}"
        );
        let before = n3.ctl(&["service", "inspect", "web"])?;
        ensure!(changes(folder)? == [0, 0, 0]);
        ensure!(n3.ctl(&["service", "inspect", "web"])? == before);
        Ok(())
    });
}

/// Runs the playbook, and returns for each host how many tasks have changed it.
fn changes(folder: &Path) -> Result<Vec<u32>> {
    let programs = binaries::overlayctl()?.canonicalize()?.with_file_name("");
    let log = File::create(folder.join("ansible.log"))?;
    // Debian's. Tests find only the programs that all of them need.
    let status = Command::new("/usr/bin/ansible-playbook")
        .args(["--inventory", "inventory", "overlay.yaml"])
        .current_dir(folder)
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", programs.display()))
        .env("LC_ALL", "C.UTF-8")
        .env("HOME", folder)
        .env("ANSIBLE_REMOTE_TEMP", folder.join("ansible"))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .status()
        .context("cannot run Ansible; `scripts/setup long` installs it")?;
    let printed = fs::read_to_string(folder.join("ansible.log"))?;
    println!("{printed}");
    ensure!(status.success() && !printed.contains("OVL1-"), "the playbook has failed, or has shown a token");
    printed
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("changed="))
        .map(|count| Ok(count.parse()?))
        .collect()
}
