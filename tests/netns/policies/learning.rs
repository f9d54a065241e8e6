//! `policy learn`, `policy suggest` and `apply`.

use anyhow::ensure;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Topology};

use super::names::{Internet, look_up, site};
use super::{Container, are_closed, are_open, become_open, create_service, policy, to, wait_for_connections};
use crate::steps::{create_network, expect_error};

#[test]
fn a_suggestion_allows_what_was_seen_and_nothing_else() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], internet) = (lab.nodes(), Internet::start(lab)?);
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        create_service(n1, "web", &["--publish", "8080:80", "--publish", "8080:80/udp"])?;
        let vips = create_service(n1, "db", &[])?;
        let web = Container::start(lab, n1, "web1", &["--service", "web"])?;
        let db = Container::start(lab, n2, "db", &["--service", "db"])?;
        let idle = Container::start(lab, n1, "idle", &[])?;
        let needed = [
            to(internet.external.client(), [n2.addr()], 8080),
            to(&web.netns, vips.clone(), 80),
            to(&web.netns, [site(11)], 90),
        ]
        .concat();
        let others = [
            to(&web.netns, db.addresses(), 81),
            to(&web.netns, [site(13)], 90),
            to(&idle.netns, vips.clone(), 80),
            to(&db.netns, [web.ip4()], 80),
        ]
        .concat();
        become_open(&[&needed[..], &others].concat())?;

        expect_error(n1, &["policy", "suggest", "network=blue"], &["no policy watches", "policy learn"])?;
        let warned = n1.ctl_stderr(&["policy", "learn", "service=wbe"])?;
        ensure!(warned.contains("matches no running container; did you mean service=web?"), "{warned}");
        policy(n1, "rm | wbe")?;
        ensure!(policy(n1, "learn | network=blue")?.trim() == "blue");
        look_up(&web, "api.example.com")?;
        look_up(&web, "nobody.example.com")?;
        are_open(&needed)?;
        let seen = [
            "outside service=web 80 allowed",
            "outside service=web 80/udp allowed",
            "service=web dns:api.example.com 90 allowed",
            "service=web dns:api.example.com 90/udp allowed",
            "service=web service=db 80 allowed",
            "service=web service=db 80/udp allowed",
        ];
        let found = wait_for_connections(n1, &seen)?;
        ensure!(found.len() == seen.len(), "{found:#?}");
        wait_for_connections(n2, &seen[4..])?;
        for node in [n2, n1] {
            node.stop()?;
            node.start()?;
            node.wait_ready(READY_TIMEOUT)?;
        }

        let file = lab.folder().join("policies.yaml");
        let apply = |mode: &str| {
            std::fs::write(&file, n1.ctl(&["policy", "suggest", "network=blue", "--mode", mode])?)?;
            n1.ctl(&["apply", "--wait", "-f", &file.to_string_lossy()])
        };
        apply("enforce")?;
        are_open(&needed)?;
        are_closed(&others)?;
        wait_for_connections(n1, &["tag.role=idle service=db 80 denied"])?;
        // A replica is known at once, and what was denied is not suggested.
        apply("enforce")?;
        let replica = Container::start(lab, n2, "web2", &["--service", "web"])?;
        are_open(&to(&replica.netns, vips, 80))?;
        are_closed(&others)?;

        apply("audit")?;
        are_open(&others)?;
        wait_for_connections(n1, &["tag.role=idle service=db 80 would-deny", seen[4]])?;
        std::fs::write(&file, n1.ctl(&["export"])?)?;
        let report = n1.ctl(&["apply", "-f", &file.to_string_lossy()])?;
        ensure!(report.contains("policy db-blue: unchanged") && !report.contains(": changed"), "{report}");
        Ok(())
    });
}
