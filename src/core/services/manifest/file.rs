//! A manifest, and the errors that point into its file.

use overlay_api::model::{FloatingAddress, Name, Policy};
use overlay_api::{ApiError, ErrorCode, NetworkCreate, ServiceCreate};

use crate::services::yaml::{self, Lines, YamlError};

/// The label that has the name of the manifest which has created a network, a service or a policy.
pub const OWNER: &str = "overlay.apply";

/// The networks, services and policies that a file describes.
#[derive(Debug)]
pub struct Manifest {
    /// The name that marks what this manifest creates.
    pub name: Option<Name>,
    pub(super) networks: Vec<NetworkCreate>,
    pub(super) services: Vec<ServiceCreate>,
    /// Its policies.
    pub policies: Vec<Policy>,
    /// Its floating addresses.
    pub floating: Vec<FloatingAddress>,
    /// The file that it comes from, and where its values stand there.
    pub(super) file: String,
    pub(super) lines: Lines,
}

impl Manifest {
    /// Puts the file, the line and the key in front of an error. `item` is a position in the list that the key has.
    pub(super) fn locate(&self, keys: &[&str], item: Option<usize>, error: ApiError) -> ApiError {
        let item = item.map(|item| item.to_string());
        let line = self.lines.of(&[keys, item.as_deref().as_slice()].concat());
        located(&self.file, line, keys, error)
    }
}

/// Puts a place in front of an error. Without the name of a file, that is only the key.
pub(super) fn located(file: &str, line: usize, keys: &[&str], error: ApiError) -> ApiError {
    let key = if keys.is_empty() { String::new() } else { format!(" {}:", keys.join(".").escape_debug()) };
    let place = if file.is_empty() { String::new() } else { format!("{file}: line {line}:") };
    ApiError { error: format!("{place}{key} {error}").trim_start().to_owned(), ..error }
}

/// Decodes the bytes of a manifest.
///
/// # Errors
/// The file is too large, or neither UTF-8 nor UTF-16.
pub fn decode(file: &str, bytes: &[u8]) -> Result<String, ApiError> {
    yaml::decode(bytes).map_err(|error| not_yaml(file, &error))
}

pub(super) fn not_yaml(file: &str, error: &YamlError) -> ApiError {
    let hint = error.hint.unwrap_or("the file must be YAML; `overlayctl apply --help` shows an example");
    invalid(format!("{file}: {error}"), hint)
}

pub(super) fn invalid(cause: impl Into<String>, hint: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::Invalid, cause).hint(hint)
}
