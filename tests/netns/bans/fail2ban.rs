//! The real fail2ban, with the packaged action and the log of a real web server.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use anyhow::{Context as _, ensure};
use overlay_harness::{Lab, Topology, binaries, eventually};

use super::{API, Site, WEB, bans};
use crate::localapi::running::Running;
use crate::steps::TIMEOUT;

#[test]
fn fail2ban_on_a_worker_keeps_a_client_from_all_nodes_and_repeats_a_lost_ban() {
    Lab::run(Topology::of(2), |lab| {
        let (site, nodes @ [n1, n2]) = (Site::start(lab)?, lab.nodes());
        let folder = lab.folder().join("fail2ban");
        let at = folder.display();
        fs::create_dir_all(folder.join("action.d"))?;
        fs::copy(
            binaries::workspace().join("packaging/fail2ban/overlay.conf"),
            folder.join("action.d/overlay.conf"),
        )?;
        let settings = format!(
            "[Definition]\nloglevel = INFO\nlogtarget = {at}/log\nsyslogsocket = auto\nsocket = {at}/socket\npidfile = {at}/pid\n\
             dbfile = None\ndbpurgeage = 1d\n"
        );
        fs::write(folder.join("fail2ban.conf"), settings)?;
        let jail = |name, bantime, action: &str| {
            format!(
                "[{name}]\nenabled = true\nfilter =\nfailregex = ^<HOST> .*\"GET /{name} [^\"]*\" 404\nlogpath = {at}/access.log\n\
                 backend = polling\nusedns = no\nmaxretry = 3\nfindtime = 10m\nbantime = {bantime}\naction = {action}\n"
            )
        };
        let jails = jail("login", "10m", &format!("overlay[service=web, repaired={at}/login]"))
            + &jail("admin", "-1", &format!("overlay[repaired={at}/admin]"));
        fs::write(folder.join("jail.conf"), jails)?;
        // The action finds this node's agent.
        let wrapper = folder.join("overlayctl");
        fs::write(
            &wrapper,
            format!(
                "#!/bin/sh\nexec '{}' --socket '{}' \"$@\"\n",
                binaries::overlayctl()?.display(),
                n2.socket().display()
            ),
        )?;
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;

        let mut server = Command::new("python3");
        server.args(["-u", "-m", "http.server", "82", "--bind", "0.0.0.0"]).current_dir(&folder);
        let _server = Running::start(lab, &site.web.netns, "fail2ban/access.log", &mut server)?;
        let mut fail2ban = Command::new("fail2ban-server");
        fail2ban
            .arg("-c")
            .arg(&folder)
            .args(["-f", "start"])
            .env("PATH", format!("{at}:{}", std::env::var("PATH")?));
        let _fail2ban = Running::start(lab, n2.netns(), "fail2ban.out", &mut fail2ban)?;

        let [v4, v6] = site.client();
        let log = || fs::read_to_string(folder.join("log")).unwrap_or_default();
        let offend = |jail: &str| {
            let url = format!("http://{}:{}/{jail}", n1.addr(), WEB + 10);
            drop(site.external.client().output(Command::new("curl").args(["-s", "-m", "2", &url])));
        };
        let offend_until_banned = |jail| {
            eventually("fail2ban bans the client", 6 * TIMEOUT, || {
                offend(jail);
                bans(n1)?.into_iter().find(|ban| ban.target.to_string() == v4).with_context(log)
            })
        };
        let tell = |words: [&str; 3]| {
            n2.netns().output(Command::new("fail2ban-client").arg("-c").arg(&folder).arg("set").args(words))
        };
        for (jail, seconds) in [("login", 600), ("admin", 30 * 24 * 3600)] {
            let ban = offend_until_banned(jail)?;
            // For an offence that was logged before the ban held, fail2ban prolongs it by the time in between.
            let lasts = ban.until.unwrap_or_default() - ban.since;
            ensure!(
                ban.target.to_string() == v4
                    && ban.author == format!("fail2ban-{jail}@n2")
                    && (seconds - 1..seconds + 60).contains(&lasts),
                "{ban:?}"
            );
            let addresses = nodes.map(|node| node.addr());
            site.expect_at(&addresses, &[WEB], false).and(site.expect_at(&addresses, &[API], true))?;
            tell([jail, "unbanip", &v4])?;
            site.wait_for(&nodes, &[WEB], true)?;
        }

        // The first ban is lost because the agent is away, and the second one is removed by hand.
        tell(["login", "banip", &v6])?;
        n2.kill()?;
        eventually("a ban fails", 6 * TIMEOUT, || {
            offend("login");
            ensure!(log().contains("Failed to execute ban"), "{}", log());
            Ok(())
        })?;
        n2.start()?;
        offend_until_banned("login")?;
        n2.ctl(&["ban", "rm", &v4])?;
        eventually("the ban has ended", 3 * TIMEOUT, || site.expect_at(&[n1.addr()], &[WEB], true))?;
        offend_until_banned("login")?;
        // The repairs have not made fail2ban forget the bans of either family.
        tell(["login", "unbanip", &v4]).and(tell(["login", "unbanip", &v6]))?;
        site.wait_for(&nodes, &[WEB], true)?;
        Ok(())
    });
}
