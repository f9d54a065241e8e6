//! `overlayctl cluster …`

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use overlay_api::model::{HostAddress, ManagerAddress, PortRange, Role, Seconds};

use super::service::words;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create a cluster with this node as its manager
    ///
    /// Prints the command that adds another node. It contains a secret token, which allows anyone to join the cluster.
    #[command(after_help = INIT_EXAMPLES)]
    Init(InitArgs),
    /// Join this node to a cluster
    ///
    /// Requires a token. To get one, run "overlayctl cluster join-token" on a manager. The token determines whether the
    /// node becomes a worker or a manager.
    #[command(after_help = JOIN_EXAMPLES)]
    Join(JoinArgs),
    /// Print the command that adds a worker or a manager
    ///
    /// Run this on a manager. The command contains a secret token, which allows anyone to join the cluster.
    #[command(after_help = JOIN_TOKEN_EXAMPLES)]
    JoinToken(JoinTokenArgs),
    /// Remove this node from its cluster
    ///
    /// Deletes the agent's devices on this node and detaches its BPF programs. Demote a manager before it leaves.
    #[command(after_help = LEAVE_EXAMPLES)]
    Leave(LeaveArgs),
    /// Give this node another address
    ///
    /// The node keeps its id, its role and its endpoints. Do not run this on a clone of a node.
    #[command(after_help = SET_ADDRESS_EXAMPLES)]
    SetAddress(SetAddressArgs),
    /// Turn the encryption of packets between the nodes on or off, or show its state
    ///
    /// Turn it on or off on a manager. Connections stay open. Each step waits for all nodes: start a node that is down, or
    /// remove it. The change goes on if you interrupt the command.
    #[command(after_help = ENCRYPTION_EXAMPLES)]
    Encryption(EncryptionArgs),
    /// Change settings of the cluster
    ///
    /// Run this on a manager. "overlayctl status" shows the settings that you have changed.
    #[command(after_help = UPDATE_EXAMPLES)]
    Update(ClusterUpdateArgs),
    /// Replace the certificate authority (CA) of the cluster
    #[command(subcommand, disable_help_subcommand = true)]
    Ca(CaCommand),
    /// Replace the key that encrypts the gossip between the nodes
    #[command(subcommand, disable_help_subcommand = true)]
    Key(KeyCommand),
    /// Save the complete state of the managers to a file
    ///
    /// Run this on a manager. The file contains the secrets of the cluster. Only its owner can read it.
    #[command(after_help = BACKUP_EXAMPLES)]
    Backup(BackupArgs),
    /// Restore a cluster from a backup, with this node as its only manager
    ///
    /// Use this if a cluster has lost all of its managers. Run it on a node of that cluster, or on a host that is in no
    /// cluster. The other nodes find this one by themselves.
    #[command(after_help = RESTORE_EXAMPLES)]
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Address of this node for the other nodes [default: source address of the default route]
    #[arg(long, value_name = "IP|INTERFACE")]
    pub(crate) advertise_addr: Option<HostAddress>,
    /// Address of an interface of this node, if a router or a cloud translates the advertised address to it
    #[arg(long, value_name = "IP|INTERFACE")]
    pub(crate) listen_addr: Option<HostAddress>,
    /// Lifetime of the nodes' certificates, at least 1m; renewal is automatic [default: 2160h]
    #[arg(long, alias = "cert-expiry", value_name = "TIME")]
    pub(crate) cert_lifetime: Option<Seconds>,
    /// Encrypt all packets between the nodes, with WireGuard
    #[arg(long)]
    pub(crate) encrypt: bool,
    /// Make this manager the only manager of its existing cluster. Use this only if the majority of the managers is
    /// permanently lost. Managers that come back become workers
    #[arg(long, conflicts_with_all = ["advertise_addr", "cert_lifetime", "encrypt"])]
    pub(crate) force_new_cluster: bool,
    /// Succeed if this node is a manager already, with the addresses and the lifetime that you give
    #[arg(long, conflicts_with = "force_new_cluster")]
    pub(crate) if_not_exists: bool,
    /// Print only the join token
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

const INIT_EXAMPLES: &str = "\
Examples:
  overlayctl cluster init
  overlayctl cluster init --encrypt
  overlayctl cluster init --advertise-addr 10.0.0.1
  overlayctl cluster init --advertise-addr eth0 --if-not-exists
  overlayctl cluster init --advertise-addr 203.0.113.1 --listen-addr 10.0.0.1
  TOKEN=$(overlayctl cluster init -q)

  If the majority of the managers is permanently lost, on a remaining manager:
  overlayctl cluster init --force-new-cluster";

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Join token that "overlayctl cluster join-token" printed, or "-" for the standard input
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), required_unless_present = "token_file")]
    pub(crate) token: Option<String>,
    /// File with the token, or "-" for the standard input; other users of this host can see a command line
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub(crate) token_file: Option<PathBuf>,
    /// Succeed if this node is in the token's cluster already, with the addresses that you give
    #[arg(long)]
    pub(crate) if_not_exists: bool,
    /// Address of a manager; the default port is 2377, and an IPv6 address must be in brackets
    #[arg(value_name = "ADDR[:PORT]")]
    pub(crate) manager: ManagerAddress,
    /// Address of this node for the other nodes [default: source address towards the manager]
    #[arg(long, value_name = "IP|INTERFACE")]
    pub(crate) advertise_addr: Option<HostAddress>,
    /// Address of an interface of this node, if a router or a cloud translates the advertised address to it
    #[arg(long, value_name = "IP|INTERFACE")]
    pub(crate) listen_addr: Option<HostAddress>,
}

