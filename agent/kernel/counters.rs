//! Reads the counters of the calling thread's network namespace, and the host's pressure.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use overlay_core::diagnosis::doctor::{AGENT_STALLED, Counters, UPTIME};

use crate::clock;
use crate::ports::open_table;
use crate::process::tasks;

/// How long the thread of a [`HostCounters`] sleeps. A busy scheduler wakes it much less than `MIN_STALL` late.
const TICK: Duration = Duration::from_millis(250);
const MIN_STALL: Duration = Duration::from_millis(500);

/// The namespace's counters, by the names of nstat(8).
///
/// # Errors
/// They cannot be read.
pub fn read() -> io::Result<Counters> {
    let mut counters = Counters::default();
    for name in ["snmp", "snmp6", "netstat"] {
        let Some(table) = open_table(name)? else { continue };
        let text = io::read_to_string(table)?;
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            // A line has one name and its value, or the names of a group whose values follow in the next line.
            let (group, (names, values)) = match line.split_once(':') {
                Some((group, _)) => (group, (line, lines.next().unwrap_or_default())),
                None => ("", line.split_once(char::is_whitespace).unwrap_or_default()),
            };
            let pairs = names.split_whitespace().zip(values.split_whitespace());
            counters
                .0
                .extend(pairs.filter_map(|(name, it)| Some(([group, name].concat(), it.parse().ok()?))));
        }
    }
    Ok(counters)
}

/// Reads the host's counters. The kernel does not count the time that a hypervisor or a freezer takes, and may lack
/// `/proc/pressure`. So a thread also measures how late it wakes, until this is dropped.
pub struct HostCounters {
    stalled: Arc<AtomicU64>,
}

impl HostCounters {
    /// Starts the thread.
    pub fn start() -> Self {
        let stalled = Arc::new(AtomicU64::new(0));
        let shared = Arc::downgrade(&stalled);
        let measure = move || {
            while let Some(stalled) = shared.upgrade() {
                let due = Instant::now() + TICK;
                thread::sleep(TICK);
                if due.elapsed() >= MIN_STALL {
                    stalled.fetch_add(micros(due.elapsed()), Relaxed);
                }
            }
        };
        if let Err(error) = tasks::spawn_thread("stalls", measure) {
            tracing::warn!(%error, "cannot measure the host's stalls");
        }
        Self { stalled }
    }

    /// Returns the host's counters, without those that cannot be read.
    pub fn read(&self) -> Counters {
        let mut counters = read().unwrap_or_default();
        let times = [
            (UPTIME, Some(micros(clock::since_boot()))),
            (AGENT_STALLED, Some(self.stalled.load(Relaxed))),
            ("MemoryPressureFull", memory_pressure()),
        ];
        counters.0.extend(times.into_iter().filter_map(|(name, time)| Some((name.to_owned(), time?))));
        counters
    }
}

/// The microseconds in which all tasks that had work waited for memory.
fn memory_pressure() -> Option<u64> {
    let text = fs::read_to_string("/proc/pressure/memory").ok()?;
    text.lines().find(|line| line.starts_with("full"))?.split_once("total=")?.1.parse().ok()
}

fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_each_file_are_read() {
        let counters = HostCounters::start().read();
        for (name, file) in [
            ("UdpRcvbufErrors", "net/snmp"),
            ("Udp6RcvbufErrors", "net/snmp6"),
            ("TcpExtListenOverflows", "net/netstat"),
            ("MemoryPressureFull", "pressure/memory"),
        ] {
            assert_eq!(counters.sum(&[name]).is_some(), fs::read(format!("/proc/{file}")).is_ok(), "{name}");
        }
    }
}
