//! A download over HTTP/3, with the client and the server of ngtcp2. The server sends bursts with GSO.

use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use overlay_harness::{command, eventually};

use crate::compare::{Figure, Measurement};
use crate::measure::{ClientServer, TIMEOUT};
use crate::programs::{Server, run};

pub(crate) const DOWNLOAD: Measurement = Measurement {
    figure: Figure::new("20 MB over HTTP/3", "ms"),
    rounds: |effort| effort.streams,
    run: |ends, _| download(ends),
};

const BYTES: u64 = 20_000_000;
/// For a path that leaves the port open.
const PORT: u16 = 4433;

fn download(ends: &ClientServer) -> Result<f64> {
    let temporary = tempfile::tempdir()?;
    let folder = temporary.path().display();
    let certificate = "req -x509 -newkey ed25519 -nodes -subj /CN=bench -keyout key -out certificate";
    command::output(Command::new("openssl").args(certificate.split(' ')).current_dir(&temporary))?;
    let mut own = ends.server_address;
    if own.port() == 0 {
        own.set_port(PORT);
    }
    let _server = Server::start(
        &ends.server,
        &format!("gtlsserver -q -d {folder} {} {} {folder}/key {folder}/certificate", own.ip(), own.port()),
    )?;
    eventually("the server listens", TIMEOUT, || {
        ensure!(run(&ends.server, "ss -Hlunp")?.contains("gtlsserver"));
        Ok(())
    })?;
    // The server answers a path that is a number with so many bytes.
    let target = ends.target(own);
    let client = format!(
        "gtlsclient -q --exit-on-all-streams-close --download {folder} {} {} https://{target}/{BYTES}",
        target.ip(),
        target.port()
    );
    let began = Instant::now();
    run(&ends.client, &client)?;
    let time = began.elapsed();
    let received = temporary.path().join(BYTES.to_string()).metadata()?.len();
    ensure!(received == BYTES, "only {received} bytes have arrived");
    Ok(time.as_secs_f64() * 1e3)
}
