//! The manual's pipeline with the real CrowdSec, whose API listens only in the manager's namespace.

use std::fs;
use std::process::Command;

use anyhow::ensure;
use overlay_api::model::BanTarget;
use overlay_harness::{Lab, Topology, binaries, eventually};

use super::{Site, WEB, bans};
use crate::localapi::running::Running;
use crate::runtimes::quick_start::QuickStart;
use crate::steps::TIMEOUT;

#[test]
fn the_list_follows_the_decisions_of_crowdsec_until_none_is_left() {
    Lab::run(Topology::of(2), |lab| {
        let (site, nodes @ [n1, _]) = (Site::start(lab)?, lab.nodes());
        let (files, folder) = (binaries::target()?.join("machines/crowdsec"), lab.folder().join("crowdsec"));
        ensure!(files.exists(), "{} does not exist\nhint: run `scripts/setup runtimes`", files.display());
        let (at, from) = (folder.display(), files.display());
        fs::create_dir(&folder)?;
        fs::write(folder.join("index.json"), "{}")?;
        fs::write(folder.join("login.yaml"), "")?;
        let settings = format!(
            "common: {{log_media: stdout, log_dir: {at}}}\ncscli: {{output: human}}\ndb_config: {{type: sqlite, db_path: {at}/db}}\n\
             config_paths: {{config_dir: {from}/etc/crowdsec, data_dir: {at}, hub_dir: {at}, index_path: {at}/index.json, notification_dir: {at}}}\n\
             api: {{client: {{credentials_path: {at}/login.yaml}}, server: {{listen_uri: '127.0.0.1:8079', profiles_path: {from}/etc/crowdsec/profiles.yaml}}}}\n"
        );
        fs::write(folder.join("config.yaml"), settings)?;
        let programs = format!(
            "cscli() {{ {from}/usr/bin/cscli -c {at}/config.yaml \"$@\"; }}\noverlayctl() {{ '{}' --socket '{}' \"$@\"; }}",
            binaries::overlayctl()?.display(),
            n1.socket().display()
        );
        let run =
            |line: &str| n1.netns().output(Command::new("sh").arg("-ec").arg(format!("{programs}\n{line}")));
        run(&format!("cscli machines add lab --auto --file {at}/login.yaml"))?;
        let mut server = Command::new(files.join("usr/bin/crowdsec"));
        let server = Running::start(
            lab,
            n1.netns(),
            "crowdsec.out",
            server.arg("-no-cs").arg("-c").arg(folder.join("config.yaml")),
        )?;
        let manual = QuickStart::read("docs/how-to/ban.md", "### CrowdSec")?;
        let import = || {
            run(manual.blocks("sh")[0])?;
            let BanTarget::List { prefixes, .. } = bans(n1)?[0].target else {
                anyhow::bail!("it is no list")
            };
            Ok(prefixes)
        };
        ensure!(eventually("CrowdSec answers", 6 * TIMEOUT, import)? == 0);

        // These share an alert, so `cscli` prints them all while one of them lasts.
        let [v4, v6] = site.client();
        let decisions = format!("value,type\n{v4},ban\n{v6},ban\n203.0.113.7,ban\n203.0.113.8,captcha\n");
        fs::write(folder.join("decisions.csv"), decisions)?;
        run(&format!(
            "cscli decisions import -i {at}/decisions.csv; cscli decisions delete --ip 203.0.113.7"
        ))?;
        ensure!(import()? == 2);
        site.expect(&nodes, &[WEB], false)?;
        run("cscli decisions delete --all")?;
        ensure!(import()? == 0);
        site.expect(&nodes, &[WEB], true)?;

        run(&format!("cscli decisions add --ip {v4}; cscli decisions add --ip {v6}"))?;
        ensure!(import()? == 2);
        drop(server);
        let error = import().err().map(|error| format!("{error:#}")).unwrap_or_default();
        ensure!(error.contains("the list has no address"), "{error}");
        site.expect(&nodes, &[WEB], false)
    });
}
