//! Fetches the packages of this program's own release, with `curl`. No file leaves this module unless it has the digest that the
//! page lists.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use overlay_api::text::Hinted;
use overlay_deploy::compose::sha256;
use overlay_deploy::servers::PackageKind;
use tempfile::TempDir;

use crate::error::{Error, failure};
use crate::output::printable;
use crate::shell::{RunError, process};

/// The address of the release's files. Only `packaging/release` sets it, so a program from a clone has none.
const OWN_URL: Option<&str> = option_env!("OVERLAY_RELEASE_URL");

/// The version of the packages that this program fetches.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

const CHECKSUMS: &str = "SHA256SUMS";

/// A download ends after 30 seconds without progress, however slow the link is.
const CURL_OPTIONS: &str =
    "--fail --silent --show-error --location --globoff --connect-timeout 30 --speed-limit 1 --speed-time 30";

/// A release's page, or a mirror of it.
pub(super) struct ReleasePage {
    url: String,
    downloads: TempDir,
}

impl ReleasePage {
    /// Returns the mirror, or else the page of this program if it was released. Nothing is fetched yet.
    pub(super) fn new(mirror: Option<&str>) -> Result<Option<Self>, Error> {
        let Some(url) = [mirror, OWN_URL].into_iter().flatten().find(|url| !url.is_empty()) else {
            return Ok(None);
        };
        let downloads = TempDir::with_prefix("overlayctl-").map_err(|error| {
            failure(
                format!("cannot make a directory for the packages: {error}"),
                "set TMPDIR to a directory that you can write to",
            )
        })?;
        Ok(Some(Self { url: url.trim_end_matches('/').to_owned(), downloads }))
    }

    /// Downloads a package, and checks its digest. The file lasts as long as `self`.
    pub(super) fn fetch(&self, kind: PackageKind, progress: &mut dyn Write) -> Result<PathBuf, Hinted> {
        let name = kind.released_name();
        let url = &self.url;
        writeln!(progress, "fetching {}/{name}", printable(url)).ok();
        let (_, checksums) = self.download(CHECKSUMS, kind)?;
        let checksums = String::from_utf8_lossy(&checksums);
        let listed = checksums.lines().find_map(|line| line.strip_suffix(&name)?.strip_suffix("  "));
        let listed = listed
            .ok_or_else(|| Hinted::new(format!("{url}/{CHECKSUMS} does not list {name}"), hint(kind)))?;
        let (file, content) = self.download(&name, kind)?;
        if sha256(content) != listed {
            return Err(Hinted::new(
                format!("{url}/{name} does not have the digest that {CHECKSUMS} lists"),
                format!("run this command again; if the error stays, {}", hint(kind)),
            ));
        }
        Ok(file)
    }

    /// Returns the path and the content of a downloaded file.
    fn download(&self, name: &str, kind: PackageKind) -> Result<(PathBuf, Vec<u8>), Hinted> {
        let url = format!("{}/{name}", self.url);
        let file = self.downloads.path().join(name);
        let mut curl = Command::new("curl");
        curl.args(CURL_OPTIONS.split(' ')).arg("--output").arg(&file).args(["--url", &url]);
        if url.starts_with("https:") {
            // The digests are only as trustworthy as their way here.
            curl.args(["--proto-redir", "=https"]);
        }
        let error = |cause: String, fix: &str| {
            Hinted::new(format!("cannot fetch {url}: {cause}"), format!("{fix}, or {}", hint(kind)))
        };
        process::capture(&mut curl, &mut |_| Ok(())).map_err(|cause| match cause {
            RunError::NotStarted(_) => error(cause.to_string(), "install curl on this machine"),
            _ => error(cause.to_string(), "check that this machine can fetch that address"),
        })?;
        let content = fs::read(&file).map_err(|cause| error(cause.to_string(), "run this command again"))?;
        Ok((file, content))
    }
}

/// Returns the two ways around a page that does not deliver.
pub(super) fn hint(kind: PackageKind) -> String {
    let name = kind.released_name();
    format!("name a copy of the files of release {VERSION} with --mirror, or its {name} with --package")
}
