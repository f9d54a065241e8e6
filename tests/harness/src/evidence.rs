//! Saves what helps to explain a failed test: the agents' logs and status, the namespaces' devices and routes, the BPF
//! maps and the captured packets. This runs before the lab is removed. Errors here are printed, and do not hide the
//! test's own.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::Command;

use crate::lab::Lab;
use crate::netns::Netns;
use crate::node::Node;
use crate::{binaries, command, machine};

/// The file with the test's error. A suite prints that only at its end, which may be hours later.
pub(crate) const ERROR: &str = "error";

/// The commands that run in each namespace.
const NETNS_COMMANDS: [&str; 7] = [
    "ip -d -s link show",
    "ip address show",
    "ip route show table all",
    "ip -6 route show table all",
    "ip neigh show",
    "ss -H -tunap",
    "nstat -asz Udp*",
];

/// Saves the evidence of a lab, and prints the folder.
pub(crate) fn save(lab: &Lab, with_bpf_objects: bool) {
    match collect(lab, with_bpf_objects) {
        Ok(folder) => eprintln!("evidence saved: {}", folder.display()),
        Err(error) => eprintln!("cannot save evidence: {error}"),
    }
}

fn collect(lab: &Lab, with_bpf_objects: bool) -> anyhow::Result<PathBuf> {
    let test = std::thread::current().name().unwrap_or("unnamed").replace("::", "-");
    let folder = binaries::target()?.join("lab-evidence").join(test);
    if folder.exists() {
        std::fs::remove_dir_all(&folder)?;
    }
    std::fs::create_dir_all(&folder)?;
    for node in lab.all_nodes() {
        std::fs::write(folder.join(format!("{}.agent", node.name())), agent_state(node))?;
        if with_bpf_objects {
            std::fs::write(folder.join(format!("{}.bpf", node.name())), bpf_objects(node))?;
        }
        // Not every node has run an agent, and only some tests have machines.
        let _ = std::fs::copy(node.log_path(), folder.join(format!("{}.log", node.name())));
        let _ = std::fs::copy(machine::log(node), folder.join(format!("{}.machine", node.name())));
        if let Some(versions) = machine::versions(node) {
            // CI may keep only the test's output.
            eprintln!("{} has {}", node.name(), versions.trim().replace('\n', "; "));
            std::fs::write(folder.join(format!("{}.versions", node.name())), versions)?;
        }
    }
    for netns in lab.all_netns() {
        std::fs::write(folder.join(format!("{}.netns", lab.short_name(&netns))), netns_state(&netns))?;
    }
    for name in [ERROR, "underlay.pcap0", "underlay.pcap1"] {
        // A panic leaves no error, and tcpdump writes its second file only after much traffic.
        let _ = std::fs::copy(lab.folder().join(name), folder.join(name));
    }
    Ok(folder)
}

fn agent_state(node: &Node) -> String {
    let subcommands: [&[&str]; 4] =
        [&["status", "-o", "json"], &["node", "ls"], &["network", "ls"], &["endpoint", "ls"]];
    let mut text = String::new();
    for arguments in subcommands {
        match node.overlayctl() {
            Ok(overlayctl) => {
                let mut command = Command::new("timeout");
                run(
                    &mut text,
                    command
                        .arg("5")
                        .arg(overlayctl.get_program())
                        .args(overlayctl.get_args())
                        .args(arguments),
                );
            }
            Err(error) => {
                let _ = writeln!(text, "{error:#}");
            }
        }
    }
    text
}

fn netns_state(netns: &Netns) -> String {
    let mut text = String::new();
    for line in NETNS_COMMANDS {
        let mut command = Command::new("ip");
        run(&mut text, command.args(["netns", "exec", netns.name()]).args(line.split(' ')));
    }
    text
}

/// The content of every pinned map, and a description of every pinned link and program.
fn bpf_objects(node: &Node) -> String {
    let mut text = String::new();
    // The flow table's arrays take minutes to print.
    for pin in node.pins().iter().filter(|pin| {
        !["FLOW_ENTRIES", "FLOW_BUCKETS", "FLOW_QUEUE", "DIRECT_ROUTES"]
            .iter()
            .any(|name| pin.ends_with(name))
    }) {
        for what in [["map", "dump"], ["link", "show"], ["prog", "show"]] {
            // bpftool succeeds only with the subcommand that matches the type of the pinned object.
            if let Ok(decoded) = command::output(Command::new("bpftool").args(what).arg("pinned").arg(pin)) {
                let _ = writeln!(text, "# {} ({})", pin.display(), what[0]);
                decoded.lines().filter(|line| !is_zero_entry(line)).for_each(|line| {
                    let _ = writeln!(text, "{line}");
                });
            }
        }
    }
    text
}

/// Whether a line shows an array entry of zeros. These lines are left out, as an array may have a million unused
/// entries.
fn is_zero_entry(line: &str) -> bool {
    let value = line.split_once("value: ").map(|(_, value)| value);
    value.is_some_and(|value| value.bytes().all(|byte| matches!(byte, b'0' | b' ')))
}

fn run(text: &mut String, command: &mut Command) {
    let _ = writeln!(text, "$ {}", command::command_line(command));
    match command.output() {
        Ok(output) => {
            text.push_str(&String::from_utf8_lossy(&output.stdout));
            text.push_str(&String::from_utf8_lossy(&output.stderr));
            text.push('\n');
        }
        Err(error) => {
            let _ = writeln!(text, "{error}");
        }
    }
}
