//! `overlayctl cluster …`: the list of its commands, and the rotations.

mod backup;
pub(super) mod encryption;
pub(super) mod join;
pub(super) mod membership;
pub(super) mod options;
mod takeover;

use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use overlay_api::http::{Empty, Json, Route};
use overlay_api::{Rotation, routes};
use overlay_core::cluster::awaited;

use super::servers;
use crate::client::Client;
use crate::error::Error;
use crate::output::{Console, printable};

/// The time between two requests for the progress of a rotation.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A rotation that waits longer for the same nodes gets a hint.
const USUAL_STEP: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Install Docker and Overlay on servers, and make a cluster of them
    ///
    /// Run this on your own machine. It logs in by SSH, as root or as a user with sudo, checks each server, prints its plan,
    /// and asks. It changes no server if one fails a check. The first three servers become managers. This machine
    /// remembers the cluster. You can interrupt the command, and run it again.
    #[command(after_help = servers::CREATE_EXAMPLES)]
    Create(servers::CreateArgs),
    /// Create a cluster with this node as its manager
    ///
    /// Prints the command that adds another node. It contains a secret token, which allows anyone to join the cluster.
    #[command(after_help = membership::INIT_EXAMPLES)]
    Init(membership::InitArgs),
    /// Join this node to a cluster
    ///
    /// Requires a token. To get one, run "overlayctl cluster join-token" on a manager. The token determines whether the
    /// node becomes a worker or a manager.
    #[command(after_help = join::JOIN_EXAMPLES)]
    Join(join::JoinArgs),
    /// Print the command that adds a worker or a manager
    ///
    /// Run this on a manager. The command contains a secret token, which allows anyone to join the cluster.
    #[command(after_help = membership::JOIN_TOKEN_EXAMPLES)]
    JoinToken(membership::JoinTokenArgs),
    /// Remove this node from its cluster
    ///
    /// Deletes the agent's devices on this node and detaches its BPF programs. Demote a manager before it leaves.
    #[command(after_help = membership::LEAVE_EXAMPLES)]
    Leave(membership::LeaveArgs),
    /// Give this node another address
    ///
    /// The node keeps its id, its role and its endpoints. Do not run this on a clone of a node.
    #[command(after_help = membership::SET_ADDRESS_EXAMPLES)]
    SetAddress(membership::SetAddressArgs),
    /// Turn the encryption of packets between the nodes on or off, or show its state
    ///
    /// Turn it on or off on a manager. Connections stay open. Each step waits for all nodes: start a node that is down, or
    /// remove it. The change goes on if you interrupt the command.
    #[command(after_help = encryption::ENCRYPTION_EXAMPLES)]
    Encryption(encryption::EncryptionArgs),
    /// Change settings of the cluster
    ///
    /// Run this on a manager. "overlayctl status" shows the settings that you have changed.
    #[command(after_help = options::UPDATE_EXAMPLES, mut_group(options::GROUP, |flags| flags.required(true)))]
    Update(options::UpdateArgs),
    /// Replace the certificate authority (CA) of the cluster
    #[command(subcommand, disable_help_subcommand = true)]
    Ca(CaCommand),
    /// Replace the key that encrypts the gossip between the nodes
    #[command(subcommand, disable_help_subcommand = true)]
    Key(KeyCommand),
    /// Save the complete state of the managers to a file
    ///
    /// Run this on a manager. The file contains the secrets of the cluster. Only its owner can read it.
    #[command(after_help = backup::BACKUP_EXAMPLES)]
    Backup(backup::BackupArgs),
    /// Restore a cluster from a backup, with this node as its only manager
    ///
    /// Use this if a cluster has lost all of its managers. Run it on a node of that cluster, or on a host that is in no
    /// cluster. The other nodes find this one by themselves.
    #[command(after_help = backup::RESTORE_EXAMPLES)]
    Restore(backup::RestoreArgs),
    /// Make this worker the only manager, if all managers are lost and there is no backup
    ///
    /// The worker uses its own replica of the cluster's state, and creates a new CA. Each other node must be told to trust
    /// that CA: this command does so over SSH, and prints the command for the nodes that it cannot reach. Containers keep
    /// running. Run it again on the same node for the nodes that were down. It exits with 1 if a worker is not told.
    #[command(after_help = takeover::RECOVER_EXAMPLES)]
    Recover(takeover::RecoverArgs),
    /// Trust the new CA of a recovered cluster, and follow its manager
    ///
    /// "overlayctl cluster recover" prints this command. It gives that manager full power over this node's networks, so take
    /// it from no other source. The node keeps its id and its containers. A former manager becomes a worker.
    #[command(after_help = takeover::TRUST_EXAMPLES)]
    Trust(takeover::TrustArgs),
}

