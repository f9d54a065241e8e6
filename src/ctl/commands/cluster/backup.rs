//! `overlayctl cluster backup` and `restore`

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use overlay_api::model::HostAddress;
use overlay_api::{Backup, ClusterRestore, routes};

use super::membership::{addresses, cluster_initialized};
use crate::client::Client;
use crate::error::Error;
use crate::output::json;

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// File to create; an existing file is not overwritten
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(super) const BACKUP_EXAMPLES: &str = "\
Examples:
  overlayctl cluster backup /root/overlay-$(date +%F).json";

pub(super) fn backup(client: &Client, args: &BackupArgs, out: &mut dyn Write) -> Result<(), Error> {
    let backup = client.call(routes::BACKUP.request())?;
    let file = &args.file;
    write_private(file, json(&backup)?.as_bytes())
        .map_err(|source| Error::File { file: file.clone(), source })?;
    Ok(writeln!(out, "{}", file.display())?)
}

/// Creates a file that only its owner can read. Fails if the file exists.
fn write_private(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
    file.write_all(bytes)?;
    file.sync_all()
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// File that "overlayctl cluster backup" wrote
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Address of this node for the other nodes [default: source address of the default route]
    #[arg(long, value_name = "IP|INTERFACE")]
    advertise_addr: Option<HostAddress>,
    /// Address of an interface of this node, if a router or a cloud translates the advertised address to it
    #[arg(long, value_name = "IP|INTERFACE")]
    listen_addr: Option<HostAddress>,
}

pub(super) const RESTORE_EXAMPLES: &str = "\
Changes since the backup are recovered from the nodes that answer. The command prints
what came back, and what did not.

Examples:
  overlayctl cluster restore /root/overlay-2026-01-31.json
  overlayctl cluster restore /root/overlay-2026-01-31.json --advertise-addr 10.0.0.1";

pub(super) fn restore(client: &Client, args: &RestoreArgs, out: &mut dyn Write) -> Result<(), Error> {
    let file = &args.file;
    let text = std::fs::read(file).map_err(|source| Error::File { file: file.clone(), source })?;
    // Editors on Windows add a byte order mark.
    let backup: Backup = serde_json::from_slice(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text))
        .map_err(|error| Error::InvalidBackup { file: file.clone(), cause: error.to_string() })?;
    let (advertise_addr, listen_addr) = addresses(client, [&args.advertise_addr, &args.listen_addr], None)?;
    let request = ClusterRestore { backup, advertise_addr, listen_addr };
    let cluster = client.call(routes::RESTORE_CLUSTER.request(&request))?;
    Ok(out.write_all(cluster_initialized(&cluster).as_bytes())?)
}
