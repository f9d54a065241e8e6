//! The tags that `overlayctl compose` gives to images. A machine may drop an image that loses its last name, although a failed
//! release or a rollback needs it.

use std::collections::BTreeSet;

use super::Image;
use crate::compose::Fingerprint;

/// The ends of the tags that also say where an image came from.
const PULLED: &str = ".pulled";
const BUILT: &str = ".built";
const BUILT_WITH_ARGUMENTS: &str = ".built-with-arguments";
const NAMED: &str = ".named-";

/// The tags of one project. The project's name is part of the tag, because not every such name is valid for a repository.
#[derive(Debug, Clone)]
pub struct ImageTags {
    prefix: String,
}

impl ImageTags {
    /// The repository of all these tags.
    pub const REPOSITORY: &'static str = "overlay-compose";

    /// Returns the tags of a project. A long name is hashed, because a tag has at most 128 characters.
    pub fn of(project: &str) -> Self {
        let project = if project.len() > 64 { sum(project) } else { project.to_owned() };
        Self { prefix: format!("{}:{project}.", Self::REPOSITORY) }
    }

    /// The tag that keeps the image with this fingerprint.
    pub fn kept(&self, fingerprint: &str) -> String {
        format!("{}{fingerprint}", self.prefix)
    }

    /// The tag for a further image with this fingerprint. Each build from the cache may have another id, and a failed release
    /// goes back to the id that its container had.
    pub fn twin(&self, fingerprint: &str, id: &str) -> String {
        format!("{}.{}", self.kept(fingerprint), &sum(id)[..12])
    }

    /// The tag that says that the image with this fingerprint was pulled.
    pub fn pulled(&self, fingerprint: &str) -> String {
        self.kept(fingerprint) + PULLED
    }

    /// The tag that says that a deployment has given the image this name, which the host did not have.
    pub fn named(&self, fingerprint: &str, name: &str) -> String {
        format!("{}{NAMED}{}", self.kept(fingerprint), &sum(familiar(name))[..12])
    }

    /// Whether a tag is one of [`ImageTags::named`].
    pub fn says_named(tag: &str) -> bool {
        tag.contains(NAMED)
    }

    /// The names that the project's deployments have given to an image. There are none while another project keeps it.
    pub fn given_names<'a>(&self, image: &'a Image) -> Vec<&'a str> {
        if image.tags().any(|tag| is_ours(tag) && !tag.starts_with(&self.prefix)) {
            return Vec::new();
        }
        image.references().filter(|name| image.has_tag(&self.named(&image.fingerprint(), name))).collect()
    }

    /// The tag for the result of `compose build`. It tells the next `up` when that was, and whether the file alone would
    /// build the same.
    pub fn built(&self, name: &str, has_arguments: bool) -> String {
        self.kept(&sum(name)) + if has_arguments { BUILT_WITH_ARGUMENTS } else { BUILT }
    }

    /// The tag of an image that is built for several architectures. Its name can stand for only one of them.
    pub fn sibling(&self, name: &str, architecture: &str) -> String {
        format!("{}{BUILT}-for-{architecture}", self.kept(&sum(name)))
    }

    /// Those of a machine's tags that are the project's.
    pub fn own<'a>(&self, tags: &'a str) -> Vec<&'a str> {
        tags.lines().filter(|tag| tag.starts_with(&self.prefix)).collect()
    }

    /// Those of a machine's tags that keep an image of the project with none of these fingerprints.
    pub fn unneeded<'a>(&self, tags: &'a str, needed: &BTreeSet<String>) -> Vec<&'a str> {
        let mut own = self.own(tags);
        own.retain(|tag| {
            let rest = &tag[self.prefix.len()..];
            !rest.contains(BUILT) && !needed.contains(rest.split('.').next().unwrap_or(rest))
        });
        own
    }
}

/// Whether a tag or a digest is of our repository.
pub(super) fn is_ours(reference: &str) -> bool {
    reference.strip_prefix(ImageTags::REPOSITORY).is_some_and(|rest| rest.starts_with([':', '@']))
}

pub(super) fn says_pulled(tag: &str) -> bool {
    is_ours(tag) && tag.ends_with(PULLED)
}

pub(super) fn says_built_with_arguments(tag: &str) -> bool {
    is_ours(tag) && tag.ends_with(BUILT_WITH_ARGUMENTS)
}

/// The part of a name that is the same however it is written.
fn familiar(name: &str) -> &str {
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    let name = name.strip_prefix("library/").unwrap_or(name);
    match name.split_once('@') {
        Some((_, digest)) => digest,
        None => name.trim_end_matches(":latest"),
    }
}

fn sum(text: &str) -> String {
    Fingerprint::of(text.into())
}
