//! The managers' replicated state: the intent and the cluster's secrets.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{AbsentNodes, Intent};

/// The state that [`super::apply`] changes. The managers' log and snapshots contain exactly this.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The intent, which every node may read.
    pub intent: Intent,
    /// The secrets, which only managers may read.
    pub secrets: Secrets,
    /// The records of the nodes that may return. Backups leave them out.
    #[serde(default, skip_serializing_if = "AbsentNodes::is_empty")]
    pub absent: AbsentNodes,
}

impl State {
    /// A state with empty secrets. A node that knows only the intent uses it to try commands that need no secrets.
    pub fn without_secrets(intent: Intent) -> Self {
        Self { intent, ..Self::default() }
    }
}

/// The cluster's secrets. They never leave the managers, and `Debug` prints none of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets {
    /// The current CA, which signs certificates; `None` before the cluster exists.
    pub ca: Option<CaKeys>,
    /// During a rotation of the CA: the next CA, which does not sign yet.
    pub next_ca: Option<CaKeys>,
    /// The secret of the join token for workers, hexadecimal.
    pub worker_secret: SecretString,
    /// The secret of the join token for managers, hexadecimal. It is empty from a manager's leave until a user asks for the token.
    pub manager_secret: SecretString,
}

/// A CA's certificate and private key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaKeys {
    /// The certificate, PEM.
    pub cert: String,
    /// The private key, PEM (PKCS #8).
    pub key: SecretString,
}

/// A string that `Debug` does not print.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretString(pub String);

impl fmt::Debug for SecretString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretString(…)")
    }
}

impl From<String> for SecretString {
    fn from(text: String) -> Self {
        Self(text)
    }
}
