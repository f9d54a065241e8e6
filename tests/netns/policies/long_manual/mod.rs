//! The commands of `docs/how-to/policies.md`, with nginx, PostgreSQL and Redis under load.

mod load;
mod shop;

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{Connection, Verdict};
use overlay_harness::client::is_closed;
use overlay_harness::{Lab, Node, Topology, binaries, command, eventually};

use self::shop::Shop;
use super::policy;
use crate::steps::TIMEOUT;

const PAGE: &str = include_str!("../../../../docs/how-to/policies.md");

#[test]
fn an_application_learns_audits_enforces_and_removes_its_policies_without_a_failed_request() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let [n1, _] = lab.nodes();
        let shop = Shop::start(lab)?;
        policy(n1, "create | blog | --for | project=blog,service=cache | --in | project=blog port 6379")?;
        let blog = || n1.ctl(&["policy", "inspect", "blog"]);
        let blog_before = blog()?;
        let load = shop.load()?;
        let stranger_is_closed =
            || is_closed(&shop.writer.netns, Protocol::Tcp, (shop.db.ip4(), 5432).into());

        load.during(|| {
            let run = |line: &str| {
                shell(lab, n1, line)?;
                load.goes_on().with_context(|| format!("after `{line}`"))
            };
            for line in commands("Learn the rules")? {
                run(line)?;
                if line.contains("policy learn") {
                    shop.learn_name_of_upstream(n1)?;
                }
            }
            eventually("the database is closed", TIMEOUT, || {
                ensure!(stranger_is_closed()?);
                Ok(())
            })?;
            load.goes_on()?;
            let committed = fs::read_to_string(lab.folder().join("shop-policy.yaml"))?;
            println!("{committed}");
            ensure!(!committed.contains("NEW") && !committed.contains("WIDER"));
            ensure!(n1.ctl(&["policy", "suggest", "project=shop"])? == committed);
            let connections: Vec<Connection> = n1.ctl_json(&["connections", "project=shop"])?;
            let mut own = connections.iter().filter(|it| !it.from.to_string().contains("project=blog"));
            ensure!(own.all(|it| it.verdict == Verdict::Allowed), "{connections:#?}");

            for line in commands("Turn it off")? {
                run(line)?;
                eventually(&format!("`{line}` has its effect"), TIMEOUT, || {
                    ensure!(stranger_is_closed()? == line.contains("--mode enforce"));
                    Ok(())
                })?;
            }
            Ok(())
        })?;
        ensure!(n1.ctl(&["policy", "ls", "--quiet"])?.trim() == "blog" && blog()? == blog_before);
        ensure!(is_closed(&shop.app.netns, Protocol::Tcp, (shop.blog_cache.ip4(), 6379).into())?);
        Ok(())
    });
}

/// The commands in a section of the page.
fn commands(title: &str) -> Result<Vec<&'static str>> {
    let section = PAGE
        .split("\n## ")
        .find(|it| it.starts_with(title))
        .with_context(|| format!("no section {title}"))?;
    Ok(section.lines().filter_map(|line| line.strip_prefix("n1# ")).collect())
}

fn shell(lab: &Lab, node: &Node, line: &str) -> Result<()> {
    let script = format!("overlayctl() {{ \"$0\" \"$@\"; }}; exec 3>&1; {{ {line}; }} 2>&3");
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).arg(binaries::overlayctl()?);
    let printed = command::output(shell.env("OVERLAY_SOCKET", node.socket()).current_dir(lab.folder()))?;
    println!("n1# {line}\n{printed}");
    Ok(())
}
