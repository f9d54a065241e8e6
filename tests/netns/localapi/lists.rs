//! What Docker's users expect of lists: filters, `--watch`, tables that fit the terminal, and completion of names.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Node, Topology, binaries, command, eventually};
use serde_json::Value;

use super::running::Running;
use crate::steps::{TIMEOUT, create_network};

#[test]
fn lists_are_filtered_watched_fitted_and_completed() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &["--label", "team=web", "--label", "tier=1"], &nodes)?;
        for line in [
            "network create blue-2 --internal --label team=db",
            "service create web --network blue --publish 8080-8081:80-81 --health none",
            "service create db --network blue-2 --endpoint-mode dnsrr --label team=db",
            "node update n2 --label-add zone=b",
        ] {
            n1.ctl(&words(line))?;
        }
        lab.attach(n1, "blue", "web1", &["--service", "web"])?;
        lab.attach(n2, "blue", "web2", &["--service", "web", "--ip", "10.77.0.200", "--label", "new"])?;
        filters_select(n2)?;
        a_table_fits_the_terminal(n1)?;
        bash_completes(lab, n1)?;
        watch_outlasts_a_restart(lab, n1, n2)
    });
}

#[test]
fn the_manual_turns_off_the_policies_of_one_project_alone() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        for (name, selector) in [
            ("shop", "project=shop"),
            ("shop-db", "project=shop,service=db"),
            ("shop-eu", "project=shop-eu"),
            ("shared", "project=shop|store"),
        ] {
            n1.ctl(&["policy", "create", name, "--for", selector, "--in", "none"])?;
        }
        let page = fs::read_to_string(binaries::workspace().join("docs/how-to/policies.md"))?;
        let mut commands = page.lines().filter_map(|line| line.strip_prefix("n1# "));
        let recipe = commands.find(|line| line.contains("policy rm")).context("the page has no recipe")?;
        command::output(shell("sh", n1)?.args(["-c", recipe]))?;
        let left = names(&n1.ctl(&words("policy ls -o json"))?)?;
        ensure!(left == "shared shop-eu", "{left}");
        Ok(())
    });
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn names(json: &str) -> Result<String> {
    let rows: Vec<Value> = serde_json::from_str(json)?;
    let mut names =
        Vec::from_iter(rows.iter().filter_map(|row| row["name"].as_str().or(row["hostname"].as_str())));
    names.sort_unstable();
    Ok(names.join(" "))
}

fn filters_select(node: &Node) -> Result<()> {
    for (line, expected) in [
        ("node ls -f role=manager", "n1"),
        ("node ls -f node.label=zone=b -f status=ready -f availability=active", "n2"),
        ("node inspect -f label!=zone", "n1"),
        ("network ls -f name=BLUE -f driver=overlay", "blue blue-2"),
        ("network ls -f name=^blue$", "blue"),
        ("network ls -f label=team -f label=tier=1", "blue"),
        ("network ls -f internal=true -f subnet=fd77::/16", ""),
        ("network inspect blue blue-2 -f internal=true", "blue-2"),
        ("endpoint ls -f node=n1 -f node=n2 -f service=web -f network=blue", "web1 web2"),
        ("endpoint ls -f address=10.77.0.200 -f status=attached", "web2"),
        ("endpoint inspect -f label=new", "web2"),
        ("service ls -f port=8081 -f network=blue", "web"),
        ("service inspect -f mode=dnsrr -f label=team=db", "db"),
        ("service ps web -f state=active -f node!=n2", "web1"),
        ("service stats -f backend=web2", "web"),
    ] {
        eventually(line, TIMEOUT, || {
            let names = names(&node.ctl(&words(&format!("{line} -o json")))?)?;
            ensure!(names == expected, "it shows {names:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// A shell that finds `overlayctl` and the node's agent.
fn shell(program: &str, node: &Node) -> Result<Command> {
    let (mut shell, overlayctl) = (Command::new(program), binaries::overlayctl()?);
    let path = format!("{}:{}", overlayctl.with_file_name("").display(), std::env::var("PATH")?);
    shell.env("PATH", path).env("OVERLAY_SOCKET", node.socket()).env("SHELL", "/bin/sh");
    Ok(shell)
}

fn a_table_fits_the_terminal(node: &Node) -> Result<()> {
    let in_terminal = |line: &str| {
        let line = format!("stty cols 70 rows 24; overlayctl {line}");
        command::output(shell("script", node)?.args(["--quiet", "--return", "--command", &line, "/dev/null"]))
    };
    for line in ["node ls", "endpoint ls", "service ps web"] {
        let table = in_terminal(line)?;
        ensure!(table.lines().all(|line| line.chars().count() <= 70), "{table}");
        ensure!(table.contains("n2") && table.contains("(--no-trunc also shows"), "{table}");
    }
    for line in ["endpoint ls --no-trunc", "endpoint ls | cat"] {
        let table = in_terminal(line)?;
        ensure!(table.lines().count() == 3 && table.contains("MAC ADDRESS"), "{table}");
    }
    Ok(())
}

fn bash_completes(lab: &Lab, node: &Node) -> Result<()> {
    let script = lab.folder().join("completion");
    fs::write(&script, node.ctl(&["completion", "bash"])?)?;
    let unix = format!("-H unix://{} service ps d", node.socket().display());
    for (line, expected) in [
        ("netw", "network"),
        ("network rm blue b", "blue blue-2"),
        ("node promote ", "n1 n2"),
        ("endpoint detach ", "web1"),
        ("endpoint ls --network=blue-", "blue-2"),
        ("service drain web.", "web.web1 web.web2"),
        ("trace d", "db"),
        ("node ls --filter role=m", "manager"),
        ("node ls --wat", "--watch"),
        ("cluster restore ", ""),
        ("--socket /missing network rm ", ""),
        (&unix, "db"),
    ] {
        let press_tab = r#". "$0"; COMP_POINT=${#COMP_LINE}; _overlayctl overlayctl "${COMP_LINE##*[ =]}"; echo "${COMPREPLY[*]}""#;
        let mut bash = shell("bash", node)?;
        let offered = command::output(
            bash.args(["-c", press_tab]).arg(&script).env("COMP_LINE", format!("overlayctl {line}")),
        )?;
        ensure!(offered.trim() == expected, "{line:?} offers {offered:?}");
    }
    let files = node.ctl(&words("complete -- apply -f "))?;
    ensure!(files == ":files\n", "{files}");
    Ok(())
}

fn watch_outlasts_a_restart(lab: &Lab, n1: &Node, n2: &Node) -> Result<()> {
    let watch = |name, line: &str| {
        Running::start(
            lab,
            n2.netns(),
            name,
            n2.overlayctl()?.args(words(line)).args(["--watch", "--interval", "200ms"]),
        )
    };
    let (networks, rates) =
        (watch("networks", "network ls -f name=red -o json")?, watch("rates", "service stats")?);
    networks.wait_for("[]\n")?;
    rates.wait_for("PACKETS/S")?;
    drop(rates);
    n1.ctl(&["network", "create", "red"])?;
    let output = networks.wait_for("\"red\"")?;
    ensure!(output.matches("[]\n").count() == 1, "{output}");
    n2.stop()?;
    networks.wait_for("warning: overlayd is not running")?;
    n1.ctl(&["network", "create", "red-2"])?;
    n2.start()?;
    let output = networks.wait_for("\"red-2\"")?;
    ensure!(output.lines().any(|line| names(line).is_ok_and(|names| names == "red red-2")), "{output}");
    Ok(())
}
