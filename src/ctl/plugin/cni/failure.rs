//! The errors that the plugin returns to a runtime.

use overlay_api::ErrorCode;
use overlay_api::text::for_terminal;
use serde_json::{Value, json};

use crate::error::Error;
use crate::plugin;

/// The kinds of errors, with the numbers of the specification (section "Error"). Those from 100 on are the plugin's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Code {
    /// The plugin does not know this version of the specification.
    Version = 1,
    /// An environment variable is missing or invalid.
    Environment = 4,
    /// The plugin could not read its input.
    Io = 5,
    /// The input is not valid JSON, or has values of the wrong type.
    Decode = 6,
    /// The network's configuration is invalid.
    Config = 7,
    /// The same command may succeed later.
    TryAgain = 11,
    /// ADD would fail at the moment.
    CannotAdd = 50,
    /// Containers cannot reach others at the moment.
    Disconnected = 51,
    /// Any other error.
    Other = 100,
}

/// Why a command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) code: Code,
    /// The cause.
    pub(super) cause: String,
    /// What the user can do about it. Runtimes print it after the cause.
    pub(super) hint: Option<String>,
}

impl Failure {
    pub(super) fn new(code: Code, cause: impl Into<String>) -> Self {
        Self { code, cause: cause.into(), hint: None }
    }

    pub(super) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    pub(super) fn code(self, code: Code) -> Self {
        Self { code, ..self }
    }

    pub(super) fn to_json(&self) -> Value {
        let details = self.hint.as_ref().map(|hint| format!("hint: {hint}")).unwrap_or_default();
        json!({ "code": self.code as u32, "msg": for_terminal(&self.cause), "details": details })
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match &error {
            error if error.is_transient() => Code::TryAgain,
            Error::Api(error) if error.code == ErrorCode::Invalid => Code::Config,
            _ => Code::Other,
        };
        let hint = plugin::hint(&error, "add \"socket\" to the network's configuration");
        Self { code, cause: error.to_string(), hint }
    }
}
