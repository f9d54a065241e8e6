//! Runs the scripts in `netns-scripts` as users do, and `make affected` as developers do.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::binaries;
use overlay_harness::command::output;

#[test]
fn the_demo_runs_and_shows_its_results() -> Result<()> {
    let mut make = Command::new("make");
    make.current_dir(binaries::workspace()).env_remove("MAKEFLAGS").env("OVERLAY_LAB", unique("demo"));
    let output_text =
        without_rust(make.arg("demo").arg(format!("OVERLAY_BIN_DIR={}", programs()?.display())))?;
    ensure!(
        output_text.matches("takes about").count() == 1,
        "the demo must tell its time once:\n{output_text}"
    );
    for text in [
        "overlayctl cluster init",
        "overlayctl network create mynet",
        "4789",
        "vni",
        "0% packet loss",
        "sold bread to 198.51.100.100",
        "sold wine to [2001:",
        "xdp_redirect: ",
        "On n3, the interface of a container is down: web3",
    ] {
        ensure!(output_text.contains(text), "the demo does not show {text:?}:\n{output_text}");
    }
    expect_lab_removed(&unique("demo"))
}

#[test]
fn the_demo_of_the_archive_needs_neither_rust_nor_the_sources() -> Result<()> {
    // /tmp may forbid programs.
    let folder = tempfile::tempdir_in(binaries::target()?)?;
    let mut pack = Command::new(binaries::workspace().join("packaging/archive"));
    output(pack.arg(binaries::package()?).arg(folder.path().join("archive.tar.gz")))?;
    let mut demo = Command::new("bash");
    demo.args(["-ec", "tar -xf archive.tar.gz; overlayd_*/demo"]).current_dir(folder.path());
    let said = without_rust(demo.env_remove("OVERLAY_BIN_DIR").env("OVERLAY_LAB", unique("archive")))?;
    ensure!(said.contains("sold bread to 198.51.100.100") && said.contains("That was it"), "{said}");
    expect_lab_removed(&unique("archive"))
}

#[test]
fn changed_paths_call_for_their_suites() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let after = |change: &str| {
        let mut shell = Command::new("bash");
        shell.env_clear().env("PATH", std::env::var("PATH")?).current_dir(repository.path());
        let commands = format!(r#"{change}; "$0" --dry HEAD"#);
        let printed =
            output(shell.args(["-euc", &commands]).arg(binaries::workspace().join("scripts/affected")))?;
        let runs: Vec<String> =
            printed.lines().filter_map(|line| line.strip_prefix("  make ")).map(str::to_owned).collect();
        anyhow::Ok((runs, printed))
    };
    let commit = "git add .; git -c user.name=test -c user.email= commit -q -m test";
    let (runs, _) =
        after(&format!("git init -q; mkdir -p agent/docker packaging; touch agent/docker/lib.rs; {commit}"))?;
    ensure!(runs.is_empty() && after("touch agent/docker/README.md")?.0.is_empty(), "{runs:?}");

    let (runs, _) = after("touch packaging/new")?;
    ensure!(
        runs == ["test-runtimes ONLY=packages,quick_start", "first-hour", "rehearsal STEP=upgrades"],
        "{runs:?}"
    );

    let (runs, printed) = after("git mv agent/docker/lib.rs elsewhere.rs")?;
    ensure!(
        runs == ["test-runtimes", "first-hour", "rehearsal STEP=applications", "rehearsal STEP=upgrades"],
        "{runs:?}"
    );
    ensure!(
        printed.contains("agent/docker/lib.rs: ") && printed.contains("because only a real Docker"),
        "{printed}"
    );
    Ok(())
}

#[test]
fn without_apt_setup_names_the_missing_programs_of_one_target() -> Result<()> {
    let programs = tempfile::tempdir()?;
    let link = r#"ln -s $(type -P bash cut dirname flock paste sort uname) "$0""#;
    output(Command::new("bash").args(["-c", link]).arg(programs.path()))?;
    let mut setup = Command::new(binaries::workspace().join("scripts/setup"));
    let result = setup.args(["packages", "build"]).env("PATH", programs.path()).output()?;
    let said = String::from_utf8_lossy(&result.stderr);
    ensure!(
        !result.status.success() && said.starts_with("error: these are missing: ar as cc ld\nhint: "),
        "{said}"
    );
    Ok(())
}

#[test]
fn an_interactive_lab_starts_and_stops() -> Result<()> {
    let name = unique("play");
    let lab = |arguments: &[&str]| output(script("lab.sh")?.args(arguments).env("OVERLAY_LAB", &name));
    let result = lab(&["up"]).and_then(|_| lab(&["shell", "n2", "overlayctl", "node", "ls"]));
    let down = lab(&["down"]);
    let nodes = result?;
    ensure!(["n1", "n2", "n3"].iter().all(|node| nodes.contains(node)), "{nodes}");
    down?;
    expect_lab_removed(&name)
}

/// Runs a command as a user who has no compiler.
fn without_rust(command: &mut Command) -> Result<String> {
    let failing = tempfile::tempdir()?;
    for program in ["cargo", "rustc", "rustup"] {
        std::os::unix::fs::symlink("/bin/false", failing.path().join(program))?;
    }
    output(command.env("PATH", format!("{}:{}", failing.path().display(), std::env::var("PATH")?)))
}

fn script(name: &str) -> Result<Command> {
    let mut command = Command::new(binaries::workspace().join("netns-scripts").join(name));
    command.env("OVERLAY_BIN_DIR", programs()?);
    Ok(command)
}

fn programs() -> Result<PathBuf> {
    Ok(binaries::overlayd()?.parent().context("the program has no parent folder")?.into())
}

/// A name for a lab that no other test run uses.
fn unique(purpose: &str) -> String {
    format!("{purpose}{}", std::process::id())
}

fn expect_lab_removed(lab: &str) -> Result<()> {
    let namespaces = output(Command::new("ip").args(["netns", "list"]))?;
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    let files = output(Command::new("find").args(["/etc", "-maxdepth", "2", "-path", "/etc/netns/*"]))?;
    let all = [&namespaces, &mounts, &files].into_iter().flat_map(|list| list.lines());
    let left: Vec<_> = all.filter(|line| line.contains(lab)).collect();
    ensure!(left.is_empty(), "the lab left {left:?} behind");
    Ok(())
}
