//! Long connections. One that breaks is counted, and a new one takes its place for the next step.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_harness::Netns;

use super::http::Connection;
use super::shared::Shared;
use crate::application::PAGE;

const KINDS: [Kind; 4] = [Kind::Busy, Kind::Idle, Kind::Download("/numbers"), Kind::Download("/proxied")];

/// Connections of each kind to each host. A hash selects their backends, so several are needed to reach all.
const COPIES: usize = 4;

const PAUSE: Duration = Duration::from_millis(200);

/// More than nginx sends at once, so that bytes in a buffer do not pass for a living connection.
const DOWNLOAD_BYTES: usize = 2500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The client asks again and again.
    Busy,
    /// Nobody speaks during a step. The client asks after it.
    Idle,
    /// Only the server speaks, about once a second. If a node forgets the flow, no packet of the client restores it.
    Download(&'static str),
}

pub(super) fn start(client: &Netns, shared: &Arc<Shared>) -> Vec<JoinHandle<Result<()>>> {
    let mut threads = Vec::new();
    let hosts = shared.lock().up.clone();
    for host in hosts {
        for kind in KINDS.repeat(COPIES) {
            let shared = Arc::clone(shared);
            threads.push(client.spawn(move || {
                hold(&shared, host, kind);
                Ok(())
            }));
        }
    }
    threads
}

fn hold(shared: &Shared, host: SocketAddr, kind: Kind) {
    let mut open: Option<LongConnection> = None;
    let mut seen = None;
    while !shared.lock().is_stopped {
        let start = Instant::now();
        let check_point = shared.lock().check_point;
        let has_step_ended = std::mem::replace(&mut seen, check_point) != check_point;
        let count = |error| {
            shared.lock().tally.broken_connections.push(format!("{kind:?} to {host}: {error:#}"));
        };
        if has_step_ended || kind != Kind::Idle {
            open = open
                .and_then(|mut connection| connection.exchange().map(|()| connection).map_err(count).ok());
        }
        if has_step_ended && open.is_none() && shared.lock().up.contains(&host) {
            open = LongConnection::open(host, kind).map_err(count).ok();
        }
        shared.report_counted(start);
        thread::sleep(PAUSE);
    }
}

struct LongConnection {
    http: Connection,
    /// The number in the next line, if this is a download.
    next_line: Option<u32>,
}

impl LongConnection {
    fn open(host: SocketAddr, kind: Kind) -> Result<Self> {
        let mut http = Connection::open(host)?;
        let next_line = match kind {
            Kind::Download(path) => http.get(path).map(|()| Some(0))?,
            Kind::Busy | Kind::Idle => http.expect_page(PAGE).map(|()| None)?,
        };
        Ok(Self { http, next_line })
    }

    fn exchange(&mut self) -> Result<()> {
        let Some(number) = &mut self.next_line else { return self.http.expect_page(PAGE) };
        let mut bytes = 0;
        while bytes < DOWNLOAD_BYTES {
            let line = format!("{number}\n");
            self.http.expect_line(&line)?;
            bytes += line.len();
            *number += 1;
        }
        Ok(())
    }
}
