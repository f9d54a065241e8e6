//! Reads the files that users name.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::error::Error;

/// Reads a file, or the standard input for `-`. It reads no more than it takes to see that the file exceeds `limit`.
pub(crate) fn read(file: &Path, limit: usize) -> Result<Vec<u8>, Error> {
    let read = || {
        let source: Box<dyn Read> =
            if file == "-" { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
        let mut content = Vec::new();
        source.take(limit as u64 + 1).read_to_end(&mut content)?;
        Ok(content)
    };
    read().map_err(|source| Error::File { file: file.to_owned(), source })
}

/// What messages call a file.
pub(crate) fn name(file: &Path) -> String {
    if file == "-" { "standard input".to_owned() } else { file.display().to_string() }
}
