//! Why a configuration is invalid.

use overlay_api::text::shorten_lines;

/// The most characters of a line that an error quotes. Another kind of file may be one long line.
pub(super) const MAX_QUOTE: usize = 200;

/// The reason why a configuration is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct ConfigError {
    cause: String,
    hint: String,
}

impl ConfigError {
    pub(super) fn new(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: hint.into() }
    }

    /// The error for a text that is not TOML, or has a value of the wrong type.
    pub(super) fn malformed(error: &toml::de::Error) -> Self {
        let cause = shorten_lines(&error.to_string(), MAX_QUOTE);
        Self::new(cause.trim_end(), pasting_hint(&cause).unwrap_or(SYNTAX_HINT))
    }

    /// The error for a log filter that selects nothing.
    pub fn log(filter: &str) -> Self {
        Self::new(
            format!("log is {filter:?}, which is neither a level nor a module of the agent"),
            "use error, warn, info, debug, trace or off, or a filter such as info,overlayd::gossip=debug",
        )
    }

    /// What the user can do about the error.
    pub fn hint(&self) -> String {
        self.hint.clone()
    }
}

const SYNTAX_HINT: &str = "write each setting once, as in data_port = 4789, log = \"info\" or \
    unpublished_devices = [\"eth1\"]; a number has neither quotes nor a unit";

/// Names what copying or an editor has put into the line that a syntax error quotes. It is hard to see there.
fn pasting_hint(error: &str) -> Option<&'static str> {
    if error.lines().any(|line| line.contains('\r')) {
        Some("save the file with LF or CRLF line ends")
    } else if error.contains("```") {
        Some("remove the lines of the code fence")
    } else if error.contains(['\u{a0}', '\u{202f}', '\u{200b}']) {
        Some("the line has a no-break space or a zero-width space: type it again")
    } else if error.contains(['“', '”', '„', '‘', '’']) {
        Some("use straight quotes: \"")
    } else {
        None
    }
}
