//! Writes YAML. A text has quotes unless every version of YAML reads it as a text.

use super::value::{Map, Value};

/// A longer key needs a `?` in front (YAML 1.2, section 8.2.2).
const MAX_IMPLICIT_KEY: usize = 1000;

/// Writes a document that Docker and Compose read as this mapping.
pub fn write(map: &Map) -> String {
    let mut out = String::new();
    mapping(map, "", &mut out);
    out
}

/// Whether a character stands for itself in a line of YAML. Docker also ends a line at U+2028 and U+2029.
pub fn is_printable(character: char) -> bool {
    !character.is_control() && !"\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(character)
}

/// The first key goes to the end of `out`, and the others into lines that start with `indent`.
fn mapping(map: &Map, indent: &str, out: &mut String) {
    for (position, (key, value)) in map.iter().enumerate() {
        let key = line(key);
        out.push_str(if position == 0 { "" } else { indent });
        out.push_str(&if key.len() > MAX_IMPLICIT_KEY { format!("? {key}\n{indent}:") } else { key + ":" });
        let inner = format!("{indent}  ");
        let is_block = !matches!(value, Value::Text(_)) && one_line(value).is_none();
        out.push_str(&if is_block { format!("\n{inner}") } else { " ".to_owned() });
        node(value, &inner, out);
    }
}

fn node(value: &Value, indent: &str, out: &mut String) {
    match (value, one_line(value)) {
        (_, Some(line)) => out.push_str(&(line + "\n")),
        (Value::Map(map), _) => mapping(map, indent, out),
        (Value::Text(text), _) => {
            out.push_str(if text.ends_with('\n') { "|\n" } else { "|-\n" });
            for line in text.lines() {
                out.extend([if line.is_empty() { "" } else { indent }, line, "\n"]);
            }
        }
        (list, _) => {
            for (position, item) in list.items().iter().enumerate() {
                out.extend([if position == 0 { "" } else { indent }, "- "]);
                node(item, &format!("{indent}  "), out);
            }
        }
    }
}

/// Returns `None` for values that take several lines.
fn one_line(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some("null".to_owned()),
        Value::Literal(word) => Some(word.clone()),
        Value::Text(text) => (!suits_block(text)).then(|| line(text)),
        Value::List(items) => items.is_empty().then(|| "[]".to_owned()),
        Value::Map(map) => map.is_empty().then(|| "{}".to_owned()),
    }
}

/// Whether a text, such as a script, can be written line by line after a `|`.
fn suits_block(text: &str) -> bool {
    let lines = text.strip_suffix('\n').unwrap_or(text);
    lines.contains('\n') && lines.trim() == lines && lines.chars().all(|c| c == '\n' || is_printable(c))
}

/// A text as a key, or as a value on one line.
pub fn line(text: &str) -> String {
    if !text.chars().all(is_printable) {
        let escaped = |character: char| match character {
            '"' | '\\' | '\n' | '\t' => character.escape_default().to_string(),
            _ if is_printable(character) => character.to_string(),
            _ => format!("\\u{:04x}", u32::from(character)),
        };
        format!("\"{}\"", text.chars().map(escaped).collect::<String>())
    } else if needs_quotes(text) {
        format!("'{}'", text.replace('\'', "''"))
    } else {
        text.to_owned()
    }
}

fn needs_quotes(text: &str) -> bool {
    const KEYWORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    let start = ["--", "./", "../"].iter().find_map(|prefix| text.strip_prefix(prefix)).unwrap_or(text);
    !start.starts_with(|first: char| first.is_ascii_alphabetic() || "/$".contains(first))
        || text.ends_with([':', ' '])
        || text.contains(": ")
        || text.contains(" #")
        || KEYWORDS.iter().any(|keyword| text.eq_ignore_ascii_case(keyword))
}
