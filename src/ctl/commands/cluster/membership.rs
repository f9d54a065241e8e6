//! `overlayctl cluster init`, `join-token`, `leave` and `set-address`

use std::io::Write;
use std::net::{IpAddr, SocketAddr};

use clap::Args;
use overlay_api::http::Extended;
use overlay_api::model::{ClearText, HostAddress, ManagerHost, Role, Seconds};
use overlay_api::text::for_shell;
use overlay_api::{
    AddressQuery, ClusterAddressSet, ClusterInit, ClusterInitialized, ClusterLeave, ClusterLeft,
    ClusterSetAddress, JoinToken, JoinTokenQuery, ManagerQuery, RecoveryReport, routes,
};
use overlay_core::cluster::underlay::is_public;

use super::encryption;
use super::options::{self, OptionFlags};
use crate::client::Client;
use crate::commands::existing::{Outcome, create_or_find};
use crate::error::Error;
use crate::output::{Console, list};
use crate::parse::words;

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Address of this node for the other nodes [default: source address of the default route]
    #[arg(long, value_name = "IP|INTERFACE")]
    advertise_addr: Option<HostAddress>,
    /// Address of an interface of this node, if a router or a cloud translates the advertised address to it
    #[arg(long, value_name = "IP|INTERFACE")]
    listen_addr: Option<HostAddress>,
    /// Lifetime of the nodes' certificates, at least 1m; renewal is automatic [default: 2160h]
    #[arg(long, alias = "cert-expiry", value_name = "TIME")]
    cert_lifetime: Option<Seconds>,
    /// Encrypt all packets between the nodes, with WireGuard [default: on a public address]
    #[arg(long)]
    encrypt: bool,
    /// Let packets travel in clear, even between public addresses
    #[arg(long, conflicts_with_all = ["encrypt", "clear_text", "force_new_cluster"])]
    no_encrypt: bool,
    #[command(flatten)]
    options: OptionFlags,
    /// Make this manager the only manager of its existing cluster. Use this only if the majority of the managers is
    /// permanently lost. Managers that come back become workers
    #[arg(long, conflicts_with_all = ["advertise_addr", "cert_lifetime", "encrypt", options::GROUP])]
    force_new_cluster: bool,
    /// Succeed if this node is a manager already, with the addresses, the lifetime and the options that you give
    #[arg(long, conflicts_with = "force_new_cluster")]
    if_not_exists: bool,
    /// Print only the join token
    #[arg(short, long)]
    quiet: bool,
}

pub(super) const INIT_EXAMPLES: &str = "\
Examples:
  overlayctl cluster init
  overlayctl cluster init --encrypt
  overlayctl cluster init --advertise-addr 10.0.0.1
  overlayctl cluster init --advertise-addr eth0 --if-not-exists
  overlayctl cluster init --advertise-addr 203.0.113.1 --listen-addr 10.0.0.1
  TOKEN=$(overlayctl cluster init -q)

  If the majority of the managers is permanently lost, on a remaining manager:
  overlayctl cluster init --force-new-cluster";

pub(super) fn init(client: &Client, args: &InitArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let (advertise_addr, listen_addr) = addresses(client, [&args.advertise_addr, &args.listen_addr], None)?;
    let base = ClusterInit {
        advertise_addr,
        listen_addr,
        cert_lifetime: args.cert_lifetime,
        force_new_cluster: args.force_new_cluster,
        encrypt: args.encrypt,
    };
    let mut request = Extended { base, more: args.options.0.clone() };
    if args.no_encrypt {
        request.more.clear_text = Some(ClearText::Any);
    }
    let find = || is_member(client)?.then(|| client.call(routes::CHECK_INIT.request(&request))).transpose();
    let outcome =
        create_or_find(args.if_not_exists, || client.call(routes::INIT_CLUSTER.request(&request)), find)?;
    let is_new = matches!(outcome, Outcome::Created(_));
    let cluster = outcome.report("this node is a manager of a cluster already", console.progress)?;
    if is_new && is_public(cluster.manager.ip()) {
        // The cluster is there, whatever becomes of this request.
        encryption::show(client, console.progress).ok();
    }
    let text = match (args.quiet, is_new) {
        (true, _) => format!("{}\n", cluster.join_token),
        (false, true) => cluster_initialized(&cluster),
        (false, false) => join_instructions(&JoinToken {
            role: Role::Worker,
            token: cluster.join_token,
            manager: cluster.manager,
        }),
    };
    console.print(&text)
}

pub(in crate::commands) fn cluster_initialized(cluster: &ClusterInitialized) -> String {
    let ClusterInitialized { node, join_token, manager, recovery } = cluster;
    let recovery = recovery.as_ref().map(self::recovery).unwrap_or_default();
    format!(
        "Cluster initialized: this node ({node}) is its manager.\n\n{recovery}\
         To add a worker, run this command on the new node:\n\n    {}\n\n\
         To add a manager, run \"overlayctl cluster join-token manager\" and follow the instructions.\n",
        join_command(join_token, *manager)
    )
}

fn recovery(RecoveryReport { recovered, removed, unrecovered }: &RecoveryReport) -> String {
    let lists = [
        ("Recovered from the nodes", recovered),
        ("Left out, because it was removed since", removed),
        ("Not recovered", unrecovered),
    ];
    let lists = lists.into_iter().filter(|(_, lines)| !lines.is_empty());
    let lists: String = lists.map(|(title, lines)| list(title, lines) + "\n").collect();
    lists + "Both join tokens are new. Give the one below to the hosts that join by themselves.\n\n"
}

