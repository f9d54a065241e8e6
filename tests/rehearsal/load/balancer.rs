//! Asks a host's health check once a second, as a load balancer does.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::Result;
use overlay_harness::Netns;

use super::shared::Shared;

pub(crate) const HEALTH_PORT: u16 = 7947;

const INTERVAL: Duration = Duration::from_secs(1);

/// Dropping it ends the checks.
pub(crate) struct Balancer {
    _running: mpsc::Sender<()>,
}

impl Balancer {
    pub(super) fn start(client: &Netns, shared: &Arc<Shared>, host: IpAddr) -> Self {
        let ((running, ended), shared) = (mpsc::channel(), Arc::clone(shared));
        client.spawn(move || {
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let is_up = passes(host).unwrap_or(false);
                shared.lock().set_host_up(host, is_up);
            }
            Ok(())
        });
        Self { _running: running }
    }
}

fn passes(host: IpAddr) -> Result<bool> {
    let mut stream = TcpStream::connect_timeout(&(host, HEALTH_PORT).into(), INTERVAL)?;
    stream.set_read_timeout(Some(INTERVAL))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response.starts_with("HTTP/1.0 200 "))
}
