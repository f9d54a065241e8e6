//! The page on canaries and blue/green, with its own files and commands.

use std::process::Command;

use anyhow::{Result, ensure};
use overlay_harness::eventually;

use super::{Stage, under_load};
use crate::steps::TIMEOUT;

const PAGE: &str = include_str!("../../../../docs/how-to/canary.md");

const IMAGES: &str = r#"for release in 1 2; do
    docker import --change 'STOPSIGNAL KILL' --change "CMD echo $release >/index.html; exec httpd -f" /tmp/image.tar shop:$release
done"#;

fn blocks(language: &str) -> Vec<&'static str> {
    PAGE.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Waits until the second release answers between these numbers of 400 requests, which go to both hosts.
fn expect_share(stage: &Stage, least: usize, most: usize) -> Result<()> {
    eventually("the release has its share", TIMEOUT, || {
        let urls = stage.hosts.iter().map(|host| format!("http://{}:8080/?[1-200]", host.address()));
        let pages =
            stage.external.client().output(Command::new("curl").args(["-sSf", "-m", "20"]).args(urls))?;
        let share = pages.lines().filter(|page| *page == "2").count();
        ensure!((least..=most).contains(&share), "it has answered {share} of 400");
        Ok(())
    })
}

#[test]
fn a_canary_gets_its_share_and_a_switch_refuses_no_request() {
    let (files, commands) = (blocks("yaml"), Vec::from_iter(blocks("sh").into_iter().flat_map(str::lines)));
    Stage::run(|stage| {
        stage.write("compose.yaml", files[0])?;
        stage.sh(&format!("{IMAGES}; compose up"))?;
        expect_share(stage, 20, 65)?;
        stage.sh(commands[0])?;
        expect_share(stage, 160, 240)?;
        stage.sh(commands[1])?;
        expect_share(stage, 0, 0)?;
        stage.expect("overlayctl service ps web", &["its weight is 0"])?;

        stage.write("compose.yaml", files[1])?;
        stage.sh("overlayctl service update web --weights none; compose up --remove-orphans")?;
        expect_share(stage, 0, 0)?;
        let containers = stage.containers("")?;
        under_load(stage, 20, || {
            stage.expect("! overlayctl service update web --weights blue=0,gren=1", &["choose among"])?;
            stage.sh(commands[2])?;
            expect_share(stage, 400, 400)?;
            ensure!(stage.containers("")? == containers, "a container was replaced");
            stage.write("compose.yaml", &files[1].replace("shop:1", "shop:2"))?;
            stage.sh("compose up").map(drop)
        })?;
        stage.expect("overlayctl service ps web | grep blue", &["its weight is 0"])
    });
}