#[derive(Debug, Args)]
pub(crate) struct JoinTokenArgs {
    /// Role of the nodes that join with the token
    #[arg(value_name = "ROLE", ignore_case = true, value_parser = words::<Role>(Role::VALUES))]
    role: Role,
    /// Replace the token first; nodes can no longer join with the old one
    #[arg(long)]
    rotate: bool,
    /// Print only the token
    #[arg(short, long)]
    quiet: bool,
}

pub(super) const JOIN_TOKEN_EXAMPLES: &str = "\
Examples:
  overlayctl cluster join-token worker
  overlayctl cluster join-token --rotate manager
  ssh web-2 overlayctl cluster join --token $(overlayctl cluster join-token -q worker) 10.0.0.1";

pub(super) fn join_token(client: &Client, args: &JoinTokenArgs, out: &mut dyn Write) -> Result<(), Error> {
    let request = JoinTokenQuery { role: args.role, rotate: args.rotate };
    let token = client.call(routes::JOIN_TOKEN.request(&request))?;
    let text = if args.quiet { format!("{}\n", token.token) } else { join_instructions(&token) };
    Ok(out.write_all(text.as_bytes())?)
}

pub(in crate::commands) fn join_instructions(token: &JoinToken) -> String {
    let JoinToken { role, token, manager } = token;
    format!("To add a {role}, run this command on the new node:\n\n    {}\n", join_command(token, *manager))
}

fn join_command(token: &str, manager: SocketAddr) -> String {
    format!("overlayctl cluster join --token {token} {}", for_shell(manager))
}

#[derive(Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if this node has endpoints or a project's data, is a manager, or cannot reach a manager
    #[arg(short, long)]
    force: bool,
}

pub(super) const LEAVE_EXAMPLES: &str = "\
Examples:
  overlayctl cluster leave
  overlayctl cluster leave --force";

pub(super) fn leave(client: &Client, args: &LeaveArgs, out: &mut dyn Write) -> Result<(), Error> {
    let left = client.call(routes::LEAVE_CLUSTER.request(&ClusterLeave { force: args.force }))?;
    Ok(out.write_all(cluster_left(&left).as_bytes())?)
}

pub(in crate::commands) fn cluster_left(left: &ClusterLeft) -> String {
    if left.only_locally {
        return format!(
            "This host has deleted its state of node {}, and can join as a new node.\n\
             The cluster still has that node, because this host may be a clone of it.\n",
            left.node
        );
    }
    let mut text = format!("This node ({}) left its cluster.\n", left.node);
    if let Some(cause) = &left.still_listed {
        text += &format!(
            "The managers still list this node, because it could not notify them: {cause}\n\
             Run \"overlayctl node rm --force {}\" on a manager.\n",
            left.node
        );
    }
    text
}

#[derive(Debug, Args)]
pub(crate) struct SetAddressArgs {
    /// New address of this node for the other nodes [default: source address towards a manager]
    #[arg(long, value_name = "IP|INTERFACE")]
    advertise_addr: Option<HostAddress>,
    /// Address of an interface of this node, if a router or a cloud translates the advertised address to it
    #[arg(long, value_name = "IP|INTERFACE")]
    listen_addr: Option<HostAddress>,
    /// Address or DNS name of a manager, if the managers have new addresses too
    #[arg(long, value_name = "ADDR[:PORT]")]
    manager: Option<ManagerHost>,
}

pub(super) const SET_ADDRESS_EXAMPLES: &str = "\
Examples:
  overlayctl cluster set-address
  overlayctl cluster set-address --advertise-addr 10.0.0.7
  overlayctl cluster set-address --manager 10.1.0.1";

pub(super) fn set_address(client: &Client, args: &SetAddressArgs, out: &mut dyn Write) -> Result<(), Error> {
    let manager = args.manager.as_ref().map(|manager| manager_address(client, manager)).transpose()?;
    let (advertise_addr, listen_addr) =
        addresses(client, [&args.advertise_addr, &args.listen_addr], manager.map(|it| it.ip()))?;
    let request = ClusterSetAddress { advertise_addr, listen_addr, manager };
    let ClusterAddressSet { node, addr } = client.call(routes::SET_ADDRESS.request(&request))?;
    Ok(writeln!(out, "This node ({node}) has the address {addr}.")?)
}

/// The addresses to advertise and to listen on. The agent looks interfaces up, since it may be in another namespace.
pub(super) fn addresses(
    client: &Client,
    [advertise, listen]: [&Option<HostAddress>; 2],
    peer: Option<IpAddr>,
) -> Result<(Option<IpAddr>, Option<IpAddr>), Error> {
    let resolve = |address: &Option<HostAddress>, peer| {
        let ask = |address: &HostAddress| {
            client.call(routes::FIND_ADDRESS.request(&AddressQuery { address: address.clone(), peer }))
        };
        address.as_ref().map(|address| address.as_ip().map_or_else(|| ask(address), Ok)).transpose()
    };
    let advertise = resolve(advertise, peer)?;
    // Docker's default is 0.0.0.0:2377.
    Ok((advertise, resolve(listen, advertise.or(peer))?.filter(|listen: &IpAddr| !listen.is_unspecified())))
}

/// The agent looks a name up, too.
pub(super) fn manager_address(client: &Client, manager: &ManagerHost) -> Result<SocketAddr, Error> {
    match manager {
        ManagerHost::Address(address) => Ok(*address),
        name => Ok(client.call(routes::FIND_MANAGER.request(&ManagerQuery::new(name.clone())))?.0),
    }
}

pub(super) fn is_member(client: &Client) -> Result<bool, Error> {
    Ok(client.call(routes::STATUS.request())?.node.is_some())
}
