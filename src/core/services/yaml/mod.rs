//! Reads and writes YAML, for stack files and for manifests. Both have the same limits.
//!
//! Values mean what they mean to Docker. Docker and Compose use the same parser, so a value of a stack file keeps its meaning
//! if it keeps its spelling: `2024_01` is a number for both, and `"2024_01"` is a text.

mod error;
mod lines;
mod read;
mod source;
#[cfg(test)]
mod tests;
mod value;
mod write;

pub use error::YamlError;
pub use lines::{Comma, Lines};
pub use read::{Document, only_document, read, read_documents, read_verbatim};
pub use source::{MAX_FILE_BYTES, decode};
pub use value::{Map, Value, map};
pub use write::{is_printable, line, write};
