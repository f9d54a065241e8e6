//! Reads the documents of a file, and expands their aliases and merge keys. The limits are checked while it reads, so
//! no file takes much time or memory.

use std::collections::BTreeMap;
use std::ops::Range;

use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, StrInput, StructureStyle, Tag};

use super::error::YamlError;
use super::lines::{Comma, Lines};
use super::source;
use super::value::{Map, Value};

/// The limits of a file, after its aliases are expanded.
const MAX_DEPTH: usize = 64;
const MAX_VALUES: usize = 200_000;
const MAX_TEXT_BYTES: usize = 4 << 20;
const MAX_KEY_BYTES: usize = 1024;

/// The value of a document, and where its parts stand.
pub type Document = (Value, Lines);

/// Reads as Docker does, which ignores all that follows the first document.
pub fn read(file: &[u8]) -> Result<Value, YamlError> {
    read_as(file, Dialect::Docker).and_then(only_document).map(|(value, _)| value)
}

/// Reads a file that has one document. Each single value is the text that stands in the file, so `1.10` stays `1.10`.
pub fn read_verbatim(file: &[u8]) -> Result<Document, YamlError> {
    read_documents(file).and_then(only_document)
}

/// Reads all documents that are not empty, each as [`read_verbatim`] does.
pub fn read_documents(file: &[u8]) -> Result<Vec<Document>, YamlError> {
    read_as(file, Dialect::Verbatim)
}

/// The document of a file that may have at most one.
pub fn only_document(mut documents: Vec<Document>) -> Result<Document, YamlError> {
    if let Some((_, lines)) = documents.get(1) {
        let cause = format!("line {}: the file has a second document", lines.of(&[]));
        return Err(YamlError::new(cause, "merge the documents, or give each a file"));
    }
    Ok(documents.pop().unwrap_or_default())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Docker,
    Verbatim,
}

