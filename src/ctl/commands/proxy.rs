//! `overlayctl proxy`. It passes the connections to a local port on to a container, through the agent.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::mpsc;
use std::thread;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::{PROXY_PROTOCOL, ProxyTarget, routes};

use super::listen::{RETRY_INTERVAL, bind, listen_address};
use crate::client::Client;
use crate::error::Error;
use crate::output::Console;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ProxyArgs {
    /// Service, container or address, and its TCP port: db:5432, or db.shop:5432 for the network shop
    #[arg(value_name = "NAME:PORT", value_parser = NonEmptyStringValueParser::new())]
    target: String,
    /// Port on this machine, or an address and a port; everybody who reaches it reaches the target [default: the target's port on
    /// 127.0.0.1, or another one if that is taken]
    #[arg(long, value_name = "[ADDR:]PORT", value_parser = listen_address)]
    listen: Option<SocketAddr>,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl -H ssh://root@node1 proxy db:5432    # then: psql -h 127.0.0.1
  overlayctl proxy web.shop:80 --listen 8080";

pub(crate) fn run(client: &Client, args: &ProxyArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let ProxyTarget { network, addresses, .. } = client.call(routes::PREPARE_PROXY.request(&args.target))?;
    let listener = bind(args.listen, addresses.first().map_or(0, SocketAddr::port))?;
    let local = listener.local_addr()?;
    writeln!(console.out, "{local}")?;
    console.out.flush()?;
    writeln!(
        console.progress,
        "{local} leads to {} in the network {network} until you press Ctrl-C.",
        args.target
    )?;

    let (report, failures) = mpsc::channel();
    let (shared, target) = (client.same_agent(), args.target.clone());
    thread::Builder::new().spawn(move || {
        loop {
            let (client, target, failed) = (shared.same_agent(), target.clone(), report.clone());
            let serve = move |user| relay(&client, &target, &user).or_else(|error| failed.send(error));
            if let Err(error) =
                listener.accept().and_then(|(user, _)| thread::Builder::new().spawn(move || serve(user)))
            {
                report.send(error.into()).ok();
                thread::sleep(RETRY_INTERVAL);
            }
        }
    })?;
    for error in failures {
        if let Some(lost) = client.session().and_then(|session| session.loss()) {
            return Err(lost);
        }
        write!(console.progress, "{}", error.report())?;
    }
    Ok(())
}

/// Copies both directions until each has ended. How a connection ends is the business of its two programs.
fn relay(client: &Client, target: &str, user: &TcpStream) -> Result<(), Error> {
    let agent = client.upgrade(&routes::CONNECT_BY_PROXY.request(target), PROXY_PROTOCOL)?;
    agent.set_read_timeout(None).and(agent.set_write_timeout(None)).and(user.set_nodelay(true))?;
    let how = |copied: io::Result<u64>| if copied.is_ok() { Shutdown::Write } else { Shutdown::Both };
    thread::scope(|scope| {
        thread::Builder::new()
            .spawn_scoped(scope, || agent.shutdown(how(io::copy(&mut { user }, &mut &agent))))?;
        user.shutdown(how(io::copy(&mut &agent, &mut { user }))).ok();
        Ok(())
    })
}
