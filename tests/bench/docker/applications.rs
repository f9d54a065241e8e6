//! What users run: nginx with wrk, Redis with its benchmark, and PostgreSQL with pgbench.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_harness::{command, eventually};

use crate::Effort;
use crate::compare::{self, Figure, Measurement};
use crate::measure::ClientServer;
use crate::paths::NetworkPath;
use crate::programs::{Server, on_first_core, run};

const TIMEOUT: Duration = Duration::from_secs(30);

const MEASUREMENTS: [Measurement; 4] = [
    measurement("nginx, wrk, keep-alive", |ends, _| wrk(ends, "keep-alive")),
    measurement("nginx, wrk, new connections", |ends, _| wrk(ends, "close")),
    measurement("Redis, GET", |ends, _| redis_benchmark(ends)),
    measurement("pgbench, SELECT", |ends, _| pgbench(ends)),
];

const fn measurement(name: &'static str, run: fn(&ClientServer, &Effort) -> Result<f64>) -> Measurement {
    Measurement { figure: Figure::new(name, "1/s"), rounds: |effort| effort.rounds, run }
}

pub(super) fn print(paths: &[NetworkPath], folder: &Path, effort: &Effort) -> Result<()> {
    let mut servers = Vec::new();
    for (number, path) in paths.iter().enumerate() {
        let folder = folder.join(format!("applications{number}"));
        servers.extend(
            start_servers(&path.ends, &folder).with_context(|| format!("on the {} path", path.name))?,
        );
    }
    compare::heading("applications, with frames of 1,500 bytes");
    compare::measure_all(&MEASUREMENTS, "", paths, effort)
}

fn wrk(ends: &ClientServer, connection: &str) -> Result<f64> {
    let line = format!("wrk -t1 -c8 -d1s -H 'Connection: {connection}' http://{}:8080/", host(ends));
    number_after(&run(&ends.client, &line)?, "Requests/sec:")
}

fn redis_benchmark(ends: &ClientServer) -> Result<f64> {
    let line = format!("redis-benchmark -h {} -c 8 -n 20000 -t get --csv", host(ends));
    number_after(&run(&ends.client, &line)?.replace(['"', ','], " "), "GET")
}

fn pgbench(ends: &ClientServer) -> Result<f64> {
    let line = format!("pgbench -h {} -U bench -n -S -M prepared -c 4 -T 1 postgres", host(ends));
    number_after(&run(&ends.client, &line)?, "tps =")
}

/// The address to which the client connects.
fn host(ends: &ClientServer) -> IpAddr {
    ends.target(ends.server_address).ip()
}

fn number_after(output: &str, label: &str) -> Result<f64> {
    let number = || output.split_once(label)?.1.split_whitespace().next()?.parse().ok();
    number().with_context(|| format!("no number follows {label:?} in:\n{output}"))
}

fn start_servers(ends: &ClientServer, folder: &Path) -> Result<[Server; 3]> {
    fs::create_dir(folder)?;
    fs::set_permissions(folder, fs::Permissions::from_mode(0o777))?;
    let (address, folder, postgres) = (host(ends), folder.display(), postgres_programs()?);
    let nginx = format!(
        "daemon off; master_process off; pid {folder}/pid; events {{}}
        http {{ access_log off; server {{ listen 8080; return 200 {}; }} }}",
        "x".repeat(1000)
    );
    fs::write(format!("{folder}/nginx.conf"), nginx)?;
    // PostgreSQL refuses to run as root.
    let postgres = format!("setpriv --reuid nobody --regid nogroup --clear-groups {}", postgres.display());
    command::output(&mut on_first_core(&format!("{postgres}/initdb --no-sync -U bench -D {folder}/db")))?;
    fs::write(format!("{folder}/db/pg_hba.conf"), "host all all all trust\n")?;
    let start = |line: String| Server::start(&ends.server, &line);
    let servers = [
        start(format!("nginx -e stderr -c {folder}/nginx.conf"))?,
        start(format!("redis-server --protected-mode no --save '' --dir {folder}"))?,
        start(format!("{postgres}/postgres -D {folder}/db -h '*' -k '' -F"))?,
    ];
    let fill = format!("pgbench -h {address} -U bench -i -q postgres");
    eventually("PostgreSQL answers", TIMEOUT, || run(&ends.client, &fill))?;
    Ok(servers)
}

/// Debian keeps the server's programs outside of the `PATH`.
fn postgres_programs() -> Result<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut folders = versions.map(|version| version.path().join("bin"));
    folders
        .find(|folder| folder.join("initdb").exists())
        .context("PostgreSQL is missing; hint: run `scripts/setup bench`")
}
