//! Selectors, which choose containers.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use schemars::JsonSchema;

use crate::model::{Invalid, serde_as_text};

/// The start of the keys of those labels that give a container its tags.
pub const TAG_LABEL: &str = "overlay.tag.";

/// Conditions that must all hold for a container, such as `project=shop,service=web|api,tag.tier!=test`. `all` has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(with = "String")]
// The conditions are sorted and distinct. Copies share them, because thousands of connection records may name one workload.
pub struct Selector(Arc<[Term]>);

/// One condition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Term {
    /// What it is about.
    pub key: SelectorKey,
    /// Whether the container must have none of the values, and not one of them.
    pub is_negated: bool,
    /// The values. Without any, it is about all values: users write `*`.
    pub values: BTreeSet<String>,
}

/// What a condition is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum SelectorKey {
    /// The container's Compose project.
    Project,
    /// Its service in that project, or a service whose backend it is.
    Service,
    /// The name of its endpoint.
    Name,
    /// The network of its endpoint.
    Network,
    /// One of its tags.
    Tag(String),
}

impl Selector {
    /// Its greatest length as text, in bytes.
    pub const MAX_LENGTH: usize = 512;

    /// Its conditions.
    pub fn terms(&self) -> impl Iterator<Item = &Term> {
        self.0.iter()
    }

    /// Whether a text can be a value or the key of a tag.
    pub fn is_word(text: &str) -> bool {
        !text.is_empty()
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-/:@+".contains(&byte))
    }
}

impl FromIterator<Term> for Selector {
    fn from_iter<I: IntoIterator<Item = Term>>(terms: I) -> Self {
        Self(BTreeSet::from_iter(terms).into_iter().collect())
    }
}

impl Term {
    /// The condition that the key has this value.
    pub fn is(key: SelectorKey, value: impl Into<String>) -> Self {
        Self { key, is_negated: false, values: [value.into()].into() }
    }
}

impl fmt::Display for SelectorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Project => f.write_str("project"),
            Self::Service => f.write_str("service"),
            Self::Name => f.write_str("name"),
            Self::Network => f.write_str("network"),
            Self::Tag(key) => write!(f, "tag.{key}"),
        }
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = Vec::from_iter(self.values.iter().map(String::as_str)).join("|");
        let (sign, values) =
            (if self.is_negated { "!=" } else { "=" }, if values.is_empty() { "*" } else { &values });
        write!(f, "{}{sign}{values}", self.key)
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let terms = Vec::from_iter(self.terms().map(Term::to_string)).join(",");
        f.pad(if terms.is_empty() { "all" } else { &terms })
    }
}

impl FromStr for Term {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let Some((key, values)) = text.split_once('=') else {
            let text = text.trim();
            let example = if Selector::is_word(text) { text } else { "web" };
            return Err(Invalid::new(format!(
                "{text:?} is not a condition: write service={example} or project={example}, and | between several values"
            )));
        };
        let (key, is_negated) = key.strip_suffix('!').map_or((key, false), |key| (key, true));
        let key = match key.trim() {
            "project" => SelectorKey::Project,
            "service" => SelectorKey::Service,
            "name" => SelectorKey::Name,
            "network" => SelectorKey::Network,
            key => match key.strip_prefix("tag.").or_else(|| key.strip_prefix(TAG_LABEL)) {
                Some(tag) if Selector::is_word(tag) => SelectorKey::Tag(tag.to_owned()),
                _ => {
                    let keys = "project, service, name, network or tag.KEY";
                    return Err(Invalid::new(format!("{key:?} is not a key of selectors: use {keys}")));
                }
            },
        };
        // Constraints of nodes have two signs.
        let values = values.strip_prefix('=').unwrap_or(values).trim();
        let value = |value: &str| match value.trim() {
            value if Selector::is_word(value) => Ok(value.to_owned()),
            value => Err(Invalid::new(format!(
                "{value:?} is not a value for {key}: use letters, digits and _.-/:@+, or * alone for any value"
            ))),
        };
        let values = if values == "*" {
            BTreeSet::new()
        } else {
            values.split('|').map(value).collect::<Result<_, _>>()?
        };
        Ok(Self { key, is_negated, values })
    }
}

impl FromStr for Selector {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        if text.len() > Self::MAX_LENGTH {
            let most = Self::MAX_LENGTH;
            return Err(Invalid::new(format!(
                "a selector has at most {most} bytes: give the containers a tag"
            )));
        }
        if text.trim() == "all" { Ok(Self::default()) } else { text.split(',').map(str::parse).collect() }
    }
}

serde_as_text!(Selector);
