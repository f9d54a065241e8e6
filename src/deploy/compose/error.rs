//! Why a project cannot be deployed.

use std::collections::BTreeSet;
use std::fmt::Display;

use super::POLICIES_KEY;
use overlay_core::services::yaml;

/// A setting that cannot work in this cluster. `Display` prints the setting and the cause, without the hint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {cause}", .path.join("."))]
pub struct ComposeError {
    /// The keys that lead to the setting, such as `services`, `web` and `ports`.
    path: Vec<String>,
    cause: String,
    hint: String,
    pub(super) may_start_empty: Vec<String>,
}

impl From<ComposeError> for Vec<ComposeError> {
    fn from(error: ComposeError) -> Self {
        vec![error]
    }
}

impl ComposeError {
    /// Creates an error about a setting. `key` may have several parts, such as `deploy.replicas`, or none.
    pub(super) fn new(section: &str, name: &str, key: &str, cause: impl Display, hint: impl Display) -> Self {
        let path = [section, name].into_iter().chain(key.split('.')).filter(|part| !part.is_empty());
        Self {
            path: path.map(str::to_owned).collect(),
            cause: cause.to_string(),
            hint: hint.to_string(),
            may_start_empty: Vec::new(),
        }
    }

    /// An error about a setting of a service.
    pub fn of_service(service: &str, key: &str, cause: impl Display, hint: impl Display) -> Self {
        Self::new("services", service, key, cause, hint)
    }

    /// An error about the policy to which these keys lead.
    pub(super) fn of_policy(keys: &[&str], cause: impl Display, hint: impl Display) -> Self {
        let path = [POLICIES_KEY].iter().chain(keys).map(|key| key.escape_debug().to_string()).collect();
        Self { path, cause: cause.to_string(), hint: hint.to_string(), may_start_empty: Vec::new() }
    }

    /// One error with a line for each of several, of which there must be one. Its hint has theirs, and then `last_resort`.
    pub(super) fn of_all(errors: Vec<Self>, last_resort: Option<String>) -> Self {
        let mut all = errors[0].clone();
        let mut lines = BTreeSet::from([all.to_string()]);
        for error in errors {
            if lines.insert(error.to_string()) {
                all.cause += &format!("\n{error}");
            }
            if !all.hint.contains(&error.hint) {
                all.hint += &format!(". Also, {}", error.hint);
            }
        }
        all.hint.extend(last_resort.map(|text| format!(". {text}")));
        all
    }

    /// Notes that `--start-empty` for these services is a way out.
    pub(super) fn or_start_empty(self, services: Vec<String>) -> Self {
        Self { may_start_empty: services, ..self }
    }

    /// The line of a Compose file on which the policy of this error starts.
    pub fn line_in(&self, file: &[u8]) -> Option<usize> {
        let is_there = self.path[0] == POLICIES_KEY && self.depth_in(file) > 0;
        let (_, lines) = yaml::read_verbatim(file).ok().filter(|_| is_there)?;
        Some(lines.of(&Vec::from_iter(self.path.iter().map(String::as_str))))
    }

    /// What the user can do about the error.
    pub fn hint(&self) -> &str {
        &self.hint
    }

    /// How many of the setting's keys a Compose file has. Of several files, the one with the most is to blame.
    pub fn depth_in(&self, file: &[u8]) -> usize {
        let Ok(document) = yaml::read(file) else { return 0 };
        let mut value = &document;
        self.path.iter().map_while(|key| value.get(key).map(|inner| value = inner)).count()
    }
}
