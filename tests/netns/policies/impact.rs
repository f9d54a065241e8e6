//! What a command that changes policies tells, and the way back that it prints.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::PolicyRow;
use overlay_api::model::{Policy, Protocol};
use overlay_harness::client::Conversation;
use overlay_harness::{Lab, Node, Topology, binaries, command, eventually};
use serde_json::Value;

use super::{Container, are_open, become_open, create_service, policy, to, wait_for_connections};
use crate::steps::{TIMEOUT, create_network, expect_error};

const IN_USE: &str = "warning: the change denies connections that are in use";
const UNDO: &str = "hint: to take the change back, run: ";

/// As `policy suggest` writes it. The label is hard for a shell.
const SUGGESTION: &str = r#"
name: blue-policies
policies:
  blue: {for: network=blue, in: [], out: []}
  db-blue: {for: "service=db,network=blue", in: ["tag.role=api port 80,80/udp"], out: [], labels: {note: "it's $HOME"}}
  api-blue: {for: "network=blue,tag.role=api", in: [], out: ["service=db port 80,80/udp"]}
"#;

#[test]
fn the_first_policy_names_what_is_open_and_what_is_unknown() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let vips = create_service(n1, "db", &["--publish", "8080:81"])?;
        let _db = Container::start(lab, n2, "db", &["--service", "db"])?;
        let api = Container::start(lab, n1, "api", &[])?;
        become_open(&to(&api.netns, [vips[0]], 80))?;
        let mut pool =
            api.netns.run(|| Conversation::open(Protocol::Tcp, SocketAddr::new(vips[0], 80), TIMEOUT))?;
        pool.ask(b"hello")?;

        let open = "tag.role=api -> service=db port 80: open now";
        let published = "outside -> service=db port 81: a published port";
        let close_db = "policy | create | db | --for | service=db | --in | none";
        foresees(n1, close_db, &[IN_USE, open, published, "nothing is recorded of service=db"])?;
        foresees(n1, "policy | create | api | --for | tag.role=api | --out | none", &[IN_USE, open])?;
        foresees(
            n2,
            "policy | create | api | --for | tag.role=api | --out | none",
            &["only a manager may ask"],
        )?;
        ensure!(policies(n1)?.is_empty());

        policy(n1, "create | db | --for | service=db | --out | none")?;
        let add = "policy | update | db | --in-add | tag.role=api";
        changes_and_goes_back(n1, add, &[published, "was open", "policy update db --in-open"])?;
        policy(n1, "update | db | --in-add | tag.role=api")?;
        pool.ask(b"still there?")?;
        let told = run(n1, "policy | update | db | --in-rm | tag.role=api")?;
        has_all(&told, &["stays closed; `overlayctl policy update db --in-open` opens it"])?;
        has_all(&run(n1, "policy | update | db | --in-open")?, &["everybody -> service=db"])?;

        n2.stop()?;
        let told = run(n1, "policy | update | db | --out-add | host | --dry-run")?;
        ensure!(told.contains("n2") && !told.contains("harms no"), "{told}");
        Ok(())
    });
}

