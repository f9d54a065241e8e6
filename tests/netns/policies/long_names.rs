//! Rules by name with nginx, which looks the name of its upstream up when it starts.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use overlay_harness::dns::Dnsmasq;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Netns, Topology, eventually};

use super::names::{cluster_with_internet, let_pass, site};
use super::{Container, are_closed, become_open, policy, to, wait_for_connections};
use crate::steps::{Running, TIMEOUT};

/// Starts an nginx of one process, which serves the port 8080 with these directives.
fn start_nginx(lab: &Lab, netns: &Netns, location: &str) -> Result<Running> {
    let folder = lab.folder().join(format!("nginx-{}", netns.name()));
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path tmp;"));
    let conf = format!(
        "daemon off; master_process off; pid pid; error_log stderr; events {{}} \
         http {{ access_log off; {} server {{ listen 8080; location / {{ {location} }} }} }}",
        temporary.concat()
    );
    std::fs::create_dir(&folder)?;
    std::fs::write(folder.join("conf"), conf)?;
    // Only this gives it the namespace's resolv.conf.
    let mut nginx = Command::new("ip");
    nginx.args(["netns", "exec", netns.name(), "/usr/sbin/nginx", "-e", "stderr", "-c", "conf", "-p"]);
    let nginx = Running(nginx.arg(folder).spawn()?);
    eventually("nginx serves", TIMEOUT, || request(netns))?;
    Ok(nginx)
}

fn request(netns: &Netns) -> Result<()> {
    let mut connection = netns.run(|| Ok(TcpStream::connect("127.0.0.1:8080")?))?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    connection.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    Ok(())
}

/// Sends one request after the other while `change` runs. None may fail.
fn without_failure(netns: &Netns, change: impl FnOnce() -> Result<()>) -> Result<()> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                request(netns)?;
                std::thread::sleep(Duration::from_millis(10));
            }
            request(netns)
        });
        let changed = change();
        is_done.store(true, Ordering::Relaxed);
        load.join().map_err(|_| anyhow!("the load has panicked"))?.and(changed)
    })
}

#[test]
fn nginx_loses_no_request_to_a_new_rule_a_quiet_day_or_a_name_that_moves() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let internet = cluster_with_internet(lab)?;
        let web = Container::start(lab, n2, "web", &[])?;
        let _api = start_nginx(lab, internet.external.client(), "return 200;")?;
        // A first SYN that is dropped fails the request.
        let location = "proxy_pass http://api.example.com:8080; proxy_connect_timeout 900ms;";
        let _web = start_nginx(lab, &web.netns, location)?;

        without_failure(&web.netns, || {
            // The resolver takes half a second.
            internet.resolver.freeze(true)?;
            std::thread::scope(|scope| {
                let rule = "dns:api.example.com port 8080,90,90/udp";
                let change = scope.spawn(move || {
                    policy(n1, &format!("create | web | --for | tag.role=web | --out | {rule}"))
                });
                let created = eventually("n2 has the policy", TIMEOUT, || {
                    ensure!(n2.ctl(&["export"])?.contains("api.example.com"));
                    Ok(())
                });
                std::thread::sleep(Duration::from_millis(500));
                internet.resolver.freeze(false)?;
                change.join().map_err(|_| anyhow!("the change has panicked"))?.and(created)
            })?;
            wait_for_connections(n1, &["tag.role=web dns:api.example.com 8080 allowed"]).map(drop)
        })?;
        are_closed(&to(&web.netns, [site(13)], 90))?;

        let listen = format!("--listen-address={}", internet.external.address(false));
        let moved = format!("--host-record=api.example.com,{}", site(13));
        drop(internet.resolver);
        let _resolver = Dnsmasq::start(internet.external.client(), [listen, moved])?;
        n2.stop()?;
        let_pass(n2, 2 * 3600)?;
        without_failure(&web.netns, || {
            n2.start()?;
            n2.wait_ready(READY_TIMEOUT)?;
            become_open(&to(&web.netns, [site(13)], 90))
        })?;
        let_pass(n2, 86_400)?;
        request(&web.netns)?;

        policy(n1, "update | web | --out-rm | dns:api.example.com port 8080,90,90/udp")?;
        let answer = format!("{:?}", request(&web.netns));
        ensure!(answer.contains("504 Gateway Time-out"), "{answer}");
        are_closed(&to(&web.netns, [site(11), site(13)], 90))
    });
}
