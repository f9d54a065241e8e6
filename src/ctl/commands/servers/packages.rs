//! Finds the packages on this machine, or fetches those of a release. A server reads each one that is needed, since this machine may
//! lack the tools for that.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

use overlay_api::text::{Hinted, list};
use overlay_deploy::servers::{Package, PackageKind, Packages, Server};

use super::login::Login;
use super::plan::PlanArgs;
use super::release_page::{self, ReleasePage};
use crate::error::Error;
use crate::files;

/// Where `make package` puts the packages. The folder of this program follows.
const FOLDERS: [&str; 4] = [".", "target/package", "target/package-amd64", "target/package-arm64"];

/// Where the packages come from.
pub(super) enum Candidates {
    /// The files that may be packages, and the places of the search as the user reads them.
    Local { places: String, files: Vec<PathBuf> },
    /// The packages of this program's version. A file that happens to be in the current directory does not replace them.
    Released(ReleasePage),
}

impl Candidates {
    /// Takes the files and folders of `--package`, or else the release's page, or else the usual folders.
    pub(super) fn find(args: &PlanArgs) -> Result<Self, Error> {
        let named = &args.packages;
        if named.is_empty()
            && let Some(page) = ReleasePage::new(args.mirror.as_deref())?
        {
            return Ok(Self::Released(page));
        }
        let beside = env::current_exe().ok().and_then(|program| Some(program.parent()?.to_owned()));
        let usual = Vec::from_iter(FOLDERS.iter().map(PathBuf::from).chain(beside));
        let places = if named.is_empty() { &usual } else { named };
        let mut files = Vec::new();
        for place in places {
            match packages_at(place) {
                Ok(found) => files.extend(found),
                Err(_) if named.is_empty() => {}
                Err(error) => return Err(files::read_error(place, error)),
            }
        }
        let places = list(&Vec::from_iter(places.iter().map(|place| place.display())), 10);
        Ok(Self::Local { places, files })
    }

    /// The package of each kind that these servers need.
    pub(super) fn for_servers<'a>(
        &self,
        servers: impl Iterator<Item = (&'a Login, &'a Server)>,
        progress: &mut dyn Write,
    ) -> Result<Packages, Error> {
        let mut packages = Packages::default();
        for (login, server) in servers {
            let Some(kind) =
                PackageKind::for_server(&server.survey).ok().filter(|it| !packages.0.contains_key(it))
            else {
                continue;
            };
            let package = match self {
                Self::Local { places, files } => {
                    writeln!(progress, "looking for {kind} in {places}")?;
                    match kind.choose(files) {
                        Some(file) => inspect(login, kind, file)?,
                        None => Err(Hinted::new(format!("{kind} is not in {places}"), kind.hint())),
                    }
                }
                Self::Released(page) => match page.fetch(kind, progress) {
                    Ok(file) => inspect(login, kind, &file)?
                        .map_err(|error| error.cause)
                        .and_then(|package| package.require_release(release_page::VERSION))
                        .map_err(|cause| Hinted::new(cause, release_page::hint(kind))),
                    Err(error) => Err(error),
                },
            };
            packages.0.insert(kind, package);
        }
        Ok(packages)
    }
}

/// Lets a server read a file. The outer error is one of SSH, and the inner one says why the file is no such package.
fn inspect(login: &Login, kind: PackageKind, file: &Path) -> Result<Result<Package, Hinted>, Error> {
    Ok(match login.step(&["inspect".into(), kind.format.word().into()], Some(file))? {
        Ok(description) => kind.identify(file, &description),
        Err(cause) => Err(Hinted::new(format!("cannot read {}: {cause}", file.display()), kind.hint())),
    })
}

/// The file itself, or the files of a folder whose names are those of Overlay's packages.
fn packages_at(place: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !fs::metadata(place)?.is_dir() {
        return Ok(vec![place.to_owned()]);
    }
    let entries = fs::read_dir(place)?.collect::<Result<Vec<_>, _>>()?;
    let ours = entries.iter().filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"overlayd"));
    let mut files = Vec::from_iter(ours.map(|entry| entry.path()));
    files.sort();
    Ok(files)
}