/// `rival` is what would win over a remembered cluster.
pub(crate) fn run(
    client: &Client,
    command: &ClusterCommand,
    rival: Option<&str>,
    console: &mut Console<'_>,
) -> Result<(), Error> {
    match command {
        ClusterCommand::Create(args) => servers::create(args, rival, console.out, console.progress),
        ClusterCommand::Init(args) => membership::init(client, args, console),
        ClusterCommand::Join(args) => join::join(client, args, console),
        ClusterCommand::JoinToken(args) => membership::join_token(client, args, console.out),
        ClusterCommand::Leave(args) => membership::leave(client, args, console.out),
        ClusterCommand::SetAddress(args) => membership::set_address(client, args, console.out),
        ClusterCommand::Encryption(args) => encryption::change(client, args, console),
        ClusterCommand::Update(args) => options::update(client, args, console.out),
        ClusterCommand::Ca(CaCommand::Rotate(args)) => {
            rotate(client, [routes::ROTATE_CA, routes::CA_ROTATION], awaited::WAY_ON, *args, console)
        }
        ClusterCommand::Key(KeyCommand::Rotate(args)) => {
            let hint = "each step continues without them after ten seconds";
            rotate(client, [routes::ROTATE_GOSSIP_KEY, routes::GOSSIP_KEY_ROTATION], hint, *args, console)
        }
        ClusterCommand::Backup(args) => backup::backup(client, args, console.out),
        ClusterCommand::Restore(args) => backup::restore(client, args, console.out),
        ClusterCommand::Recover(args) => takeover::recover(client, *args, console.out),
        ClusterCommand::Trust(args) => takeover::trust(client, args, console.out),
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum CaCommand {
    /// Create a new CA and issue new certificates to all nodes
    ///
    /// Run this on a manager. The nodes trust both CAs until every node has a new certificate. A node that is down
    /// delays the end of the rotation: start it again, or remove it. Existing join tokens become invalid.
    #[command(after_help = CA_EXAMPLES)]
    Rotate(RotateArgs),
}

const CA_EXAMPLES: &str = "\
Examples:
  overlayctl cluster ca rotate
  overlayctl cluster ca rotate --detach";

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create a new key and distribute it to all nodes
    ///
    /// Run this on a manager. The cluster also replaces the key every 12 hours, and when a node is removed.
    #[command(after_help = KEY_EXAMPLES)]
    Rotate(RotateArgs),
}

const KEY_EXAMPLES: &str = "\
Examples:
  overlayctl cluster key rotate
  overlayctl cluster key rotate --detach";

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct RotateArgs {
    /// Do not wait for the end of the rotation
    #[arg(short, long)]
    detach: bool,
}

/// Starts a rotation of the certificate authority or of the gossip key, and waits for its end.
fn rotate(
    client: &Client,
    [start, poll]: [Route<false, Empty, Json<Rotation>>; 2],
    hint: &str,
    args: RotateArgs,
    console: &mut Console<'_>,
) -> Result<(), Error> {
    let mut rotation = match client.call(start.request()) {
        Err(error) if error.is_conflict() && !args.detach => {
            let earlier =
                client.call(poll.request()).ok().filter(|earlier| earlier.under_way).ok_or(error)?;
            writeln!(
                console.progress,
                "warning: an earlier rotation has not ended; waiting for it, and starting no other"
            )?;
            earlier
        }
        started => started?,
    };
    // Nodes that are missing from the start get the hint at once.
    let patience = if rotation.waiting_for.is_empty() { USUAL_STEP } else { Duration::ZERO };
    let mut hint = Some(hint);
    let mut reported = Vec::new();
    let mut reported_at = Instant::now();
    while rotation.under_way {
        if !rotation.waiting_for.is_empty() {
            if rotation.waiting_for != reported {
                writeln!(
                    console.progress,
                    "waiting for {}",
                    printable(&awaited::names(&rotation.waiting_for))
                )?;
                reported.clone_from(&rotation.waiting_for);
                reported_at = Instant::now();
            }
            if reported_at.elapsed() >= patience
                && let Some(hint) = hint.take()
            {
                writeln!(
                    console.progress,
                    "hint: {hint}; `overlayctl doctor` says why a running node is missing"
                )?;
            }
        }
        if args.detach {
            break;
        }
        thread::sleep(POLL_INTERVAL);
        rotation = client.call(poll.request())?;
    }
    Ok(writeln!(console.out, "{}", rotation.newest)?)
}
