//! The text of a YAML file.

use super::error::YamlError;
use crate::text;

/// The size of the largest file.
pub const MAX_FILE_BYTES: usize = 2 << 20;

/// Decodes UTF-8, or UTF-16 with a byte order mark, which PowerShell writes.
pub fn decode(file: &[u8]) -> Result<String, YamlError> {
    if file.len() > MAX_FILE_BYTES {
        let cause = format!("the file is larger than {} MiB", MAX_FILE_BYTES >> 20);
        return Err(YamlError::new(cause, "split it into several"));
    }
    let invalid = |cause: String| YamlError::new(cause, "save the file as UTF-8");
    let text = text::decode(file).map_err(|error| invalid(error.to_string()))?;
    if text.contains('\0') {
        return Err(invalid("the file contains zero bytes".to_owned()));
    }
    // For Docker, this character ends a line.
    Ok(text.replace('\u{85}', "\n"))
}
