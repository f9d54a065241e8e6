//! Why a project cannot be deployed.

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
}

impl ComposeError {
    /// `key` may have several parts, such as `deploy.replicas`, or none.
    pub(super) fn new(section: &str, name: &str, key: &str, cause: impl Display, hint: impl Display) -> Self {
        let path = [section, name].into_iter().chain(key.split('.')).filter(|part| !part.is_empty());
        Self { path: path.map(str::to_owned).collect(), cause: cause.to_string(), hint: hint.to_string() }
    }

    /// An error about a setting of a service.
    pub fn of_service(service: &str, key: &str, cause: impl Display, hint: impl Display) -> Self {
        Self::new("services", service, key, cause, hint)
    }

    /// An error about the policy to which these keys lead.
    pub(super) fn of_policy(keys: &[&str], cause: impl Display, hint: impl Display) -> Self {
        let path = [POLICIES_KEY].iter().chain(keys).map(|key| key.escape_debug().to_string()).collect();
        Self { path, cause: cause.to_string(), hint: hint.to_string() }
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
