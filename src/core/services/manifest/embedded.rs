//! Checks the policies of a Compose file or a stack file as they are written. Compose's output no longer shows where commas
//! stood, and lacks the keys below services.

use overlay_api::ApiError;

use super::entry::Entry;
use super::misplaced::{self, COMPOSE_KEY, MANIFEST_KEY};
use super::policy_reader::is_as_written;
use super::{kubernetes, punctuation};
use crate::services::yaml::{Document, Value};

/// Checks the documents of the file that users know as `file`. Its policies may be incomplete, because files are merged.
///
/// # Errors
/// The first mistake, with its line and key.
pub fn check_embedded(file: &str, documents: &[Document]) -> Result<(), ApiError> {
    kubernetes::check(file, documents)?;
    for (value, lines) in documents {
        let top = Entry::top(file, value, lines);
        misplaced::check_compose_file(&top)?;
        let Some(section) = embedded_section(value).iter().try_fold(top, |entry, key| entry.field(key))
        else {
            continue;
        };
        for (_, policy) in section.fields().filter(|(_, policy)| !is_as_written(policy)) {
            punctuation::check(&policy)?;
        }
    }
    Ok(())
}

/// The keys that lead to the policies of such a document. They may be a whole manifest, as `policy suggest` prints it.
pub fn embedded_section(document: &Value) -> &'static [&'static str] {
    match document.get(COMPOSE_KEY).and_then(|all| all.get(MANIFEST_KEY)) {
        Some(section) if !matches!(section.get("for"), Some(Value::Text(_))) => &[COMPOSE_KEY, MANIFEST_KEY],
        _ => &[COMPOSE_KEY],
    }
}
