//! `overlayctl dashboard`. It passes the bytes of browsers on to the agent's dashboard, and interprets only the token at the start
//! of the path. Every local user can connect to the port, but only the command's user sees that token.

use std::io::{self, BufRead as _, BufReader, Read as _, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use clap::Args;
use overlay_api::{DASHBOARD_PROTOCOL, Dashboard, routes};
use overlay_deploy::compose::sha256;

use super::listen::{RETRY_INTERVAL, bind, listen_address};
use crate::client::Client;
use crate::error::Error;
use crate::output::Console;

const DEFAULT_PORT: u16 = 7948;

/// How long the agent may take to accept a connection, and a browser to take bytes.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The most bytes that are read before the token is checked.
const MAX_HEAD: usize = 64 << 10;

const FORBIDDEN: &str = "HTTP/1.0 403 Forbidden\r\nContent-Type: text/plain; charset=utf-8\r\n\r\n\
    the address lacks the token\nhint: open the whole address that `overlayctl dashboard` has printed\n";

const UNAVAILABLE: &str =
    "HTTP/1.0 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n\r\n";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DashboardArgs {
    /// Address and port to serve the page on; the printed address has a token [default: 127.0.0.1:7948, or
    /// another port if that is taken]
    #[arg(long, value_name = "[ADDR:]PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl dashboard
  overlayctl -H ssh://root@node1 dashboard    # for a browser on your own machine";

pub(crate) fn run(client: &Client, args: &DashboardArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let Dashboard { url } = client.with_timeout(TIMEOUT).call(routes::DASHBOARD.request())?;
    // The address on another host may be of no use to a browser here.
    if let (Some(url), None, None) = (url, args.listen, client.session()) {
        return Ok(writeln!(console.out, "{url}")?);
    }
    let listener = bind(args.listen, DEFAULT_PORT)?;
    let token = super::secret()?;
    writeln!(console.out, "http://{}/{token}/", listener.local_addr()?)?;
    console.out.flush()?;
    writeln!(
        console.progress,
        "The page and its metrics are open until you press Ctrl-C. The setting dashboard_listen keeps them open."
    )?;
    loop {
        let (client, token) = (client.with_timeout(TIMEOUT), token.clone());
        let served = listener
            .accept()
            .and_then(|(browser, _)| thread::Builder::new().spawn(move || relay(&client, &browser, &token)));
        if let Err(error) = served {
            writeln!(console.progress, "warning: cannot accept a connection: {error}")?;
            thread::sleep(RETRY_INTERVAL);
        }
    }
}

/// Copies both directions until the agent closes the connection, which it does after one response or a timeout.
fn relay(client: &Client, mut browser: &TcpStream, token: &str) -> io::Result<()> {
    browser.set_write_timeout(Some(TIMEOUT))?;
    browser.set_read_timeout(Some(TIMEOUT))?;
    // To close with the request unread would reset the connection, and the browser would not show a refusal.
    let (mut request, mut line) = (BufReader::with_capacity(MAX_HEAD, browser), String::new());
    (&mut request).take(MAX_HEAD as u64).read_line(&mut line)?;
    let Some(line) = without_token(&line, token) else { return browser.write_all(FORBIDDEN.as_bytes()) };
    browser.set_read_timeout(None)?;
    let agent = match client.upgrade(&routes::CONNECT_TO_DASHBOARD.request(), DASHBOARD_PROTOCOL) {
        Ok(agent) => agent,
        Err(error) => return browser.write_all(format!("{UNAVAILABLE}{}", error.report()).as_bytes()),
    };
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, || {
            let sent = io::copy(&mut line.as_bytes().chain(request), &mut &agent);
            sent.and(agent.shutdown(Shutdown::Write))
        })?;
        let received = io::copy(&mut &agent, &mut { browser });
        // This also ends the other thread.
        received.and(browser.shutdown(Shutdown::Both)).and(agent.shutdown(Shutdown::Both))
    })
}

/// Returns the first line of a request without the token, if its path starts with that.
fn without_token(line: &str, token: &str) -> Option<String> {
    let (method, target) = line.split_once(" /")?;
    let (given, rest) = target.split_once('/')?;
    // The time that a comparison of digests takes tells nothing about the token.
    (sha256(given) == sha256(token)).then(|| format!("{method} /{rest}"))
}
