//! `overlayctl cluster backup` and `restore`

use std::fs::{File, Permissions};
use std::io::Write;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use clap::Args;
use overlay_api::model::HostAddress;
use overlay_api::text::shorten;
use overlay_api::{Backup, ClusterRestore, routes};
use overlay_core::config::SizeLimit;

use super::membership::{addresses, cluster_initialized};
use crate::client::Client;
use crate::error::{Error, failure};
use crate::files;
use crate::output::json;
use crate::system;

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// File to create, or "-" for the standard output; an existing file is not overwritten
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(super) const BACKUP_EXAMPLES: &str = "\
Examples:
  overlayctl cluster backup /root/overlay-$(date +%F-%H%M%S).json
  overlayctl cluster backup - | gpg --encrypt --recipient ops > overlay.json.gpg";

pub(super) fn backup(client: &Client, args: &BackupArgs, out: &mut dyn Write) -> Result<(), Error> {
    files::refuse_terminal(&args.file, files::SECRET)?;
    let backup = client.call(routes::BACKUP.request())?;
    if files::is_stdout(&args.file) {
        make_stdout_private()?;
    }
    files::write_new(&args.file, out, |target| target.write_all(json(&backup)?.as_bytes()))
}

/// The shell creates the file of a redirection, and its mode depends on the user's umask.
fn make_stdout_private() -> Result<(), Error> {
    let is_shared =
        || system::metadata(std::io::stdout()).is_ok_and(|file| file.is_file() && file.mode() & 0o077 != 0);
    let restrict = || {
        File::from(std::io::stdout().as_fd().try_clone_to_owned()?)
            .set_permissions(Permissions::from_mode(0o600))
    };
    // Some file systems accept the call, and keep no modes.
    if is_shared() && (restrict().is_err() || is_shared()) {
        let cause = "other users can read the file, its mode cannot be changed, and the backup has the secrets of the cluster";
        return Err(failure(cause, "write to a file of your own, on a file system that has modes"));
    }
    Ok(())
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// File that "overlayctl cluster backup" wrote, or "-" for the standard input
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
  overlayctl cluster restore /root/overlay-2026-01-31.json --advertise-addr 10.0.0.1
  gpg --decrypt overlay.json.gpg | overlayctl cluster restore -";

pub(super) fn restore(client: &Client, args: &RestoreArgs, out: &mut dyn Write) -> Result<(), Error> {
    let backup = read(&args.file)?;
    let (advertise_addr, listen_addr) = addresses(client, [&args.advertise_addr, &args.listen_addr], None)?;
    let request = ClusterRestore { backup, advertise_addr, listen_addr };
    let cluster = client.call(routes::RESTORE_CLUSTER.request(&request))?;
    Ok(out.write_all(cluster_initialized(&cluster).as_bytes())?)
}

/// Another kind of file is refused at its first wrong byte.
fn read(file: &Path) -> Result<Backup, Error> {
    let unreadable = |source| files::read_error(file, source);
    let source = files::open(file, SizeLimit::BACKUP).map_err(unreadable)?;
    serde_json::from_reader(source).map_err(|error| match error.is_io() {
        true => unreadable(error.into()),
        false => Error::InvalidBackup { file: files::name(file), cause: shorten(&error.to_string(), 200) },
    })
}
