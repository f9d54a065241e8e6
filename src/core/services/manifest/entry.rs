//! A value of a manifest, and where it stands. Each error names its line and its key.

use std::fmt::Display;
use std::str::FromStr;

use overlay_api::ApiError;
use overlay_api::model::{Labels, Name};
use overlay_api::text::{Hinted, split_hint};

use super::file::{invalid, located};
use crate::services::yaml::{Lines, Value};
use crate::similar::most_similar;

pub(super) const EXAMPLE: &str = "`overlayctl apply --help` shows an example";

/// The names that flags and Compose files have for some keys.
const ALIASES: [(&str, &str); 10] = [
    ("ports", "publish"),
    ("port", "ports"),
    ("ingress", "in"),
    ("egress", "out"),
    ("subnet", "subnets"),
    ("gateway", "gateways"),
    ("network", "networks"),
    ("label", "labels"),
    ("constraint", "constraints"),
    ("return", "return_path"),
];

/// The keys whose default restricts nothing, each with the value that says so. Without a value, such a key is a slip: its last
/// entry is commented out, or a template has lacked a variable.
const RESTRICTIONS: [(&str, &str); 7] = [
    ("allow_from", "any"),
    ("constraints", "[]"),
    ("internal", "false"),
    ("egress", "none"),
    ("bandwidth_in", "none"),
    ("bandwidth_out", "none"),
    ("address", "0.0.0.0"),
];

pub(super) fn usual_spelling(key: &str) -> String {
    ALIASES.iter().find(|(alias, _)| *alias == key).map_or(key, |(_, key)| key).replace('-', "_")
}

/// A value, and where it stands.
pub(super) struct Entry<'a> {
    file: &'a str,
    keys: Vec<&'a str>,
    /// Whether it is in a list. Errors then name the key of that list.
    is_item: bool,
    pub(super) value: &'a Value,
    pub(super) lines: &'a Lines,
}

impl<'a> Entry<'a> {
    /// A whole document.
    pub(super) const fn top(file: &'a str, value: &'a Value, lines: &'a Lines) -> Self {
        Self { file, keys: Vec::new(), is_item: false, value, lines }
    }

