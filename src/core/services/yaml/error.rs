//! Why a file cannot be read as YAML.

/// A file is not YAML, or exceeds a limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct YamlError {
    /// What is wrong.
    pub cause: String,
    /// An error of syntax has none.
    pub hint: Option<&'static str>,
}

impl YamlError {
    pub(super) fn new(cause: impl Into<String>, hint: &'static str) -> Self {
        Self { cause: cause.into(), hint: Some(hint) }
    }

    pub(super) fn syntax(line: usize, cause: impl std::fmt::Display) -> Self {
        Self { cause: format!("line {line}: {cause}"), hint: None }
    }
}
