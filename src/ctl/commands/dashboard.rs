//! `overlayctl dashboard`. It passes the bytes of browsers on to the agent's dashboard, and interprets none of them.

use std::io::{self, Read as _, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use clap::Args;
use overlay_api::{DASHBOARD_PROTOCOL, Dashboard, routes};

use super::listen::{RETRY_INTERVAL, bind, listen_address};
use crate::client::Client;
use crate::error::Error;

const DEFAULT_PORT: u16 = 7948;

/// How long the agent may take to accept a connection, and a browser to take bytes.
const TIMEOUT: Duration = Duration::from_secs(10);

const UNAVAILABLE: &str =
    "HTTP/1.0 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n\r\n";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DashboardArgs {
    /// Address and port to serve the page on; everybody who reaches it can read the page [default: 127.0.0.1:7948, or
    /// another port if that is taken]
    #[arg(long, value_name = "[ADDR:]PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl dashboard
  overlayctl -H ssh://root@node1 dashboard    # for a browser on your own machine";

pub(crate) fn run(
    client: &Client,
    args: &DashboardArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let Dashboard { url } = client.with_timeout(TIMEOUT).call(routes::DASHBOARD.request())?;
    // The address on another host may be of no use to a browser here.
    if let (Some(url), None, None) = (url, args.listen, client.session()) {
        return Ok(writeln!(out, "{url}")?);
    }
    let listener = bind(args.listen, DEFAULT_PORT)?;
    writeln!(out, "http://{}/", listener.local_addr()?)?;
    out.flush()?;
    writeln!(
        progress,
        "The page and /metrics are open until you press Ctrl-C. The setting dashboard_listen keeps them open."
    )?;
    loop {
        let client = client.with_timeout(TIMEOUT);
        let served = listener
            .accept()
            .and_then(|(browser, _)| thread::Builder::new().spawn(move || relay(&client, &browser)));
        if let Err(error) = served {
            writeln!(progress, "warning: cannot accept a connection: {error}")?;
            thread::sleep(RETRY_INTERVAL);
        }
    }
}

/// Copies both directions until the agent closes the connection, which it does after one response or a timeout.
fn relay(client: &Client, mut browser: &TcpStream) -> io::Result<()> {
    browser.set_write_timeout(Some(TIMEOUT))?;
    let agent = match client.upgrade(&routes::CONNECT_TO_DASHBOARD.request(), DASHBOARD_PROTOCOL) {
        Ok(agent) => agent,
        Err(error) => {
            // To close with the request unread would reset the connection, and the browser would not show the response.
            browser.set_read_timeout(Some(TIMEOUT))?;
            let _request = browser.read(&mut [0; 16 << 10])?;
            return browser.write_all(format!("{UNAVAILABLE}{}", error.report()).as_bytes());
        }
    };
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, || {
            let sent = io::copy(&mut { browser }, &mut &agent);
            sent.and(agent.shutdown(Shutdown::Write))
        })?;
        let received = io::copy(&mut &agent, &mut { browser });
        // This also ends the other thread.
        received.and(browser.shutdown(Shutdown::Both)).and(agent.shutdown(Shutdown::Both))
    })
}
