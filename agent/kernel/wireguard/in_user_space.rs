//! A WireGuard in user space, such as `wireguard-go`. It has a Unix socket with the name of its device.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_core::datapath::tunnel::{Device, Step, uapi};

const SOCKETS: &str = "/var/run/wireguard";

/// A program that hangs must not stop the agent for longer.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn read(name: &str) -> Result<Device> {
    ask(name, uapi::GET)
}

pub(super) fn apply(name: &str, steps: &[Step]) -> Result<()> {
    ask(name, &uapi::set(steps)).map(drop)
}

fn ask(name: &str, request: &str) -> Result<Device> {
    let path = format!("{SOCKETS}/{name}.sock");
    let response = exchange(&path, request).with_context(|| format!("no WireGuard answers on {path}"))?;
    Ok(uapi::parse(&response)?)
}

fn exchange(path: &str, request: &str) -> io::Result<String> {
    let mut socket = UnixStream::connect(path)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    socket.write_all(request.as_bytes())?;
    let (mut reader, mut response) = (BufReader::new(socket), String::new());
    // An empty line ends it.
    while reader.read_line(&mut response)? > 1 {}
    Ok(response)
}
