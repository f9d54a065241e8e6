//! Constraints: conditions that a node must meet to take part in a network or a service. They are written as for Docker's
//! `service create --constraint`.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;

use super::{Invalid, NodeId, Role, serde_as_text};
use crate::text::Hinted;

const LABELS: &str = "node.labels.";

/// A condition on a node, such as `node.labels.zone==a` or `node.role!=worker`. The attributes are `node.id`, `node.hostname`,
/// `node.role` and `node.labels.KEY`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String")]
pub struct Constraint {
    attribute: NodeAttribute,
    is_negated: bool,
    value: String,
}

/// What a constraint is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeAttribute {
    /// The node's id.
    Id,
    /// Its host name.
    Hostname,
    /// Its role.
    Role,
    /// Its label with this key.
    Label(String),
}

impl Constraint {
    /// How many constraints a network or a service can have.
    pub const MAX_COUNT: usize = 32;
    /// The length of the longest one, in bytes.
    const MAX_LENGTH: usize = 512;

    /// What it asks of a node.
    pub const fn attribute(&self) -> &NodeAttribute {
        &self.attribute
    }

    /// Whether it holds, given whether the attribute has a value.
    pub fn holds(&self, has_value: impl FnOnce(&str) -> bool) -> bool {
        has_value(&self.value) != self.is_negated
    }

    /// The flag of `node update` after which a node meets it, if it is about a label.
    pub fn cure(&self) -> Option<String> {
        let NodeAttribute::Label(key) = &self.attribute else { return None };
        let is_plain = self.value.chars().all(is_word_character);
        Some(match (self.is_negated, is_plain) {
            (true, _) => format!("--label-rm {key}"),
            (false, true) => format!("--label-add {key}={}", self.value),
            (false, false) => format!("--label-add '{key}={}'", self.value),
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let split = |operator, is_negated| Some((text.split_once(operator)?, is_negated));
        let ((key, value), is_negated) =
            split("==", false).or_else(|| split("!=", true)).ok_or("it has neither == nor !=")?;
        let (attribute, value) = (NodeAttribute::parse(key.trim())?, value.trim());
        let is_allowed = |letter: &char| is_word_character(*letter) || r" :*()?+[]\^$|/".contains(*letter);
        if let Some(letter) = value.chars().find(|letter| !is_allowed(letter)) {
            return Err(format!("its value contains {letter:?}"));
        }
        match attribute {
            _ if value.is_empty() => Err("it has no value".to_owned()),
            // A part of an id could be that of another node, too.
            NodeAttribute::Id if value.to_ascii_lowercase().parse::<NodeId>().is_err() => {
                Err("it needs the whole id, as `overlayctl node ls --no-trunc` shows it".to_owned())
            }
            NodeAttribute::Role if value.parse::<Role>().is_err() => {
                Err("a role is manager or worker".to_owned())
            }
            _ => Ok(Self { attribute, is_negated, value: value.to_owned() }),
        }
    }
}

impl NodeAttribute {
    fn parse(key: &str) -> Result<Self, String> {
        let label =
            key.split_at_checked(LABELS.len()).filter(|(start, _)| start.eq_ignore_ascii_case(LABELS));
        match (key.to_ascii_lowercase().as_str(), label) {
            ("node.id", _) => Ok(Self::Id),
            ("node.hostname", _) => Ok(Self::Hostname),
            ("node.role", _) => Ok(Self::Role),
            (_, Some((_, label))) if !label.is_empty() && label.chars().all(is_word_character) => {
                Ok(Self::Label(label.to_owned()))
            }
            (_, Some(_)) => {
                Err(r#"the key of its label must have letters, digits, "_", "." and "-""#.to_owned())
            }
            _ => Err(format!("{key:?} is none of node.labels.KEY, node.role, node.id and node.hostname")),
        }
    }
}

const fn is_word_character(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '_' | '.' | '-')
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.attribute {
            NodeAttribute::Id => f.write_str("node.id"),
            NodeAttribute::Hostname => f.write_str("node.hostname"),
            NodeAttribute::Role => f.write_str("node.role"),
            NodeAttribute::Label(key) => write!(f, "{LABELS}{key}"),
        }?;
        write!(f, "{}{}", if self.is_negated { "!=" } else { "==" }, self.value)
    }
}

impl FromStr for Constraint {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let parsed = match text.len() {
            ..=Self::MAX_LENGTH => {
                Self::parse(text).map_err(|cause| format!("{text:?} is not a valid constraint: {cause}"))
            }
            length => Err(format!("a constraint has at most {} bytes, not {length}", Self::MAX_LENGTH)),
        };
        let hint = "write each one by itself, as in node.labels.zone==a or node.role!=worker";
        parsed.map_err(|cause| Invalid::new(format!("{:#}", Hinted::new(cause, hint))))
    }
}

serde_as_text!(Constraint);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_could_never_be_meant_is_refused_with_its_cause() {
        for (text, cause) in [
            ("", "neither == nor !="),
            ("node.labels.zone=a", "neither == nor !="),
            ("node.labels.zone==", "no value"),
            ("node.labels.zone===a", "contains '='"),
            ("node.labels.zone==a,node.role==manager", "contains ','"),
            ("node.labels.zone==a\nb", r"contains '\n'"),
            ("node.labels.==a", "key of its label"),
            ("node.labelsé==a", "is none of"),
            ("engine.labels.zone==a", "is none of"),
            ("node.role!=master", "manager or worker"),
            ("node.id!=abababababab", "whole id"),
            (&format!("node.hostname=={}", "x".repeat(500)), "at most 512 bytes"),
        ] {
            let error = text.parse::<Constraint>().unwrap_err().to_string();
            assert!(error.contains(cause) && error.contains("\nhint: "), "{text}: {error}");
        }
    }
}
