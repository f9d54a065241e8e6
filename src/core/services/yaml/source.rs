//! The text of a YAML file: its encoding, and the liberties that Docker's parser allows but the standard does not.

use granit_parser::{ErrorKind, ScanError};

use super::error::YamlError;

/// The size of the largest file.
pub const MAX_FILE_BYTES: usize = 2 << 20;

/// Decodes UTF-8, or UTF-16 with a byte order mark, which PowerShell writes.
pub fn decode(file: &[u8]) -> Result<String, YamlError> {
    if file.len() > MAX_FILE_BYTES {
        let cause = format!("the file is larger than {} MiB", MAX_FILE_BYTES >> 20);
        return Err(YamlError::new(cause, "split it into several"));
    }
    let invalid = |cause: String| YamlError::new(cause, "save the file as UTF-8");
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let text: Option<String> =
            char::decode_utf16(pairs.iter().copied().map(unit)).map(Result::ok).collect();
        text.filter(|_| rest.is_empty()).ok_or_else(|| invalid("the file is not valid UTF-16".to_owned()))
    };
    let text = match file {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        _ => String::from_utf8(file.to_vec()).map_err(|error| {
            let line = file[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
            invalid(format!("line {line} is not valid UTF-8"))
        })?,
    };
    if text.contains('\0') {
        return Err(invalid("the file contains zero bytes".to_owned()));
    }
    // For Docker, this character ends a line.
    Ok(text.replace('\u{85}', "\n"))
}

/// If Docker reads what the parser has stopped at, this spells it as the standard demands, and returns true.
pub(super) fn repair(text: &mut String, error: &ScanError) -> bool {
    let Some((before, after)) = error.marker().byte_offset().and_then(|at| text.split_at_checked(at)) else {
        return false;
    };
    let at = before.len();
    match error.kind() {
        // "80:80"#web
        ErrorKind::CommentNotSeparated if after.starts_with('#') => text.insert(at, ' '),
        // [cat, -]
        ErrorKind::PlainScalarStartsWithDashFlowIndicator if after.starts_with('-') => {
            text.replace_range(at..=at, "'-'");
        }
        // Between brackets, a tab may indent a line.
        ErrorKind::TabInBlockIndentation | ErrorKind::TabInPlainScalar if is_between_brackets(before) => {
            // The error is behind the tab, or at the word before it.
            let line = before.rfind('\n').map_or(0, |end| end + 1);
            let Some(tab) = text[line..].find('\t').map(|tab| line + tab) else { return false };
            text.replace_range(tab..=tab, " ");
        }
        _ => return false,
    }
    true
}

fn is_between_brackets(before: &str) -> bool {
    before.matches(['[', '{']).count() > before.matches([']', '}']).count()
}
