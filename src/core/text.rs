//! Turns the files that people save into text. Editors on Windows write a byte order mark, and PowerShell writes UTF-16.

use std::borrow::Cow;
use std::io;

use encoding_rs::UTF_8;

/// Decodes UTF-8, or UTF-16 with a byte order mark. The text has no such mark.
///
/// # Errors
/// The file has another encoding. The error names the line.
pub fn decode(file: &[u8]) -> io::Result<Cow<'_, str>> {
    let (text, encoding, is_malformed) = UTF_8.decode(file);
    if !is_malformed {
        return Ok(text);
    }
    let line = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default().split('\n').count();
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("line {line} is not valid {}", encoding.name())))
}

/// As [`decode`], for a file in which only ASCII counts. Its comments may have any encoding.
pub fn decode_lossy(file: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(file).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_byte_order_mark_chooses_the_encoding() {
        let marked = "\u{feff}größe\r\n";
        for file in [
            "größe\r\n".into(),
            marked.into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<_>>(),
        ] {
            assert_eq!(decode(&file).unwrap(), "größe\r\n");
            assert_eq!(decode_lossy(&file), "größe\r\n");
        }
    }

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        assert_eq!(decode(b"a\n\xf6\nb").unwrap_err().to_string(), "line 2 is not valid UTF-8");
        assert_eq!(decode(b"\xff\xfea\0b").unwrap_err().to_string(), "line 1 is not valid UTF-16LE");
        assert_eq!(decode_lossy(b"a # \xf6\nb"), "a # \u{fffd}\nb");
    }
}
