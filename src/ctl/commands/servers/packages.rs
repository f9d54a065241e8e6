//! Finds the packages on this machine. A server reads each one that is needed, since this machine may lack the tools for that.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

use overlay_api::text::{Hinted, list};
use overlay_deploy::servers::{PackageKind, Packages, Server};

use super::login::Login;
use crate::error::Error;
use crate::files;

/// Where `make package` and `make release` put the packages. The folder of this program follows.
const FOLDERS: [&str; 5] =
    [".", "target/package", "target/package-amd64", "target/package-arm64", "target/release-page"];

/// The files that may be packages.
pub(super) struct Candidates {
    /// Where they were looked for, as the user reads it.
    places: String,
    files: Vec<PathBuf>,
}

impl Candidates {
    /// Looks at the files and folders of `--package`, or else into the usual folders.
    pub(super) fn find(named: &[PathBuf]) -> Result<Self, Error> {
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
        Ok(Self { places: list(&Vec::from_iter(places.iter().map(|place| place.display())), 10), files })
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
            writeln!(progress, "looking for {kind} in {}", self.places)?;
            let package = match kind.choose(&self.files) {
                None => Err(Hinted::new(format!("{kind} is not in {}", self.places), kind.hint())),
                Some(file) => match login.step(&["inspect".into(), kind.format.word().into()], Some(file))? {
                    Ok(description) => kind.identify(file, &description),
                    Err(cause) => {
                        Err(Hinted::new(format!("cannot read {}: {cause}", file.display()), kind.hint()))
                    }
                },
            };
            packages.0.insert(kind, package);
        }
        Ok(packages)
    }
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
