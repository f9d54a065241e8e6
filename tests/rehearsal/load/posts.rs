//! Clients outside that write numbered rows through an application, by the clock, and note each acknowledgement.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::Netns;

use super::rows::End;
use super::shared::{Post, Shared};
use crate::application::Application;

/// The hosts and the ports take turns.
const INTERVAL: Duration = Duration::from_millis(100);

/// A hold lasts up to a minute, and Linux sends its next SYN up to 67 seconds after the first one. Its timers add a few more.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Each of the `ports` leads to the application.
pub(super) fn start(
    client: &Netns,
    shared: &Arc<Shared>,
    application: &'static Application,
    ports: [u16; 2],
) -> JoinHandle<Result<()>> {
    let shared = Arc::clone(shared);
    client.spawn(move || {
        run(&shared, application, ports);
        Ok(())
    })
}

fn run(shared: &Shared, application: &Application, ports: [u16; 2]) {
    let hosts = shared.lock().hosts.clone();
    let addresses = hosts.iter().flat_map(|host| ports.map(|port| SocketAddr::new(*host, port)));
    thread::scope(|scope| {
        let mut pending = Vec::new();
        let mut due = Instant::now();
        for (number, address) in addresses.cycle().enumerate().take_while(|_| !shared.lock().is_stopped) {
            let id = format!("{}:client/{number}", application.name);
            pending.push((due, scope.spawn(move || write(shared, address, id))));
            pending.retain(|(_, thread)| !thread.is_finished());
            shared.report_counted(pending.first().map_or(due, |(oldest, _)| *oldest));
            due += INTERVAL;
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
    });
}

fn write(shared: &Shared, address: SocketAddr, id: String) {
    let start = Instant::now();
    let error = post(address, &format!("/rows/{id}")).err().map(|error| format!("at {address}: {error:#}"));
    let end = End { duration: start.elapsed(), error };
    // The time is taken under the lock, so the list is in its order.
    let mut state = shared.lock();
    state.posts.push(Post { id, end, ended_at: Instant::now() });
}

/// Sends one request on a new connection, and returns the body of the response.
pub(crate) fn post(address: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).context("cannot connect")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("POST {path} HTTP/1.0\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response).context("no answer")?;
    ensure!(response.starts_with("HTTP/1.1 200 "), "got {response:?}");
    Ok(response.split_once("\r\n\r\n").context("the response is incomplete")?.1.to_owned())
}

/// The longest time between two acknowledgements.
pub(super) fn longest_pause(posts: &[Post]) -> Option<Duration> {
    let times = posts.iter().filter(|post| post.end.error.is_none()).map(|post| post.ended_at);
    times.clone().zip(times.skip(1)).map(|(earlier, later)| later - earlier).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_does_not_end_a_pause() {
        let start = Instant::now();
        let post = |(second, error): (u64, Option<&str>)| Post {
            id: String::new(),
            end: End { duration: Duration::ZERO, error: error.map(str::to_owned) },
            ended_at: start + Duration::from_secs(second),
        };
        let posts = [(0, None), (1, None), (3, Some("refused")), (5, None), (6, None)].map(post);
        assert_eq!(longest_pause(&posts), Some(Duration::from_secs(4)));
        assert_eq!(longest_pause(&[]), None);
    }
}
