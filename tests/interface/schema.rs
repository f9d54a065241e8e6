//! Describes what serde reads or writes for a type as JSON Schema, with the doc comments as descriptions.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use serde_json::{Map, Value, json};
use syn::{Attribute, Field, Fields, Item, ItemEnum, Type};

use crate::fields::{Direction, serde};
use crate::source::{Source, doc, literal, name_and_argument};

const COMPONENTS: &str = "#/components/schemas/";

/// The schemas of the named types that were asked for so far.
pub(crate) struct Schemas<'a> {
    source: &'a Source,
    components: BTreeMap<String, Value>,
}

impl<'a> Schemas<'a> {
    pub(crate) const fn new(source: &'a Source) -> Self {
        Self { source, components: BTreeMap::new() }
    }

    pub(crate) fn components(self) -> BTreeMap<String, Value> {
        self.components
    }

    /// The schema that a `$ref` leads to.
    pub(crate) fn resolve<'b>(&'b self, schema: &'b Value) -> &'b Value {
        let name = schema["$ref"].as_str().and_then(|it| it.strip_prefix(COMPONENTS));
        name.and_then(|name| self.components.get(name)).unwrap_or(schema)
    }

    pub(crate) fn of(&mut self, ty: &Type, direction: Direction) -> Result<Value> {
        let (name, argument) = name_and_argument(ty)?;
        Ok(match (&*name, argument) {
            ("Box", Some(inner)) => self.of(inner, direction)?,
            ("Option", Some(inner)) => nullable(self.of(inner, direction)?),
            ("Vec" | "BTreeSet", Some(inner)) => {
                json!({"type": "array", "items": self.of(inner, direction)?})
            }
            ("BTreeMap", Some(inner)) => {
                json!({"type": "object", "additionalProperties": self.of(inner, direction)?})
            }
            ("bool", _) => json!({"type": "boolean"}),
            ("Value", _) => json!({}),
            ("u8", _) => json!({"type": "integer", "minimum": 0, "maximum": u8::MAX}),
            ("u16", _) => json!({"type": "integer", "minimum": 0, "maximum": u16::MAX}),
            ("u32" | "u64" | "usize", _) => json!({"type": "integer", "format": "int64", "minimum": 0}),
            ("NonZeroU32", _) => json!({"type": "integer", "format": "int64", "minimum": 1}),
            ("i32" | "i64", _) => json!({"type": "integer", "format": "int64"}),
            ("f32" | "f64", _) => json!({"type": "number"}),
            ("String" | "PathBuf", _) => json!({"type": "string"}),
            ("Ipv4Addr", _) => json!({"type": "string", "format": "ipv4"}),
            ("Ipv6Addr", _) => json!({"type": "string", "format": "ipv6"}),
            ("IpAddr", _) => json!({"type": "string", "examples": ["10.0.0.2"]}),
            ("IpNet", _) => json!({"type": "string", "examples": ["10.0.0.0/24"]}),
            ("SocketAddr", _) => json!({"type": "string", "examples": ["10.0.0.2:2377"]}),
            _ => self.component(&name, direction)?,
        })
    }

    /// Refers to a named type. If requests and responses differ in it, that of requests gets the suffix `Input`.
    fn component(&mut self, name: &str, direction: Direction) -> Result<Value> {
        let schema = self.definition(name, direction)?;
        let is_taken = self.components.get(name).is_some_and(|other| *other != schema);
        let name = if is_taken { format!("{name}Input") } else { name.to_owned() };
        let reference = json!({"$ref": format!("{COMPONENTS}{name}")});
        self.components.insert(name, schema);
        Ok(reference)
    }

    fn definition(&mut self, name: &str, direction: Direction) -> Result<Value> {
        let item = self.source.find(name)?;
        let attributes = match item {
            Some(Item::Struct(it)) => &*it.attrs,
            Some(Item::Enum(it)) => &it.attrs,
            Some(Item::Type(it)) => &it.attrs,
            _ => &[],
        };
        let schema = match (item, direction.stand_in(attributes)?) {
            _ if self.source.is_text(name) => json!({"type": "string"}),
            (_, Some(ty)) => self.inline(&ty, direction)?,
            (Some(Item::Type(it)), _) => self.of(&it.ty, direction)?,
            (Some(Item::Enum(it)), _) => self.variants(it, direction)?,
            (Some(Item::Struct(it)), _) => self.fields(name, &it.attrs, &it.fields, direction)?,
            _ => bail!("the type {name} is unknown\nhint: add it or its file in tests/interface"),
        };
        let original = self.original(name).map(|it| doc(&it.attrs));
        Ok(described(schema, original.unwrap_or_else(|| doc(attributes))))
    }

