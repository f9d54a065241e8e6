//! Why a file cannot be read as YAML.

use granit_parser::{ErrorKind, ScanError};

/// A file is not YAML, or exceeds a limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct YamlError {
    /// What is wrong.
    pub cause: String,
    /// Most errors of syntax have none.
    pub hint: Option<&'static str>,
    /// Whether Docker's parser, which is more lenient than the standard, may read the file all the same.
    pub docker_may_read: bool,
}

impl YamlError {
    pub(super) fn new(cause: impl Into<String>, hint: &'static str) -> Self {
        Self { cause: cause.into(), hint: Some(hint), docker_may_read: false }
    }

    pub(super) fn syntax(line: usize, cause: impl std::fmt::Display) -> Self {
        Self { cause: format!("line {line}: {cause}"), hint: None, docker_may_read: false }
    }

    pub(super) fn from_parser(error: &ScanError) -> Self {
        let hint = match error.kind() {
            ErrorKind::CommentNotSeparated => Some("put a space before the #"),
            ErrorKind::PlainScalarStartsWithDashFlowIndicator => {
                Some("put the dash in quotes, as in [cat, \"-\"]")
            }
            ErrorKind::TabInBlockIndentation | ErrorKind::TabInPlainScalar => {
                Some("indent with spaces, not with tabs")
            }
            _ => None,
        };
        Self { hint, docker_may_read: hint.is_some(), ..Self::syntax(error.marker().line(), error.info()) }
    }
}
