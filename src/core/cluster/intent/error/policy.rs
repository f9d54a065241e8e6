//! Errors of commands about policies.

use overlay_api::ErrorCode;
use overlay_api::model::Name;
use serde::{Deserialize, Serialize};

/// The reason why a command about a policy was refused. Such a command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages explain the fields")]
pub enum PolicyError {
    /// No policy has that name.
    #[error("no policy is called {name:?}")]
    NoSuchPolicy { name: String },
    /// Another policy has that name.
    #[error("a policy called {name} exists already")]
    Exists { name: Name },
    /// The policy makes no sense.
    #[error("{what}")]
    Invalid { what: String },
    /// The cluster would have too many policies.
    #[error("a cluster has at most {max} policies")]
    TooManyPolicies { max: usize },
    /// They would have too many rules.
    #[error("all policies together would have {rules} rules, and may have {max}")]
    TooManyRules { rules: usize, max: usize },
}

impl PolicyError {
    /// The kind of the error.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::NoSuchPolicy { .. } => ErrorCode::NotFound,
            Self::Exists { .. } => ErrorCode::Conflict,
            Self::Invalid { .. } | Self::TooManyPolicies { .. } | Self::TooManyRules { .. } => {
                ErrorCode::Invalid
            }
        }
    }

    /// What the user can do about the error.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::NoSuchPolicy { .. } => "`overlayctl policy ls` lists the policies",
            Self::Exists { .. } => "change it with `overlayctl policy update`, or choose another name",
            Self::Invalid { .. } => "`overlayctl policy create --help` shows examples",
            Self::TooManyPolicies { .. } | Self::TooManyRules { .. } => {
                "let one stand for several, with a tag, a subnet or a wildcard"
            }
        }
    }
}
