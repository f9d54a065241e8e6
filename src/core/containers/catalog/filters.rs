//! The parameter `filters`. An object must pass all filters. It passes one if it matches any of its values, but it must
//! have all values of `label`.

use std::collections::BTreeMap;

use overlay_api::model::Labels;
use regex_lite::{Regex, RegexBuilder};
use serde::Deserialize;

use super::error::DockerApiError;

/// The longest parameter, in bytes.
const MAX_LENGTH: usize = 8 << 10;
/// How much memory a regular expression may take, in bytes.
const MAX_PATTERN_SIZE: usize = 16 << 10;

/// The filters of one request.
#[derive(Debug, Default)]
pub(super) struct Filters {
    values: BTreeMap<String, Vec<String>>,
    /// The values of `name`, which are regular expressions.
    names: Vec<Regex>,
}

/// Go's client sends `{"label":{"a=b":true}}`, and most others `{"label":["a=b"]}`.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    Set(BTreeMap<String, bool>),
    List(Vec<String>),
}

impl Filters {
    /// Refuses a filter that is not `known`. If it were ignored, the client would get containers that it did not ask for.
    pub(super) fn parse(text: &str, known: &[&str]) -> Result<Self, DockerApiError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        if text.len() > MAX_LENGTH {
            let what = format!("filters of {} bytes", text.len());
            return Err(DockerApiError::invalid(what, format!("the limit is {MAX_LENGTH}")));
        }
        let parsed: BTreeMap<String, Values> = serde_json::from_str(text).map_err(|error| {
            DockerApiError::invalid(format!("filters: {error}"), r#"write them like {"label":["key=value"]}"#)
        })?;
        let mut values = BTreeMap::new();
        for (key, given) in parsed {
            if !known.contains(&key.as_str()) {
                let hint = format!("this socket of Overlay knows {}", known.join(", "));
                return Err(DockerApiError::invalid(format!("filter {key:?}"), hint));
            }
            let given = match given {
                Values::Set(set) => set.into_keys().collect(),
                Values::List(list) => list,
            };
            values.insert(key, given);
        }
        let names = values.get("name").into_iter().flatten().map(|pattern| {
            RegexBuilder::new(pattern).size_limit(MAX_PATTERN_SIZE).build().map_err(|error| {
                DockerApiError::invalid(
                    format!("filter name={pattern}: {error}"),
                    "it is a regular expression",
                )
            })
        });
        Ok(Self { names: names.collect::<Result<_, _>>()?, values })
    }

    pub(super) fn pass(&self, key: &str, matches: impl Fn(&str) -> bool) -> bool {
        let values = self.values_of(key);
        values.is_empty() || values.iter().any(|value| matches(value))
    }

    /// As in Docker, a pattern may expect the slash that a container's name starts with.
    pub(super) fn pass_name(&self, name: &str) -> bool {
        let matches = |pattern: &Regex| pattern.is_match(name) || pattern.is_match(&format!("/{name}"));
        self.names.is_empty() || self.names.iter().any(matches)
    }

    pub(super) fn pass_labels(&self, labels: &Labels) -> bool {
        self.values_of("label").iter().all(|wanted| match wanted.split_once('=') {
            Some((key, value)) => labels.get(key).is_some_and(|own| own == value),
            None => labels.contains_key(wanted),
        })
    }

    fn values_of(&self, key: &str) -> &[String] {
        self.values.get(key).map_or(&[], Vec::as_slice)
    }
}