#[test]
fn a_suggestion_is_turned_off_in_parts_or_as_a_whole_without_harm() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        create_service(n1, "db", &[])?;
        let db = Container::start(lab, n1, "db", &["--service", "db"])?;
        let api = Container::start(lab, n1, "api", &[])?;
        let needed = to(&api.netns, [db.ip4()], 80);
        policy(n1, "learn | network=blue")?;
        become_open(&needed)?;
        wait_for_connections(n1, &["tag.role=api service=db 80 allowed"])?;

        let file = lab.folder().join("policies.yaml");
        std::fs::write(&file, SUGGESTION)?;
        let apply = format!("apply | -f | {} | --wait", file.display());
        foresees(n1, &apply, &["harms no open or recorded connection"])?;
        changes_and_goes_back(n1, &apply, &["policy restore"])?;
        run(n1, &apply)?;
        ensure!(run(n1, &apply)?.is_empty());

        let lost = "tag.role=api -> service=db port 80: ";
        changes_and_goes_back(n1, "policy | rm | db-blue", &[IN_USE, lost, "stay closed by blue"])?;
        let json: Value = n1.ctl_json(&["policy", "rm", "db-blue", "--dry-run"])?;
        ensure!(json["name"] == "db-blue" && json["impact"]["denied"][0]["in_use"] == true, "{json:#}");

        let whole = "policy | update | blue | db-blue | api-blue | --mode | audit";
        changes_and_goes_back(n1, whole, &["everybody -> service=db", "--mode enforce"])?;
        let told = run(n1, "policy | update | db-blue | --mode | audit | --wait")?;
        ensure!(told.contains("service!=db") && !told.contains(IN_USE), "{told}");
        are_open(&needed)?;

        // This way back needs a file.
        let rules = String::from_iter((1..100).map(|n| format!(" | --out | 203.0.113.{n} port 443")));
        policy(n1, &format!("create | large | --for | tag.role=api{rules}"))?;
        changes_and_goes_back(n1, "policy | rm | large", &[])?;
        policy(n1, "rm | large")?;

        // A policy of another origin is not changed for the user.
        policy(n1, "create | baseline | --for | tag.role=api | --out | none")?;
        let together = "policy update api-blue baseline --mode audit";
        expect_error(
            n1,
            &["policy", "update", "api-blue", "--mode", "audit"],
            &["would still enforce", together],
        )?;
        are_open(&needed)?;
        expect_error(n1, &["policy", "rm", "baseline", "typo", "blue", "api-blue", "db-blue"], &["typo"])?;
        ensure!(policies(n1)?.is_empty());
        Ok(())
    });
}

/// Runs `overlayctl` with these arguments, which `|` separates. Returns what it tells people.
fn run(node: &Node, arguments: &str) -> Result<String> {
    let folder = node.log_path().with_file_name("");
    let output = node.overlayctl()?.env("TMPDIR", folder).args(arguments.split(" | ")).output()?;
    let told = String::from_utf8(output.stderr)?;
    ensure!(output.status.success(), "{arguments}: {told}");
    println!("# overlayctl {}\n{told}", arguments.replace(" | ", " "));
    Ok(told)
}

fn has_all(told: &str, expected: &[&str]) -> Result<()> {
    expected.iter().try_for_each(|words| {
        ensure!(told.contains(words), "{words:?} is not in: {told}");
        Ok(())
    })
}

/// A busy node may answer too late, which the command reports. So the dry run is repeated.
fn foresees(node: &Node, arguments: &str, expected: &[&str]) -> Result<()> {
    eventually("the dry run tells it", 2 * TIMEOUT, || {
        has_all(&run(node, &format!("{arguments} | --dry-run"))?, expected)
    })
}

/// The dry run tells the expected and changes nothing, and a shell takes the real change back with the command that it prints.
fn changes_and_goes_back(node: &Node, arguments: &str, expected: &[&str]) -> Result<()> {
    let before = policies(node)?;
    foresees(node, arguments, expected)?;
    ensure!(policies(node)? == before);
    let told = run(node, arguments)?;
    ensure!(policies(node)? != before);
    let undo = told.lines().find_map(|line| line.strip_prefix(UNDO)).context("no way back")?;
    let path = format!("{}:{}", binaries::overlayctl()?.with_file_name("").display(), std::env::var("PATH")?);
    command::output(Command::new("sh").env("PATH", path).args(["-c", undo]))?;
    ensure!(policies(node)? == before, "{undo}");
    Ok(())
}

fn policies(node: &Node) -> Result<Vec<Policy>> {
    Ok(node.ctl_json::<Vec<PolicyRow>>(&["policy", "ls"])?.into_iter().map(|row| row.policy).collect())
}
