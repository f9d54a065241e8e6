//! `overlayctl cluster recover` and `trust`

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use overlay_api::{ClusterRecovered, ClusterTrust, NodeDetail, routes};
use parking_lot::Mutex;

use crate::client::Client;
use crate::error::{Error, failure};
use crate::output::{list, printable};
use crate::ssh::Session;
use crate::{node_login, steps};

/// How long an agent may take for its first answer. A frozen one must not hold up the command.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct RecoverArgs {
    /// Do not log in on the other nodes; only print the command for them
    #[arg(long)]
    no_ssh: bool,
}

pub(super) const RECOVER_EXAMPLES: &str = "\
Examples:
  overlayctl -H ssh://root@web-2 cluster recover
  overlayctl cluster recover --no-ssh";

pub(super) fn recover(client: &Client, args: RecoverArgs, out: &mut dyn Write) -> Result<(), Error> {
    // The recovery makes them workers. They are lost, so nobody expects them to be told.
    let mut former_managers = client.call(routes::LIST_NODE_DETAILS.request())?;
    former_managers.retain(|node| node.row.manager.is_some());
    let ClusterRecovered { trust, waiting_for, report } = client.call(routes::RECOVER_CLUSTER.request())?;
    if let Some(mut report) = report {
        writeln!(out, "This node is now the only manager, with a new CA.\n")?;
        report.unrecovered.extend(LOST_WITH_THE_MANAGERS.map(str::to_owned));
        writeln!(out, "{}", list("Not recovered", &report.unrecovered))?;
    }
    let mut nodes = client.call(routes::LIST_NODE_DETAILS.request())?;
    nodes.retain(|node| waiting_for.contains(&node.row.id));
    nodes.sort_by_key(|node| node.row.hostname.clone());
    let terminal = Mutex::new(());
    let outcomes = steps::map(&nodes, |node| (!args.no_ssh).then(|| tell(client, node, &trust, &terminal)));
    let (mut untold, mut is_complete) = (Vec::new(), true);
    for (node, outcome) in nodes.iter().zip(outcomes) {
        let name = printable(&node.row.hostname);
        is_complete &=
            matches!(outcome, Some(Ok(()))) || former_managers.iter().any(|it| it.row.id == node.row.id);
        match outcome {
            Some(Ok(())) => writeln!(out, "{name} follows this manager.")?,
            Some(Err(error)) => untold.push(format!("{name}: {}", printable(&error.to_string()))),
            None => untold.push(name),
        }
    }
    if untold.is_empty() {
        return Ok(writeln!(out, "All nodes trust this manager's CA.")?);
    }
    writeln!(
        out,
        "{}\nTheir containers keep running. Run this command on each of them:\n\n    {}\n\n\
         Afterwards, remove those that are lost for good with \"overlayctl node rm --force NODE\".",
        list("These nodes do not follow this manager yet", &untold),
        trust.command()
    )?;
    if is_complete {
        return Ok(());
    }
    let hint = "run the printed `cluster trust` command on each of them, or remove those that are lost for good with \
                `overlayctl node rm --force NODE` on this manager; `overlayctl cluster recover` then succeeds there";
    Err(failure("the recovery is not complete, because some workers do not trust this manager's CA", hint))
}

/// What no replica has.
const LOST_WITH_THE_MANAGERS: [&str; 3] = [
    "the CA's key: earlier backups are of no use, so make one with `overlayctl cluster backup`",
    "the join tokens: give the one of `overlayctl cluster join-token worker` to the hosts that join by themselves",
    "ephemeral workers that have expired, and changes that had not reached this node",
];

/// Does on a node what `cluster trust` does, with the user's own login there.
fn tell(entry: &Client, node: &NodeDetail, trust: &ClusterTrust, terminal: &Mutex<()>) -> Result<(), Error> {
    let agent = node_login::log_in(entry, node, terminal, |destination, options| {
        let agent = Client::over(Arc::new(Session::open(destination, options)?));
        let status = agent.with_silence_limit(ANSWER_TIMEOUT).call(routes::STATUS.request())?;
        if status.node != Some(node.row.id) {
            return Err(failure(format!("{destination} is not that node"), ""));
        }
        Ok(agent)
    })?;
    agent.call(routes::TRUST_MANAGER.request(trust)).map(drop)
}

#[derive(Debug, Args)]
pub(crate) struct TrustArgs {
    /// Digest of the new CA's certificate, as "overlayctl cluster recover" prints it
    #[arg(long, value_name = "DIGEST")]
    ca: String,
    /// Address of the new manager
    #[arg(value_name = "ADDR:PORT")]
    manager: SocketAddr,
}

pub(super) const TRUST_EXAMPLES: &str = "\
Examples:
  overlayctl cluster trust --ca 5d41402a… 10.0.0.2:2377";

pub(super) fn trust(client: &Client, args: &TrustArgs, out: &mut dyn Write) -> Result<(), Error> {
    let request = ClusterTrust { ca: args.ca.clone(), manager: args.manager };
    let joined = client.call(routes::TRUST_MANAGER.request(&request))?;
    Ok(writeln!(out, "This node ({}) trusts the new CA, and is a {}.", joined.node, joined.role)?)
}
