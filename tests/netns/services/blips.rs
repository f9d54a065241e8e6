//! A node is cut off for a while. Only connections whose clients have somewhere else to go are reset.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Netns, Node, Topology, eventually};

use crate::services::mesh::{TARGET_PORT, attach_backend, cluster_with_client, create_service};
use crate::steps::{TIMEOUT, expect_error, wait_for_endpoints};

pub(crate) fn vip_of(at: &Node, service: &str) -> Result<IpAddr> {
    let [service]: [serde_json::Value; 1] = serde_json::from_str(&at.ctl(&["service", "inspect", service])?)?;
    Ok(service["vips"][0]["address"].as_str().context("no virtual address")?.parse()?)
}

fn connect_to(backend: &str, from: &Netns, target: SocketAddr) -> Result<Conversation> {
    eventually(&format!("{target} leads to {backend}"), READY_TIMEOUT, || {
        let mut conversation = from.run(|| Conversation::open(Protocol::Tcp, target, TIMEOUT / 5))?;
        ensure!(conversation.ask(b"?")? == backend);
        conversation.waiting(2 * READY_TIMEOUT)
    })
}

#[test]
fn connections_wait_for_the_only_backend_and_as_long_as_a_service_chooses() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let external = cluster_with_client(lab)?;
        let (app, mut backends, mut conversations) =
            (lab.attach(n1, "blue", "app", &[])?, Vec::new(), Vec::new());
        for (service, port, has_spare) in
            [("only", 8080, false), ("patient", 8081, true), ("web", 8082, true)]
        {
            create_service(n1, service, port)?;
            backends.push(attach_backend(lab, n2, service, &format!("{service}2"), "1")?);
            if has_spare {
                backends.push(attach_backend(lab, n1, service, &format!("{service}1"), "1")?);
            }
            let ways =
                [(&app.netns, (vip_of(n1, service)?, TARGET_PORT)), (external.client(), (n1.addr(), port))];
            for (from, target) in ways {
                conversations.push((service, connect_to(&format!("{service}2"), from, target.into())?));
            }
        }
        n1.ctl(&["service", "update", "patient", "--reset-after", "5m"])?;
        expect_error(
            n1,
            &["service", "update", "web", "--label-add", "overlay.reset-after=1h"],
            &["at most 15m"],
        )?;
        expect_error(
            n1,
            &["service", "update", "web", "--label-add", "overlay.await=http"],
            &["the label overlay.await", "is not a TCP port"],
        )?;

        lab.disconnect(n2)?;
        wait_for_endpoints(&[n1], &["blue/app", "blue/patient1", "blue/web1"])?;
        std::thread::scope(|scope| {
            let asking =
                conversations.iter_mut().map(|(service, it)| (*service, scope.spawn(|| it.ask(b"?"))));
            let (reset, kept): (Vec<_>, Vec<_>) = asking.partition(|(service, _)| *service == "web");
            for (_, answer) in reset {
                let error = answer
                    .join()
                    .expect("asking does not panic")
                    .err()
                    .context("the lost node has answered")?;
                ensure!(format!("{error:#}").contains("reset"), "{error:#}");
            }
            lab.reconnect(n2)?;
            for (service, answer) in kept {
                let server = answer.join().expect("asking does not panic").context(service)?;
                ensure!(server == format!("{service}2"), "{server} has answered");
            }
            Ok(())
        })
    });
}
