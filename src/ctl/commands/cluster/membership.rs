//! `overlayctl cluster …`

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::thread;
use std::time::Duration;

use overlay_api::model::{PortRange, Role};
use overlay_api::{
    Backup, ClusterAddressSet, ClusterInit, ClusterInitialized, ClusterJoin, ClusterJoined, ClusterLeave,
    ClusterLeft, ClusterRestore, ClusterSetAddress, ClusterSettings, ClusterUpdate, EncryptionState,
    JoinToken, JoinTokenQuery, Rotation, Status,
};

use super::existing::{Outcome, create_or_find};
use super::{encryption, enter};
use crate::args::{
    BackupArgs, ClusterUpdateArgs, InitArgs, JoinArgs, JoinTokenArgs, LeaveArgs, RestoreArgs, RotateArgs,
    SetAddressArgs,
};
use crate::client::Client;
use crate::error::Error;
use crate::render;

/// The time between two requests for the progress of a rotation.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn init(
    client: &Client,
    args: &InitArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let (advertise_addr, listen_addr) =
        enter::addresses(client, [&args.advertise_addr, &args.listen_addr], None)?;
    let request = ClusterInit {
        advertise_addr,
        listen_addr,
        cert_lifetime: args.cert_lifetime,
        force_new_cluster: args.force_new_cluster,
        encrypt: args.encrypt,
    };
    let post = |path| client.post::<ClusterInitialized>(&["cluster", path], &request);
    let find = || enter::is_member(client)?.then(|| post("check-init")).transpose();
    let outcome = create_or_find(args.if_not_exists, || post("init"), find)?;
    let is_new = matches!(outcome, Outcome::Created(_));
    let cluster = outcome.report("this node is a manager of a cluster already", progress)?;
    if is_new && !args.encrypt && !args.force_new_cluster {
        encryption::warn_if_public(cluster.manager.ip(), progress)?;
    }
    let text = match (args.quiet, is_new) {
        (true, _) => format!("{}\n", cluster.join_token),
        (false, true) => render::cluster_initialized(&cluster),
        (false, false) => render::join_token(&JoinToken {
            role: Role::Worker,
            token: cluster.join_token,
            manager: cluster.manager,
        }),
    };
    Ok(out.write_all(text.as_bytes())?)
}

pub(super) fn join(
    client: &Client,
    args: &JoinArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let (token, manager) = (enter::token(args)?, args.manager.0);
    let (advertise_addr, listen_addr) =
        enter::addresses(client, [&args.advertise_addr, &args.listen_addr], Some(manager.ip()))?;
    let request = ClusterJoin { token, manager, advertise_addr, listen_addr };
    let post = |path| client.post::<ClusterJoined>(&["cluster", path], &request);
    let find = || enter::is_member(client)?.then(|| post("check-join")).transpose();
    match create_or_find(args.if_not_exists, || post("join"), find)? {
        Outcome::Created(cluster) => {
            // The node has joined, whatever becomes of this request.
            if let Ok(Status { encryption: EncryptionState::Off, underlay: Some(own), .. }) =
                client.get(&["status"])
                && request.listen_addr.is_none()
            {
                encryption::warn_if_behind_nat(own.vtep, manager.ip(), progress)?;
            }
            Ok(out.write_all(render::cluster_joined(&cluster).as_bytes())?)
        }
        Outcome::Found(cluster) => {
            let found = format!("this node is in the cluster already, as a {}", cluster.role);
            Outcome::Found(()).report(&found, progress)
        }
    }
}

pub(super) fn join_token(client: &Client, args: &JoinTokenArgs, out: &mut dyn Write) -> Result<(), Error> {
    let request = JoinTokenQuery { role: args.role, rotate: args.rotate };
    let token: JoinToken = client.post(&["cluster", "join-token"], &request)?;
    let text = if args.quiet { format!("{}\n", token.token) } else { render::join_token(&token) };
    Ok(out.write_all(text.as_bytes())?)
}

pub(super) fn leave(client: &Client, args: &LeaveArgs, out: &mut dyn Write) -> Result<(), Error> {
    let left: ClusterLeft = client.post(&["cluster", "leave"], &ClusterLeave { force: args.force })?;
    Ok(out.write_all(render::cluster_left(&left).as_bytes())?)
}

pub(super) fn set_address(client: &Client, args: &SetAddressArgs, out: &mut dyn Write) -> Result<(), Error> {
    let manager = args.manager.as_ref().map(|manager| manager.0);
    let (advertise_addr, listen_addr) =
        enter::addresses(client, [&args.advertise_addr, &args.listen_addr], manager.map(|it| it.ip()))?;
    let request = ClusterSetAddress { advertise_addr, listen_addr, manager };
    let ClusterAddressSet { node, addr } = client.post(&["cluster", "set-address"], &request)?;
    Ok(writeln!(out, "This node ({node}) has the address {addr}.")?)
}

pub(super) fn update(client: &Client, args: &ClusterUpdateArgs, out: &mut dyn Write) -> Result<(), Error> {
    let request = ClusterUpdate { worker_ports: args.worker_ports.clone().map(|ports| ports.0) };
    let ClusterSettings { worker_ports } = client.post(&["cluster", "update"], &request)?;
    Ok(writeln!(out, "Workers may publish these ports: {}", PortRange::describe(worker_ports.as_deref()))?)
}

/// Starts a rotation of the certificate authority (`ca`) or of the gossip key (`key`), and waits for its end.
pub(super) fn rotate(
    client: &Client,
    key: &str,
    args: RotateArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let mut rotation: Rotation = client.post(&["cluster", key], &serde_json::json!({}))?;
    let mut reported = Vec::new();
    while rotation.under_way && !args.detach {
        if rotation.waiting_for != reported {
            writeln!(progress, "waiting for {}", rotation.waiting_for.join(", "))?;
            reported.clone_from(&rotation.waiting_for);
        }
        thread::sleep(POLL_INTERVAL);
        rotation = client.get(&["cluster", key])?;
    }
    Ok(writeln!(out, "{}", rotation.newest)?)
}

pub(super) fn backup(client: &Client, args: &BackupArgs, out: &mut dyn Write) -> Result<(), Error> {
    let backup: Backup = client.get(&["cluster", "backup"])?;
    let file = &args.file;
    write_private(file, render::json(&backup)?.as_bytes())
        .map_err(|source| Error::File { file: file.clone(), source })?;
    Ok(writeln!(out, "{}", file.display())?)
}

/// Creates a file that only its owner can read. Fails if the file exists.
fn write_private(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
    file.write_all(bytes)?;
    file.sync_all()
}

pub(super) fn restore(client: &Client, args: &RestoreArgs, out: &mut dyn Write) -> Result<(), Error> {
    let file = &args.file;
    let text = std::fs::read(file).map_err(|source| Error::File { file: file.clone(), source })?;
    // Editors on Windows add a byte order mark.
    let backup: Backup = serde_json::from_slice(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text))
        .map_err(|error| Error::InvalidBackup { file: file.clone(), cause: error.to_string() })?;
    let (advertise_addr, listen_addr) =
        enter::addresses(client, [&args.advertise_addr, &args.listen_addr], None)?;
    let request = ClusterRestore { backup, advertise_addr, listen_addr };
    let cluster: ClusterInitialized = client.post(&["cluster", "restore"], &request)?;
    Ok(out.write_all(render::cluster_initialized(&cluster).as_bytes())?)
}