    pub(super) fn key(&self) -> &'a str {
        self.keys.last().copied().unwrap_or_default()
    }

    pub(super) fn name(&self) -> Result<Name, ApiError> {
        self.key().parse().map_err(|error| self.error(error, "choose another name"))
    }

    pub(super) fn entries(&self) -> Result<Vec<Self>, ApiError> {
        if !matches!(self.value, Value::Map(_) | Value::Null) {
            return Err(self.error("expected lines of the form `KEY: VALUE`", EXAMPLE));
        }
        Ok(self.fields().map(|(_, entry)| entry).collect())
    }

    /// The entries of a mapping, with their keys as they are written. Other values have none.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&'a str, Self)> {
        self.value.entries().map(|(key, value)| {
            let keys = if self.is_item { self.keys.clone() } else { [&self.keys[..], &[key]].concat() };
            (key, Self { keys, value, lines: self.lines.below(key), ..*self })
        })
    }

    /// The entry with this key.
    pub(super) fn field(&self, key: &str) -> Option<Self> {
        self.fields().find_map(|(written, entry)| (written == key).then_some(entry))
    }

    /// The items of a list. A single value is a list of one.
    pub(super) fn items(&self) -> impl Iterator<Item = Self> {
        self.value.items().iter().enumerate().map(|(index, value)| {
            let lines = self.lines.below(&index.to_string());
            Self { keys: self.keys.clone(), is_item: true, value, lines, ..*self }
        })
    }

    /// The entries that have a value, each with the one of the `known` keys that it means. Keys that start with `x-` are the
    /// user's, as in Compose files.
    pub(super) fn settings<'k>(&self, known: &[&'k str]) -> Result<Vec<(&'k str, Self)>, ApiError> {
        let mut settings = Vec::new();
        for (entry, (written, _)) in self.entries()?.into_iter().zip(self.value.entries()) {
            if written.starts_with("x-") {
                continue;
            }
            let key = if known.contains(&written) { written.to_owned() } else { usual_spelling(written) };
            let Some(&key) = known.iter().find(|known| **known == key) else {
                let nearest = most_similar(&key, known.iter(), 0.81);
                let guess = nearest.map(|known| format!("; did you mean `{known}`?")).unwrap_or_default();
                let hint = format!("the keys here are {}", known.join(", "));
                return Err(entry.error(format!("unknown key {written:?}{guess}"), hint));
            };
            if settings.iter().any(|(earlier, _)| *earlier == key) {
                return Err(
                    entry.error(format!("`{key}` is there twice, in two spellings"), "remove one of them")
                );
            }
            if let Some((_, open)) = RESTRICTIONS.iter().find(|(restriction, _)| *restriction == key) {
                entry.require_value(key, open)?;
            }
            // A direction without a value is closed.
            if *entry.value != Value::Null || ["in", "out"].contains(&key) {
                settings.push((key, entry));
            }
        }
        Ok(settings)
    }

    /// Refuses a restriction without a value. The value `open` restricts nothing.
    pub(super) fn require_value(&self, key: &str, open: &str) -> Result<(), ApiError> {
        if *self.value != Value::Null {
            return Ok(());
        }
        let hint = format!("give it a value, or write `{key}: {open}` for no restriction");
        Err(self.error(format!("`{key}` is empty"), hint))
    }

    /// Reads each of its [items](Self::items).
    pub(super) fn each<T>(&self, read: impl Fn(&Self) -> Result<T, ApiError>) -> Result<Vec<T>, ApiError> {
        self.items().map(|item| read(&item)).collect()
    }

    pub(super) fn text(&self) -> Result<&'a str, ApiError> {
        match self.value {
            Value::Text(text) => Ok(text),
            _ => Err(self.error(
                "expected a single value",
                "put it in quotes if it has brackets, or a colon and a space",
            )),
        }
    }

    /// Ansible writes the words of YAML 1.1.
    pub(super) fn truth(&self) -> Result<bool, ApiError> {
        match self.text()?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" => Ok(false),
            text => Err(self.invalid_value(format!("{text:?} is neither true nor false"))),
        }
    }

    pub(super) fn parse<T: FromStr<Err: Display>>(&self) -> Result<T, ApiError> {
        self.parse_text(self.text()?)
    }

    pub(super) fn parse_text<T: FromStr<Err: Display>>(&self, text: &str) -> Result<T, ApiError> {
        text.parse().map_err(|error| self.invalid_value(error))
    }

    /// As [`Entry::parse`], for types whose errors do not say what is expected.
    pub(super) fn parse_as<T: FromStr>(&self, expected: &str) -> Result<T, ApiError> {
        let text = self.text()?;
        text.parse().map_err(|_| self.invalid_value(format!("{text:?} is not {expected}")))
    }

    pub(super) fn invalid_value(&self, cause: impl Display) -> ApiError {
        let cause = cause.to_string();
        let usual = match self.keys.first() {
            Some(&("networks" | "services" | "name")) => {
                "values are written as for the flags of `overlayctl network create` and `overlayctl service create`"
            }
            _ => "values are written as for the flags of `overlayctl policy create`",
        };
        let (cause, hint) = split_hint(&cause);
        let hint = hint.unwrap_or(usual);
        self.error(cause, hint)
    }

    pub(super) fn error(&self, cause: impl Display, hint: impl Into<String>) -> ApiError {
        located(self.file, self.lines.of(&[]), &self.keys, invalid(cause.to_string(), hint))
    }

    pub(super) fn refuse(&self, Hinted { cause, hint, .. }: Hinted) -> ApiError {
        self.error(cause, hint)
    }
}

/// Reads a mapping, or a list of `KEY=VALUE`.
pub(super) fn labels_of(entry: &Entry<'_>) -> Result<Labels, ApiError> {
    let pairs = if matches!(entry.value, Value::Map(_)) {
        let entries = entry.entries()?;
        let pairs =
            entries.iter().map(|it| Ok((it.key(), if *it.value == Value::Null { "" } else { it.text()? })));
        pairs.collect::<Result<_, ApiError>>()?
    } else {
        entry.each(|it| it.text().map(|text| text.split_once('=').unwrap_or((text, ""))))?
    };
    if pairs.iter().any(|(key, _)| key.is_empty()) {
        return Err(entry.error("a label has no key", "write labels as in `team: web`"));
    }
    Ok(pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
}
