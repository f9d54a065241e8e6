//! `overlayctl cluster join`

use std::io::Write;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::model::{HostAddress, ManagerHost, Nat, Seconds};
use overlay_api::text::Hinted;
use overlay_api::{ClusterJoin, ClusterJoined, EncryptionState, EphemeralJoin, Status, routes};
use overlay_core::cluster::model::Node;
use overlay_core::config::{Config, SizeLimit};

use super::encryption;
use super::membership::{addresses, is_member, manager_address};
use crate::client::Client;
use crate::commands::existing::{Outcome, create_or_find};
use crate::error::{Error, failure};
use crate::files;
use crate::output::Console;

/// How long the command waits for the node to be ready. By then, the node knows which other nodes do not reply.
const READY_TIMEOUT: Duration = Duration::from_secs(7);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Join token that "overlayctl cluster join-token" printed, or "-" for the standard input
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), required_unless_present = "token_file")]
    token: Option<String>,
    /// File with the token, or "-" for the standard input; other users of this host can see a command line
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Succeed if this node is in the token's cluster already, with the addresses that you give
    #[arg(long)]
    if_not_exists: bool,
    /// Address or DNS name of a manager; the default port is 2377, and an IPv6 address must be in brackets
    #[arg(value_name = "ADDR[:PORT]")]
    manager: ManagerHost,
    /// Address of this node for the other nodes [default: the address at which the manager reaches this host]
    #[arg(long, value_name = "IP|INTERFACE")]
    advertise_addr: Option<HostAddress>,
    /// Address of an interface of this node, if a router or a cloud translates the advertised address to it
    #[arg(long, value_name = "IP|INTERFACE")]
    listen_addr: Option<HostAddress>,
    /// Join as a worker that the managers remove when it is gone, unless it has a project's data
    #[arg(long)]
    ephemeral: bool,
    /// Time of silence after which they remove it [default: the setting ephemeral_timeout, which is 5m]
    #[arg(long, value_name = "DURATION", requires = "ephemeral")]
    ephemeral_timeout: Option<Seconds>,
}

pub(super) const JOIN_EXAMPLES: &str = "\
Examples:
  overlayctl cluster join --token TOKEN 10.0.0.1
  overlayctl cluster join --token TOKEN n1.example.com
  overlayctl cluster join --token TOKEN '[fd00::1]:2377'
  overlayctl cluster join --token TOKEN --ephemeral 10.0.0.1
  overlayctl cluster join --token-file /etc/overlay/join-token --if-not-exists 10.0.0.1";

pub(super) fn join(client: &Client, args: &JoinArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let token = token(args)?;
    let manager = manager_address(client, &args.manager)?;
    let (advertise_addr, listen_addr) =
        addresses(client, [&args.advertise_addr, &args.listen_addr], Some(manager.ip()))?;
    let request = ClusterJoin { token, manager, advertise_addr, listen_addr };
    let find = || is_member(client)?.then(|| client.call(routes::CHECK_JOIN.request(&request))).transpose();
    let call = match args.ephemeral {
        true => routes::JOIN_EPHEMERAL.request(&EphemeralJoin::new(request.clone(), args.ephemeral_timeout)),
        false => routes::JOIN_CLUSTER.request(&request),
    };
    match create_or_find(args.if_not_exists, || client.call(call), find)? {
        Outcome::Created(cluster) => {
            console.print(&cluster_joined(&cluster))?;
            // The node has joined, whatever becomes of these requests.
            settled_status(client).map_or(Ok(()), |status| remark(&status, &request, console.progress))
        }
        Outcome::Found(cluster) => {
            if args.ephemeral {
                check_is_ephemeral(client, args.ephemeral_timeout)?;
            }
            let found = format!("this node is in the cluster already, as a {}", cluster.role);
            Outcome::Found(()).report(&found, console.progress)
        }
    }
}

fn check_is_ephemeral(client: &Client, wanted: Option<Seconds>) -> Result<(), Error> {
    let own = client.call(routes::INSPECT_NODE.request("self"))?;
    let difference = match own.labels.get(Node::EPHEMERAL_LABEL).and_then(|text| text.parse::<Seconds>().ok())
    {
        Some(timeout) if wanted.is_none_or(|wanted| wanted == timeout) => return Ok(()),
        Some(timeout) => format!("with the timeout {timeout}"),
        None => "and is not ephemeral".to_owned(),
    };
    let timeout = wanted.unwrap_or(Seconds(Config::default().ephemeral_timeout));
    let label = format!("{}={timeout}", Node::EPHEMERAL_LABEL);
    let hint =
        format!("run `overlayctl node update {} --label-add {label}` on a manager", own.row.id.short());
    Err(failure(format!("this node is in the cluster already, {difference}"), hint))
}

/// Waits until containers' packets are known to reach the other nodes, or for a few seconds.
fn settled_status(client: &Client) -> Result<Status, Error> {
    let start = Instant::now();
    loop {
        let status = client.call(routes::STATUS.request())?;
        if status.ready || start.elapsed() >= READY_TIMEOUT {
            return Ok(status);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Says what the user may not expect of the new node.
fn remark(status: &Status, request: &ClusterJoin, progress: &mut dyn Write) -> Result<(), Error> {
    let announced = status.tunnel.as_ref().and_then(|tunnel| tunnel.announced.as_ref());
    if let Some(Nat { private: Some(private), .. }) = announced.and_then(|tunnel| tunnel.nat.as_ref()) {
        let cause = "this node is behind NAT, so it cannot become a manager";
        let hint = format!(
            "nothing is to be done at home; if this host has a public address of its own, open Overlay's ports to it, run \
             `overlayctl cluster leave`, and join again with `--advertise-addr PUBLIC --listen-addr {private}`"
        );
        writeln!(progress, "note: {:#}", Hinted::new(cause, hint))?;
    }
    if status.ready {
        return Ok(());
    }
    let cause = format!("this node is not ready yet, and waits for {}", status.waiting_for.join("; "));
    writeln!(
        progress,
        "warning: {:#}",
        Hinted::new(cause, "`overlayctl status --wait` returns when it is ready")
    )?;
    match (&status.underlay, status.encryption, request.listen_addr) {
        (Some(own), EncryptionState::Off, None) => {
            encryption::warn_if_behind_nat(own.vtep, request.manager.ip(), progress)
        }
        _ => Ok(()),
    }
}

fn token(args: &JoinArgs) -> Result<String, Error> {
    let file = match (&args.token, &args.token_file) {
        (Some(token), _) if token != "-" => return Ok(token.clone()),
        (_, file) => file.as_deref().unwrap_or(Path::new("-")),
    };
    match files::read_text(file, SizeLimit::TOKEN)?.split_whitespace().collect::<Vec<_>>()[..] {
        [token] => Ok(token.to_owned()),
        _ => Err(failure(
            format!("{}: expected a join token and nothing else", files::name(file)),
            "`overlayctl cluster join-token -q worker` prints one, on a manager",
        )),
    }
}

pub(in crate::commands) fn cluster_joined(cluster: &ClusterJoined) -> String {
    format!("This node ({}) joined the cluster as a {}.\n", cluster.node, cluster.role)
}