fn read_as(file: &[u8], dialect: Dialect) -> Result<Vec<Document>, YamlError> {
    Reader::new(&source::decode(file)?, dialect).documents()
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    dialect: Dialect,
    /// The line of the latest event.
    line: usize,
    /// Its characters.
    span: Range<usize>,
    anchors: BTreeMap<usize, (Value, Lines)>,
    /// The values and their bytes of text that have been read or copied so far.
    values: usize,
    bytes: usize,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, dialect: Dialect) -> Self {
        let options = granit_parser::options! { block_scalar_eof_without_line_feed: true };
        let parser = Parser::new_from_str_with_options(text, options);
        Self { parser, dialect, line: 1, span: 0..0, anchors: BTreeMap::new(), values: 0, bytes: 0 }
    }

    fn documents(mut self) -> Result<Vec<Document>, YamlError> {
        let mut documents = Vec::new();
        while let Some(event) = self.next_document()? {
            let mut lines = Lines::at(self.line);
            let value = self.value(event, 0, &mut lines)?;
            if value != Value::Null {
                documents.push((value, lines));
            }
            if self.dialect == Dialect::Docker {
                break;
            }
        }
        Ok(documents)
    }

    /// Returns the first event of the next document's value.
    fn next_document(&mut self) -> Result<Option<Event<'a>>, YamlError> {
        loop {
            match self.next()? {
                Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. } => {}
                Event::StreamEnd { .. } => return Ok(None),
                event => return Ok(Some(event)),
            }
        }
    }

    fn next(&mut self) -> Result<Event<'a>, YamlError> {
        let next = self.parser.next_event().ok_or_else(|| self.invalid("the file ends too early"))?;
        let (event, span) = next.map_err(|error| match error.kind() {
            // The parser looks ahead, so it may reach its own limit before this one is checked.
            ErrorKind::RecursionLimitExceeded => self.too_deep(),
            _ => YamlError::from_parser(&error),
        })?;
        self.line = span.start.line();
        self.span = span.start.index()..span.end.index();
        Ok(event)
    }

    /// Reads the value that starts with `event`, inside of `depth` lists and mappings.
    fn value(&mut self, event: Event<'a>, depth: usize, lines: &mut Lines) -> Result<Value, YamlError> {
        self.count(event.scalar().map_or(0, |(text, _)| text.len()), depth)?;
        let anchor = event.anchor_id();
        lines.has_anchor = anchor.is_some();
        lines.tag = event.tag().filter(|tag| !tag.is_yaml_core_schema()).map(Tag::original);
        let value = match event {
            Event::Scalar { value, style, tag, .. } => match scalar(&value, style, tag.as_deref()) {
                Value::Literal(_) | Value::Text(_) if self.dialect == Dialect::Verbatim => {
                    Value::from(&*value)
                }
                meaning => meaning,
            },
            Event::SequenceStart { style, .. } => Value::List(self.list(style, depth + 1, lines)?),
            Event::MappingStart { .. } => Value::Map(self.mapping(depth + 1, lines)?),
            Event::Alias { anchor_id, .. } => {
                let anchored = self.anchors.remove(&anchor_id);
                let (value, original) =
                    anchored.ok_or_else(|| self.invalid("an alias is inside of its own anchor"))?;
                self.count_copy(&value, depth)?;
                lines.tag.clone_from(&original.tag);
                lines.inherit(&original);
                self.anchors.insert(anchor_id, (value.clone(), original));
                value
            }
            _ => return Err(self.invalid("a value is missing")),
        };
        if let Some(anchor) = anchor {
            self.count_copy(&value, depth)?;
            self.anchors.insert(anchor, (value.clone(), lines.clone()));
        }
        Ok(value)
    }

    fn list(
        &mut self,
        style: StructureStyle,
        depth: usize,
        lines: &mut Lines,
    ) -> Result<Vec<Value>, YamlError> {
        let mut items = Vec::new();
        // Where the item before ends, if a comma has ended it.
        let mut former_end = None;
        loop {
            let event = self.next()?;
            if matches!(event, Event::SequenceEnd { .. }) {
                return Ok(items);
            }
            let is_bare = matches!(style, StructureStyle::Flow)
                && matches!(event.scalar(), Some((_, ScalarStyle::Plain { .. })));
            let comma = |end: usize| if self.span.start == end + 1 { Comma::Tight } else { Comma::Spaced };
            let lines = lines.add(items.len().to_string(), self.line);
            lines.comma = former_end.filter(|_| is_bare).map(comma);
            former_end = is_bare.then_some(self.span.end);
            items.push(self.value(event, depth, lines)?);
        }
    }

    fn mapping(&mut self, depth: usize, lines: &mut Lines) -> Result<Map, YamlError> {
        let mut map = Map::new();
        let mut merged = Map::new();
        let mut merged_lines = Lines::default();
        loop {
            let event = self.next()?;
            if matches!(event, Event::MappingEnd { .. }) {
                break;
            }
            if matches!(event.scalar(), Some(("<<", ScalarStyle::Plain { .. }))) {
                let event = self.next()?;
                let mut source_lines = Lines::default();
                let sources = self.value(event, depth, &mut source_lines)?;
                for position in 0..sources.items().len() {
                    merged_lines.inherit(source_lines.below(&position.to_string()));
                }
                self.merge(sources, &mut merged)?;
                continue;
            }
            let key = self.key(event, depth)?;
            if map.contains_key(&key) {
                return Err(self.invalid(&format!("the key {key:?} is there twice")));
            }
            let lines = lines.add(key.clone(), self.line);
            let event = self.next()?;
            map.insert(key, self.value(event, depth, lines)?);
        }
        // The mapping's own entries win, also if they stand before the merge key.
        merged.extend(map);
        lines.inherit(&merged_lines);
        Ok(merged)
    }

    fn key(&mut self, event: Event<'a>, depth: usize) -> Result<String, YamlError> {
        match self.value(event, depth, &mut Lines::default())? {
            Value::Text(key) | Value::Literal(key) if key.len() <= MAX_KEY_BYTES => Ok(key),
            _ => Err(self.invalid(&format!("a key must be a text of at most {MAX_KEY_BYTES} bytes"))),
        }
    }

    /// Adds the entries that follow `<<`. Of several mappings, the first one wins.
    fn merge(&self, sources: Value, merged: &mut Map) -> Result<(), YamlError> {
        let sources = if let Value::List(sources) = sources { sources } else { vec![sources] };
        for source in sources {
            let Value::Map(source) = source else { return Err(self.invalid("<< merges only mappings")) };
            for (key, value) in source {
                merged.entry(key).or_insert(value);
            }
        }
        Ok(())
    }

    fn count_copy(&mut self, value: &Value, depth: usize) -> Result<(), YamlError> {
        match value {
            Value::Null => self.count(0, depth),
            Value::Literal(text) | Value::Text(text) => self.count(text.len(), depth),
            Value::List(items) => {
                self.count(0, depth)?;
                items.iter().try_for_each(|item| self.count_copy(item, depth + 1))
            }
            Value::Map(map) => {
                self.count(0, depth)?;
                map.iter().try_for_each(|(key, value)| {
                    self.count(key.len(), depth + 1)?;
                    self.count_copy(value, depth + 1)
                })
            }
        }
    }

    /// Counts one value with so many bytes of text.
    fn count(&mut self, bytes: usize, depth: usize) -> Result<(), YamlError> {
        self.values += 1;
        self.bytes += bytes;
        if depth > MAX_DEPTH {
            Err(self.too_deep())
        } else if self.values > MAX_VALUES {
            Err(self.too_much(&format!("{MAX_VALUES} values")))
        } else if self.bytes > MAX_TEXT_BYTES {
            Err(self.too_much(&format!("{} MiB of text", MAX_TEXT_BYTES >> 20)))
        } else {
            Ok(())
        }
    }

    fn too_deep(&self) -> YamlError {
        self.too_much(&format!("{MAX_DEPTH} levels of lists and mappings"))
    }

    fn too_much(&self, limit: &str) -> YamlError {
        let cause = format!("line {}: the file has more than {limit}", self.line);
        let hint =
            "an alias counts with all that it stands for; remove what is not needed, or split the file";
        YamlError::new(cause, hint)
    }

    fn invalid(&self, cause: &str) -> YamlError {
        YamlError::syntax(self.line, cause)
    }
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Value {
    let is_untagged = tag.is_none_or(|tag| tag.suffix() == "!");
    match tag.and_then(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:")).as_deref() {
        None if is_untagged && matches!(style, ScalarStyle::Plain { .. }) => Value::plain(text),
        Some("null" | "bool" | "int" | "float" | "timestamp") => Value::plain(text),
        Some("binary") => {
            let base64: String =
                text.chars().filter(|c| c.is_ascii_alphanumeric() || "+/=".contains(*c)).collect();
            Value::Literal(format!("!!binary '{base64}'"))
        }
        _ => text.into(),
    }
}