const JOIN_EXAMPLES: &str = "\
Examples:
  overlayctl cluster join --token TOKEN 10.0.0.1
  overlayctl cluster join --token TOKEN '[fd00::1]:2377'
  overlayctl cluster join --token-file /etc/overlay/join-token --if-not-exists 10.0.0.1";

#[derive(Debug, Args)]
pub(crate) struct JoinTokenArgs {
    /// Role of the nodes that join with the token
    #[arg(value_name = "ROLE", ignore_case = true, value_parser = words::<Role>(Role::VALUES))]
    pub(crate) role: Role,
    /// Replace the token first; nodes can no longer join with the old one
    #[arg(long)]
    pub(crate) rotate: bool,
    /// Print only the token
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

const JOIN_TOKEN_EXAMPLES: &str = "\
Examples:
  overlayctl cluster join-token worker
  overlayctl cluster join-token --rotate manager
  ssh web-2 overlayctl cluster join --token $(overlayctl cluster join-token -q worker) 10.0.0.1";

#[derive(Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if this node has endpoints, is a manager, or cannot reach a manager
    #[arg(short, long)]
    pub(crate) force: bool,
}

const LEAVE_EXAMPLES: &str = "\
Examples:
  overlayctl cluster leave
  overlayctl cluster leave --force";

#[derive(Debug, Args)]
pub(crate) struct SetAddressArgs {
    /// New address of this node for the other nodes [default: source address towards a manager]
    #[arg(long, value_name = "IP|INTERFACE")]
    pub(crate) advertise_addr: Option<HostAddress>,
    /// Address of an interface of this node, if a router or a cloud translates the advertised address to it
    #[arg(long, value_name = "IP|INTERFACE")]
    pub(crate) listen_addr: Option<HostAddress>,
    /// Address of a manager, if the managers have new addresses too
    #[arg(long, value_name = "ADDR[:PORT]")]
    pub(crate) manager: Option<ManagerAddress>,
}

const SET_ADDRESS_EXAMPLES: &str = "\
Examples:
  overlayctl cluster set-address
  overlayctl cluster set-address --advertise-addr 10.0.0.7
  overlayctl cluster set-address --manager 10.1.0.1";

#[derive(Debug, Args)]
pub(crate) struct EncryptionArgs {
    /// New state [default: show the current one]
    #[arg(value_name = "STATE", ignore_case = true)]
    pub(crate) state: Option<Switch>,
    /// Do not wait for the end of the change
    #[arg(short, long, requires = "state")]
    pub(crate) detach: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

const ENCRYPTION_EXAMPLES: &str = "\
Examples:
  overlayctl cluster encryption
  overlayctl cluster encryption on
  overlayctl cluster encryption off --detach";

#[derive(Debug, Args)]
#[group(required = true)]
pub(crate) struct ClusterUpdateArgs {
    /// Ports that workers may publish, for TCP and UDP: ports and ranges with commas, "all" or "none". Ports that are
    /// published already stay open
    #[arg(long, value_name = "PORTS", value_parser = allowed_ports)]
    pub(crate) worker_ports: Option<AllowedPorts>,
}

/// The value of one flag. Clap would take a plain `Vec` for a flag that is repeated.
#[derive(Debug, Clone)]
pub(crate) struct AllowedPorts(pub(crate) Vec<PortRange>);

fn allowed_ports(text: &str) -> Result<AllowedPorts, String> {
    let ports = match text.trim().to_ascii_lowercase().as_str() {
        "all" => Ok(vec![PortRange::ALL]),
        "none" => Ok(Vec::new()),
        list => list.split(',').map(|ports| ports.trim().parse()).collect(),
    };
    ports
        .map(AllowedPorts)
        .map_err(|error| format!("{error}\nhint: write a list such as 80,8000-8999, all or none"))
}

const UPDATE_EXAMPLES: &str = "\
Examples:
  overlayctl cluster update --worker-ports 80,443,8000-8999
  overlayctl cluster update --worker-ports none
  overlayctl cluster update --worker-ports all";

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
    pub(crate) detach: bool,
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// File to create; an existing file is not overwritten
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
}

const BACKUP_EXAMPLES: &str = "\
Examples:
  overlayctl cluster backup /root/overlay-$(date +%F).json";

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// File that "overlayctl cluster backup" wrote
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Address of this node for the other nodes [default: source address of the default route]
    #[arg(long, value_name = "IP|INTERFACE")]
    pub(crate) advertise_addr: Option<HostAddress>,
    /// Address of an interface of this node, if a router or a cloud translates the advertised address to it
    #[arg(long, value_name = "IP|INTERFACE")]
    pub(crate) listen_addr: Option<HostAddress>,
}

const RESTORE_EXAMPLES: &str = "\
Changes since the backup are recovered from the nodes that answer. The command prints
what came back, and what did not.

Examples:
  overlayctl cluster restore /root/overlay-2026-01-31.json
  overlayctl cluster restore /root/overlay-2026-01-31.json --advertise-addr 10.0.0.1";