    /// The schema of a type, without a component for it.
    fn inline(&mut self, ty: &Type, direction: Direction) -> Result<Value> {
        let (name, _) = name_and_argument(ty)?;
        if self.source.find(&name)?.is_some() {
            self.definition(&name, direction)
        } else {
            self.of(ty, direction)
        }
    }

    fn fields(
        &mut self,
        name: &str,
        container: &[Attribute],
        fields: &Fields,
        direction: Direction,
    ) -> Result<Value> {
        let (mut properties, mut required, mut choices) = (Map::new(), Vec::<Value>::new(), Vec::new());
        for field in fields {
            let has = |key| serde(&field.attrs, key).is_some();
            let ty = direction.stand_in(&field.attrs)?.unwrap_or_else(|| field.ty.clone());
            let Some(ident) = &field.ident else { return self.of(&ty, direction) };
            if has("flatten") {
                let inner = self.inline(&ty, direction)?;
                properties.extend(inner["properties"].as_object().cloned().unwrap_or_default());
                required.extend(inner["required"].as_array().cloned().unwrap_or_default());
                choices.extend(inner.get("anyOf").map(|variants| json!({"anyOf": variants})));
                continue;
            }
            let (outer, argument) = name_and_argument(&ty)?;
            let (is_optional, ty) = match (direction, argument) {
                (Direction::In, _) => {
                    (has("default") || serde(container, "default").is_some() || outer == "Option", &ty)
                }
                (Direction::Out, Some(inner)) if has("skip_serializing_if") && outer == "Option" => {
                    (true, inner)
                }
                (Direction::Out, _) => (has("skip_serializing_if"), &ty),
            };
            let names = direction.names(container, &field.attrs, ident)?;
            required.extend(names.first().filter(|_| !is_optional).map(|name| name.as_str().into()));
            for key in names {
                properties.insert(key, described(self.of(ty, direction)?, self.field_doc(name, field)));
            }
        }
        let mut schema = json!({"type": "object", "properties": properties});
        for (key, values) in [("required", required), ("allOf", choices)] {
            if !values.is_empty() {
                schema[key] = values.into();
            }
        }
        Ok(schema)
    }

    fn variants(&mut self, item: &ItemEnum, direction: Direction) -> Result<Value> {
        let (tag, untagged) = (serde(&item.attrs, "tag"), serde(&item.attrs, "untagged").is_some());
        let (mut words, mut others, mut meanings) = (Vec::new(), Vec::new(), Vec::new());
        for variant in &item.variants {
            let names = match variant.discriminant.as_ref().and_then(|(_, keyword)| literal(keyword)) {
                Some(keyword) => vec![keyword],
                None => direction.names(&item.attrs, &variant.attrs, &variant.ident)?,
            };
            for name in names {
                let content = self.fields("", &variant.attrs, &variant.fields, direction)?;
                let schema = match &tag {
                    _ if untagged => content,
                    Some(tag) => {
                        json!({"allOf": [{"properties": {tag: {"const": name}}, "required": [tag]}, content]})
                    }
                    None if variant.fields.is_empty() => {
                        meanings.push(format!("- `{name}`: {}", doc(&variant.attrs)));
                        words.push(name);
                        continue;
                    }
                    None => json!({"type": "object", "properties": {&name: content}, "required": [name]}),
                };
                others.push(described(schema, doc(&variant.attrs)));
            }
        }
        let keywords = json!({"type": "string", "enum": words, "description": meanings.join("\n")});
        if others.is_empty() {
            return Ok(keywords);
        }
        others.extend((!words.is_empty()).then_some(keywords));
        Ok(json!({"anyOf": others}))
    }

    /// The type whose JSON a type of `api::former` reads or writes. Only the original has doc comments for users.
    fn original(&self, name: &str) -> Option<&'a syn::ItemStruct> {
        match self.source.find(name.strip_suffix("Body").or_else(|| name.strip_prefix("Given"))?) {
            Ok(Some(Item::Struct(it))) => Some(it),
            _ => None,
        }
    }

    fn field_doc(&self, container: &str, field: &Field) -> String {
        let Some((original, ident)) = self.original(container).zip(field.ident.as_ref()) else {
            return doc(&field.attrs);
        };
        let same = original.fields.iter().find(|other| other.ident == field.ident);
        same.map_or_else(|| format!("The same as `options.{ident}`."), |same| doc(&same.attrs))
    }
}

fn nullable(mut schema: Value) -> Value {
    let Some(kind) = schema["type"].as_str() else { return json!({"anyOf": [schema, {"type": "null"}]}) };
    schema["type"] = json!([kind, "null"]);
    schema
}

/// Puts a text in front of a schema's description.
fn described(mut schema: Value, text: String) -> Value {
    if !text.is_empty() {
        let rest = schema["description"].as_str().map(|rest| format!("\n\n{rest}")).unwrap_or_default();
        schema["description"] = (text + &rest).into();
    }
    schema
}
