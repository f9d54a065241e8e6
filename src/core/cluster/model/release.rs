//! The release of a container that `overlayctl compose` has made, and the releases that are current on a node.
//!
//! A deployment leaves only current containers on the hosts that it reaches. So only a node that it could not reach gets a
//! *mark*: a list of the current releases of one service.

use std::collections::BTreeSet;
use std::fmt;

use overlay_api::model::{Labels, Publish};

/// The label of a container with the digest of its settings, and a random id behind that.
pub const REVISION_LABEL: &str = "overlay.compose.revision";
/// The label of a container with the fingerprint of its image.
pub const IMAGE_LABEL: &str = "overlay.compose.image";
/// The label of an endpoint with its container's [`Release`].
pub const RELEASE_LABEL: &str = "docker.release";

/// The longest part of a release, in bytes. The release travels in the record of each endpoint.
const MAX_PART: usize = 64;

/// The length of the digest with which a revision begins.
pub const DIGEST_LEN: usize = 32;
/// What stands for the id of a revision that has none, as those of 0.6.0 and before.
pub const UNNAMED: &str = "unnamed";

/// Returns the part of a revision that other hosts may know. Against the digest, they could test guesses of the service's passwords.
pub fn revision_id(revision: &str) -> &str {
    revision.get(DIGEST_LEN..).map_or(revision, |id| if id.is_empty() { UNNAMED } else { id })
}

/// What a container was made from. Its text is `REVISION/ARCHITECTURE/IMAGE`, and a part that is unknown is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release<'a> {
    /// The [id](revision_id) of its settings and files. It is the same on all hosts.
    pub revision: &'a str,
    /// The architecture of its image, such as `amd64`.
    pub architecture: &'a str,
    /// The fingerprint of its image. Each architecture has its own.
    pub image: &'a str,
}

impl<'a> Release<'a> {
    /// `None` without a revision, or if a part is not one short word.
    pub fn new(revision: &'a str, architecture: &'a str, image: &'a str) -> Option<Self> {
        let is_word = |part: &&str| {
            part.len() <= MAX_PART && part.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/')
        };
        let is_valid = !revision.is_empty() && [revision, architecture, image].iter().all(is_word);
        is_valid.then_some(Self { revision: revision_id(revision), architecture, image })
    }

    /// The release in the labels of an endpoint. A node of 0.2.0 tells none.
    pub fn of_endpoint(labels: &'a Labels) -> Option<Self> {
        Self::parse(labels.get(RELEASE_LABEL)?)
    }

    fn parse(text: &'a str) -> Option<Self> {
        let (revision, rest) = text.split_once('/')?;
        let (architecture, image) = rest.split_once('/')?;
        Self::new(revision, architecture, image)
    }

    /// Whether both have the same settings and the same image.
    pub fn is_same(self, other: Release<'_>) -> bool {
        self.revision == other.revision && self.image == other.image
    }
}

impl fmt::Display for Release<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.revision, self.architecture, self.image)
    }
}

/// What deployments have changed while a node was away. It decides about containers that cannot be compared with a release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Renewal {
    /// No change is known.
    #[default]
    Unknown,
    /// The revision has changed. So a container whose node tells no release is outdated.
    Settings,
    /// The image has changed under the same revision. So the image of an architecture that is not listed is outdated, too.
    Image,
}

impl Renewal {
    const WORDS: [(Self, &'static str); 2] = [(Self::Settings, "new-settings"), (Self::Image, "new-image")];
}

/// The releases of one service that are current on a node. `Display` prints the stored text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mark<'a> {
    /// One for each architecture that is known, and those that a deployment is starting on the node.
    pub releases: BTreeSet<Release<'a>>,
    /// What has changed since a deployment has last reached the node.
    pub renewal: Renewal,
    /// The ports that the current release publishes. An outdated container opens no others.
    pub ports: BTreeSet<Publish>,
}

impl<'a> Mark<'a> {
    /// The text of a mark for a node that may have missed deployments. No container has its release, so a container there is
    /// current only if one on a node without a mark has the same release.
    pub const UNKNOWN: &'static str = "unknown// new-settings";

