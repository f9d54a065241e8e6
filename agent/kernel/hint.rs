//! Errors that say what to do about them.

/// An error that tells the user what to do about it. It travels in `anyhow` chains.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct HintedError {
    /// The cause, a sentence without a full stop.
    pub cause: String,
    /// What to do.
    pub hint: String,
}

/// Makes a [`HintedError`] and wraps it for `anyhow`.
pub fn with_hint(cause: impl Into<String>, hint: impl Into<String>) -> anyhow::Error {
    HintedError { cause: cause.into(), hint: hint.into() }.into()
}
