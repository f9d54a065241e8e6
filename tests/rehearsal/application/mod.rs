//! The application of `compose.yaml`: nginx and a writer on each host, and PostgreSQL on the first one.

use std::fs::File;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Machine, binaries, eventually};

use crate::stage::TIMEOUT;

/// The published port of nginx, and its page.
pub(crate) const PORT: u16 = 8080;
pub(crate) const PAGE: &str = "shop\n";

const FILES: [(&str, &str); 4] = [
    ("compose.yaml", include_str!("compose.yaml")),
    ("database.sh", include_str!("database.sh")),
    ("nginx.conf", include_str!("nginx.conf")),
    ("writer.sh", include_str!("writer.sh")),
];

/// Starts the application, and waits until each host knows all its backends.
pub(crate) fn deploy(hosts: &[Machine]) -> Result<()> {
    hosts[0].run("overlayctl network create shop")?;
    for host in hosts {
        copy_to(host)?;
        eventually("Docker has the network", TIMEOUT, || host.run("docker network inspect shop"))?;
        compose(host, "up --detach web")?;
    }
    compose(&hosts[0], "up --detach db")?;
    eventually("the database has started", TIMEOUT, || stored_rows(hosts))?;
    for host in hosts {
        wait_for_backends(host, "site", hosts.len())?;
        wait_for_backends(host, "database", 1)?;
        compose(host, "up --detach writer")?;
    }
    Ok(())
}

/// The ids of the rows in the database, one in each line.
pub(crate) fn stored_rows(hosts: &[Machine]) -> Result<String> {
    compose(&hosts[0], "exec -T db psql --host 127.0.0.1 -Atc 'SELECT id FROM numbers'")
}

/// What the writer on this host has logged; see `writer.sh`.
pub(crate) fn writer_log(host: &Machine) -> Result<String> {
    host.run("cat /root/shop/writer.log")
}

fn compose(host: &Machine, arguments: &str) -> Result<String> {
    host.run(&format!("cd /root/shop; docker compose {arguments}"))
}

fn copy_to(host: &Machine) -> Result<()> {
    let image = binaries::target()?.join("rehearsal/image.tar");
    let image = File::open(&image)
        .with_context(|| format!("cannot open {}\nhint: `make rehearsal` builds it", image.display()))?;
    let import = host.command("docker import - shop")?.stdin(image).output()?;
    ensure!(import.status.success(), "docker import: {}", String::from_utf8_lossy(&import.stderr));
    host.run("mkdir /root/shop; seq 0 999999 >/root/shop/numbers")?;
    for (name, text) in FILES {
        std::fs::write(host.path(&format!("/root/shop/{name}"))?, text)?;
    }
    host.run("chmod -R a+rX /root/shop").map(drop)
}

fn wait_for_backends(host: &Machine, service: &str, count: usize) -> Result<()> {
    eventually(&format!("{service} has {count} backends"), TIMEOUT, || {
        let backends = host.run(&format!("overlayctl service ps {service}"))?;
        ensure!(backends.matches("Active").count() == count, "{backends}");
        Ok(())
    })
}
