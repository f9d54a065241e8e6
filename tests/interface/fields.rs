//! Lists the fields and enum values that serde reads or writes for a type, with paths as in `jq`.

use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value};

use crate::Lines;

/// Whether Overlay reads or writes the value.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Direction {
    In,
    Out,
}

impl Direction {
    pub(crate) fn settings(self) -> SchemaSettings {
        match self {
            Self::In => SchemaSettings::draft2020_12().for_deserialize(),
            Self::Out => SchemaSettings::draft2020_12().for_serialize(),
        }
    }
}

/// Lists the type that has this schema. Each line starts with `prefix`.
pub(crate) fn lines(prefix: &str, schema: fn(&mut SchemaGenerator) -> Schema, direction: Direction) -> Lines {
    let mut generator = direction.settings().with(|it| it.inline_subschemas = true).into_generator();
    let mut lines = Lines::new();
    list(&format!("{prefix} "), schema(&mut generator).as_value(), direction, &mut lines);
    lines
}

fn list(path: &str, schema: &Value, direction: Direction, lines: &mut Lines) {
    assert!(schema.get("$ref").is_none(), "{path}: a type that contains itself cannot be listed");
    if schema == true {
        lines.insert(format!("{path}: any"));
    }
    for choice in ["allOf", "anyOf", "oneOf"].iter().flat_map(|key| elements(&schema[key])) {
        list(path, choice, direction, lines);
    }
    let words: Vec<_> =
        elements(&schema["enum"]).iter().chain(schema.get("const")).flat_map(Value::as_str).collect();
    lines.extend(words.iter().map(|word| format!("{path} = {word}")));
    for kind in elements(&schema["type"]).iter().flat_map(Value::as_str).filter(|_| words.is_empty()) {
        match kind {
            "null" => {}
            "array" => list(&format!("{path}[]"), &schema["items"], direction, lines),
            "object" => list_fields(path, schema, direction, lines),
            "integer" => lines.extend([format!("{path}: number")]),
            _ => lines.extend([format!("{path}: {kind}")]),
        }
    }
}

fn list_fields(path: &str, schema: &Value, direction: Direction, lines: &mut Lines) {
    list(&format!("{path}.*"), &schema["additionalProperties"], direction, lines);
    for (name, field) in schema["properties"].as_object().into_iter().flat_map(Map::iter) {
        let mut path = format!("{path}.{name}");
        if !elements(&schema["required"]).iter().any(|required| required == name) {
            match direction {
                Direction::In => lines.extend([format!("{path} is optional")]),
                Direction::Out => path.push('?'),
            }
        }
        list(&path, field, direction, lines);
    }
}

/// The values of a keyword that has a list of them, one, or none.
pub(crate) fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(values) => values,
        one => std::slice::from_ref(one),
    }
}
