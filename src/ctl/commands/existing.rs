//! Finds what exists already, for `--if-not-exists` and `export`.

use std::io::Write;

use overlay_api::routes;
use overlay_core::cluster::intent::Intent;

use crate::client::Client;
use crate::error::Error;

/// Whether a command has made something, or has found it.
pub(super) enum Outcome<T> {
    Created(T),
    Found(T),
}

/// Calls `create`, unless `if_not_exists` is set and `find` finds the thing. `find` fails if it is not as requested.
pub(super) fn create_or_find<T>(
    if_not_exists: bool,
    create: impl FnOnce() -> Result<T, Error>,
    find: impl Fn() -> Result<Option<T>, Error>,
) -> Result<Outcome<T>, Error> {
    if !if_not_exists {
        return create().map(Outcome::Created);
    }
    if let Some(found) = find()? {
        return Ok(Outcome::Found(found));
    }
    match create() {
        // Another host may have been faster.
        Err(error) if error.is_conflict() => find()?.map(Outcome::Found).ok_or(error),
        created => created.map(Outcome::Created),
    }
}

impl<T> Outcome<T> {
    /// Returns the thing. If it was there, this says so. Playbooks look for the start of this line.
    pub(super) fn report(self, found: &str, progress: &mut dyn Write) -> Result<T, Error> {
        match self {
            Self::Created(thing) => Ok(thing),
            Self::Found(thing) => {
                writeln!(progress, "unchanged: {found}")?;
                Ok(thing)
            }
        }
    }
}

/// An intent that has only the cluster's networks and services.
pub(super) fn objects(client: &Client) -> Result<Intent, Error> {
    // A network is older than its services, so this order finds the networks of all of them.
    let services = client.call(routes::LIST_SERVICES.request())?;
    let networks = client.call(routes::LIST_NETWORKS.request())?;
    Ok(Intent {
        networks: networks.into_iter().map(|network| (network.id, network.into())).collect(),
        services: services.into_iter().map(|row| (row.service.id, row.service.into())).collect(),
        ..Intent::default()
    })
}