    /// The text of a mark for a service that was removed while the node was away.
    pub const REMOVED: &'static str = "removed// new-settings";

    /// Unknown words are skipped. A text without any release is no mark, so it outdates nothing.
    pub fn parse(text: &'a str) -> Option<Self> {
        let releases = BTreeSet::from_iter(text.split_whitespace().filter_map(Release::parse));
        let named =
            Renewal::WORDS.into_iter().filter(|(_, word)| text.split_whitespace().any(|it| it == *word));
        let renewal = named.map(|(renewal, _)| renewal).max().unwrap_or_default();
        let ports = text
            .split_whitespace()
            .filter(|word| word.contains(':'))
            .filter_map(|word| word.parse().ok())
            .collect();
        (!releases.is_empty()).then_some(Self { releases, renewal, ports })
    }

    /// Whether a container of this release is outdated.
    pub fn outdates(&self, release: Option<Release<'_>>) -> bool {
        let Some(release) = release else { return self.renewal >= Renewal::Settings };
        if release.revision == UNNAMED && self.renewal == Renewal::Settings {
            return true;
        }
        let same_revision = || self.releases.iter().filter(|it| it.revision == release.revision);
        if same_revision().any(|it| it.is_same(release)) {
            return false;
        }
        let is_comparable =
            |it: &Release<'_>| !it.image.is_empty() && it.architecture == release.architecture;
        same_revision().next().is_none()
            || same_revision().any(is_comparable)
            || self.renewal == Renewal::Image
    }
}

impl fmt::Display for Mark<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let renewal = Renewal::WORDS.into_iter().filter(|(renewal, _)| *renewal == self.renewal);
        let words =
            self.releases.iter().map(ToString::to_string).chain(renewal.map(|(_, word)| word.to_owned()));
        f.write_str(&Vec::from_iter(words.chain(self.ports.iter().map(port_word))).join(" "))
    }
}

/// A port as the label `overlay.publish` has it.
pub fn port_word(port: &Publish) -> String {
    let address = port.address().map(|it| if it.is_ipv6() { format!("[{it}]:") } else { format!("{it}:") });
    format!("{}{}:{}/{}", address.unwrap_or_default(), port.published(), port.targets(), port.protocol())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_outdated_only_if_that_is_known() {
        for (text, release, expected) in [
            ("r2/amd64/a", "r2/amd64/a", false),
            ("r2/amd64/a", "r1/amd64/a", true),
            ("r2/amd64/a", "r2/amd64/b", true),
            ("r2/amd64/a", "r1/arm64/b", true),
            ("r2/amd64/a", "r2/arm64/b", false),
            ("r2/amd64/a", "r2//b", false),
            ("r2//", "r2//b", false),
            ("r2/amd64/a", "", false),
            ("r2/amd64/a r2/arm64/c", "r2/arm64/b", true),
            ("r2/amd64/a r3/amd64/b", "r3/amd64/b", false),
            ("r2/amd64/a new-settings", "", true),
            ("r2/amd64/a new-settings", "r2/arm64/b", false),
            ("r2/amd64/a new-image", "r2/arm64/b", true),
            ("r2/amd64/a new-image", "r2//a", false),
            ("unnamed/amd64/a", "unnamed/amd64/a", false),
            ("unnamed/amd64/a new-settings", "unnamed/amd64/a", true),
            ("r2/amd64/a [2001:db8::1]:53:53/udp", "r2/amd64/a", false),
        ] {
            let mark = Mark::parse(text).unwrap();
            assert_eq!(mark.outdates(Release::parse(release)), expected, "{release} under {text}");
            assert_eq!(mark.to_string(), text);
        }
    }

    #[test]
    fn a_label_without_a_release_is_no_mark() {
        for text in ["", "new-image", "/amd64/a", "r2/amd64", "r2/amd64/a/b", "{\"web\": 1}"] {
            assert_eq!(Mark::parse(text), None, "{text}");
        }
        assert_eq!(Mark::parse("r2/amd64/a later"), Mark::parse("r2/amd64/a"));
    }
}
