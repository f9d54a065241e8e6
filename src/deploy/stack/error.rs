//! Why a stack cannot be converted.

use std::fmt::Display;

use overlay_api::text::Hinted;
use overlay_core::services::yaml::YamlError;

const SAME_FILE: &str =
    "give the file that you have given to `docker stack deploy`, with the same environment variables";

/// A stack cannot be converted. `Display` prints the cause without the hint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct StackError {
    cause: String,
    hint: String,
    file: Option<usize>,
}

impl StackError {
    pub(super) fn new(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: hint.into(), file: None }
    }

    /// Something at `place`, a line or a setting, that Swarm does not accept either.
    pub(super) fn invalid(place: impl Display, cause: impl Display) -> Self {
        Self::new(format!("{place}: {cause}"), SAME_FILE)
    }

    pub(super) fn in_file(self, index: usize) -> Self {
        Self { file: Some(index), ..self }
    }

    /// The index of the file that has the error, unless the error is in the merged files.
    pub const fn file(&self) -> Option<usize> {
        self.file
    }

    /// What the user can do about the error.
    pub fn hint(&self) -> &str {
        &self.hint
    }
}

impl From<YamlError> for StackError {
    fn from(YamlError { cause, hint, .. }: YamlError) -> Self {
        Self::new(cause, hint.unwrap_or(SAME_FILE))
    }
}

impl From<Hinted> for StackError {
    fn from(Hinted { cause, hint, .. }: Hinted) -> Self {
        Self::new(cause, hint)
    }
}
