//! Which file a server installs.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use overlay_api::text::Hinted;

use super::survey::{Survey, numbers};

/// What Debian and what the kernel call each architecture that has packages.
const ARCHITECTURES: [[&str; 2]; 2] = [["amd64", "x86_64"], ["arm64", "aarch64"]];

/// The kinds of files that `make package` builds for a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PackageFormat {
    /// For Debian and Ubuntu.
    Deb,
    /// For Fedora, RHEL and its kin.
    Rpm,
    /// For all others.
    Archive,
}

impl PackageFormat {
    /// What the scripts call the format.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Deb => "deb",
            Self::Rpm => "rpm",
            Self::Archive => "archive",
        }
    }

    const fn suffix(self) -> &'static str {
        match self {
            Self::Deb => ".deb",
            Self::Rpm => ".rpm",
            Self::Archive => ".tar.gz",
        }
    }

    /// The format of the server's distribution.
    pub(super) fn native_to(survey: &Survey) -> Self {
        if survey.is_like("debian") || survey.is_like("ubuntu") {
            Self::Deb
        } else if survey.is_like("fedora") || survey.is_like("rhel") {
            Self::Rpm
        } else {
            Self::Archive
        }
    }
}

/// The package that a server has.
#[derive(Debug)]
pub(super) struct Installed<'a> {
    pub(super) format: PackageFormat,
    pub(super) version: &'a str,
    /// Whether the package manager has finished its work.
    pub(super) is_complete: bool,
}

impl<'a> Installed<'a> {
    pub(super) fn on(survey: &'a Survey) -> Option<Self> {
        // rpm lists both versions of an upgrade that was cut off.
        let words = Vec::from_iter(survey.words("package"));
        let [ref former @ .., format, version, state] = words[..] else { return None };
        let formats = [PackageFormat::Deb, PackageFormat::Rpm, PackageFormat::Archive];
        let format = formats.into_iter().find(|it| it.word() == format)?;
        Some(Self { format, version, is_complete: state == "installed" && former.is_empty() })
    }
}

/// A format and an architecture.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PackageKind {
    /// The format in which the server has the agent, or else that of its distribution.
    pub format: PackageFormat,
    architecture: [&'static str; 2],
}

impl PackageKind {
    /// The kind that a server needs.
    ///
    /// # Errors
    /// There are no packages for its processor.
    pub fn for_server(survey: &Survey) -> Result<Self, Hinted> {
        let processor = survey.text("processor");
        let architecture = ARCHITECTURES.into_iter().find(|names| names.contains(&processor.as_str()));
        let architecture = architecture.ok_or_else(|| {
            Hinted::new(format!("its processor is {processor}"), "use a server with x86-64 or arm64")
        })?;
        let format = Installed::on(survey).map_or_else(|| PackageFormat::native_to(survey), |it| it.format);
        Ok(Self { format, architecture })
    }

    /// The name of the package on a release's page.
    pub fn released_name(self) -> String {
        format!("overlayd_{}{}", self.architecture[0], self.format.suffix())
    }

    /// The file with the highest version in its name, and of equal ones the first. A name need not say the architecture, and
    /// one without a version comes last.
    pub fn choose(self, files: &[PathBuf]) -> Option<&PathBuf> {
        let name = |file: &Path| file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let is_foreign = |name: &str| {
            ARCHITECTURES.iter().filter(|it| **it != self.architecture).flatten().any(|it| name.contains(it))
        };
        let fits = |name: &str| name.ends_with(self.format.suffix()) && !is_foreign(name);
        let [debian, kernel] = self.architecture;
        let version = |file: &Path| numbers(&name(file).replace(debian, "").replace(kernel, ""));
        files.iter().rev().filter(|file| fits(&name(file))).max_by_key(|file| version(file))
    }

    /// The package in `file`, of which a server has printed `description`: its name, architecture and version.
    ///
    /// # Errors
    /// The file has another program, or is for another architecture.
    pub fn identify(self, file: &Path, description: &str) -> Result<Package, Hinted> {
        match Vec::from_iter(description.split_whitespace())[..] {
            ["overlayd", architecture, version, ..] if self.architecture.contains(&architecture) => {
                Ok(Package { file: file.to_owned(), format: self.format, version: version.to_owned() })
            }
            _ => {
                Err(Hinted::new(format!("{} is not {self}, but {description}", file.display()), self.hint()))
            }
        }
    }

    /// How to get such a package.
    pub fn hint(self) -> String {
        let [architecture, _] = self.architecture;
        let options = match architecture {
            "amd64" => "--output target/package".to_owned(),
            other => format!("--build-arg ARCH={other} --output target/package-{other}"),
        };
        format!(
            "in Overlay's sources, run `docker build {options} .`, or on Linux `make package ARCH={architecture}`; \
             then name the package's directory with --package"
        )
    }
}

impl fmt::Display for PackageKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "overlayd's {} for {}", self.format.suffix(), self.architecture[0])
    }
}

/// A file of this machine that a server has read whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Package {
    /// Where it is.
    pub file: PathBuf,
    pub(super) format: PackageFormat,
    pub(super) version: String,
}

impl Package {
    /// Returns the package if it is a build of `release`, such as `0.7.0`.
    ///
    /// # Errors
    /// It has another version. The error is the cause.
    pub fn require_release(self, release: &str) -> Result<Self, String> {
        if self.version.split('+').next() == Some(release) {
            return Ok(self);
        }
        Err(format!("the fetched package has version {}, and overlayctl has {release}", self.version))
    }

    /// The version of an archive has a hash after the release, so its builds have no order.
    pub(super) fn is_older_than(&self, installed: &str) -> bool {
        let order = |version: &str| match self.format {
            PackageFormat::Archive => numbers(version.split('+').next().unwrap_or_default()),
            PackageFormat::Deb | PackageFormat::Rpm => numbers(version),
        };
        order(&self.version) < order(installed)
    }
}

/// The package of each kind that the servers need, or the reason why there is none.
#[derive(Debug, Default)]
pub struct Packages(pub BTreeMap<PackageKind, Result<Package, Hinted>>);

impl Packages {
    pub(super) fn for_server(&self, survey: &Survey) -> Result<Package, Hinted> {
        let kind = PackageKind::for_server(survey)?;
        let missing = || Err(Hinted::new(format!("{kind} is missing"), kind.hint()));
        self.0.get(&kind).cloned().unwrap_or_else(missing)
    }
}
