//! Makes the components of the OpenAPI description of the schemas that `schemars` derives.

use heck::ToUpperCamelCase as _;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use crate::fields::{Direction, elements};

const COMPONENTS: &str = "#/components/schemas/";

/// A generator whose schemas suit readers, and the programs that generate clients.
pub(crate) fn generator(direction: Direction) -> SchemaGenerator {
    let settings = direction.settings().with(|it| it.definitions_path = COMPONENTS.into());
    settings
        .with_transform(RecursiveTransform(move |schema: &mut Schema| tidy(schema, direction)))
        .into_generator()
}

/// Returns a schema with the transforms of its generator applied.
pub(crate) fn of(generator: &mut SchemaGenerator, schema: fn(&mut SchemaGenerator) -> Schema) -> Value {
    let mut schema = schema(generator);
    generator.transforms_mut().for_each(|transform| transform.transform(&mut schema));
    schema.to_value()
}

/// The named types of requests and responses.
pub(crate) struct Components {
    pub(crate) schemas: Map<String, Value>,
    /// The types in which requests and responses differ. Those of requests have the suffix `Input`.
    differing: Vec<String>,
}

impl Components {
    pub(crate) fn new(mut requests: SchemaGenerator, mut responses: SchemaGenerator) -> Self {
        let requests = requests.take_definitions(true);
        let mut components = Self { schemas: responses.take_definitions(true), differing: Vec::new() };
        // A type also differs if one of its parts does.
        while let Some((name, _)) =
            requests.iter().find(|(name, schema)| components.is_new_difference(name, schema))
        {
            components.differing.push(name.clone());
        }
        for (name, schema) in requests {
            let name = if components.differing.contains(&name) { name + "Input" } else { name };
            components.schemas.insert(name, components.in_request(&schema));
        }
        components.name_variants();
        components
    }

    /// Gives each variant with data a schema of its own. Some generators of clients fail at an anonymous object in a choice.
    fn name_variants(&mut self) {
        let mut named = Map::new();
        for (name, schema) in &mut self.schemas {
            for variant in schema.get_mut("anyOf").and_then(Value::as_array_mut).into_iter().flatten() {
                let Some(tag) = variant["required"][0].as_str().map(str::to_owned) else { continue };
                let name = format!("{name}{}", tag.to_upper_camel_case());
                variant["properties"][tag]["description"] = variant["description"].clone();
                let reference = json!({"$ref": format!("{COMPONENTS}{name}")});
                named.insert(name, std::mem::replace(variant, reference));
            }
        }
        for (name, schema) in named {
            assert!(self.schemas.insert(name.clone(), schema).is_none(), "two types are called {name}");
        }
    }

    fn is_new_difference(&self, name: &String, request: &Value) -> bool {
        !self.differing.contains(name)
            && self.schemas.get(name).is_some_and(|response| *response != self.in_request(request))
    }

    /// Lets a schema refer to the types as requests have them.
    pub(crate) fn in_request(&self, schema: &Value) -> Value {
        match schema {
            Value::String(text)
                if self.differing.iter().any(|name| text.strip_prefix(COMPONENTS) == Some(name)) =>
            {
                format!("{text}Input").into()
            }
            Value::Array(values) => values.iter().map(|value| self.in_request(value)).collect(),
            Value::Object(values) => {
                values.iter().map(|(key, value)| (key, self.in_request(value))).collect()
            }
            other => other.clone(),
        }
    }

    /// The schema that a `$ref` leads to.
    pub(crate) fn resolve<'a>(&'a self, schema: &'a Value) -> &'a Value {
        let name = schema["$ref"].as_str().and_then(|it| it.strip_prefix(COMPONENTS));
        name.and_then(|name| self.schemas.get(name)).unwrap_or(schema)
    }
}

fn tidy(schema: &mut Schema, direction: Direction) {
    let Some(schema) = schema.as_object_mut() else { return };
    // The descriptions name the defaults. Those of Rust would part the types of requests from those of responses.
    schema.remove("default");
    // The agent takes a value twice where it reads a set.
    schema.remove("uniqueItems");
    // Later versions add fields.
    schema.retain(|key, value| key != "additionalProperties" || value != false);
    if let Some(text) =
        schema.remove("description").as_ref().and_then(Value::as_str).filter(|text| !text.is_empty())
    {
        schema.insert("description".to_owned(), prose(text).into());
    }
    // OpenAPI knows no unsigned formats, and none for an address of either family.
    match schema.remove("format").as_ref().and_then(Value::as_str) {
        None | Some("uint8" | "uint16") => None,
        Some("uint" | "uint32" | "uint64") => schema.insert("format".to_owned(), "int64".into()),
        Some("ip") => schema.insert("examples".to_owned(), json!(["10.0.0.2"])),
        Some(format) => schema.insert("format".to_owned(), format.into()),
    };
    join_keywords(schema);
    if direction == Direction::Out {
        forbid_null_if_optional(schema);
    }
}

/// `schemars` makes one choice of each documented keyword. Generators of clients want them in one `enum`.
fn join_keywords(schema: &mut Map<String, Value>) {
    let Some(Value::Array(choices)) = schema.remove("oneOf") else { return };
    let (keywords, mut others): (Vec<_>, Vec<_>) =
        choices.into_iter().partition(|it| it["const"].is_string());
    let text = |value: &Value| prose(value.as_str().unwrap_or_default());
    let meanings: Vec<_> = keywords
        .iter()
        .map(|it| format!("- `{}`: {}", text(&it["const"]), text(&it["description"])))
        .collect();
    let (words, meanings): (Value, _) =
        (keywords.iter().map(|it| it["const"].clone()).collect(), meanings.join("\n"));
    if others.is_empty() {
        let description = format!("{}\n\n{meanings}", text(&schema["description"]));
        schema.extend(
            [("type", "string".into()), ("enum", words), ("description", description.into())]
                .map(|(key, value)| (key.to_owned(), value)),
        );
    } else {
        others.extend(
            (!keywords.is_empty()).then(|| json!({"type": "string", "enum": words, "description": meanings})),
        );
        schema.insert("anyOf".to_owned(), others.into());
    }
}

/// A response leaves such a field out, and never has `null` in it.
fn forbid_null_if_optional(schema: &mut Map<String, Value>) {
    let required = schema.get("required").cloned().unwrap_or_default();
    let fields = schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten();
    for (_, field) in fields.filter(|(name, _)| !elements(&required).iter().any(|it| it == *name)) {
        if let [kind, null] = elements(&field["type"])
            && null == "null"
        {
            field["type"] = kind.clone();
        } else if let [some, null] = elements(&field["anyOf"])
            && null["type"] == "null"
        {
            let description = field["description"].clone();
            *field = some.clone();
            field["description"] = description;
        }
    }
}

/// A doc comment as Markdown: a line for each paragraph or item of a list, and without the links, which lead only to Rust's
/// documentation.
pub(crate) fn prose(doc: &str) -> String {
    let lines = doc.trim().lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let paragraphs = lines.split("\n\n").take_while(|it| !it.starts_with("# "));
    let unwrap = |paragraph: &str| {
        paragraph.split("\n- ").map(|it| it.replace('\n', " ")).collect::<Vec<_>>().join("\n- ")
    };
    let mut text = paragraphs.map(unwrap).collect::<Vec<_>>().join("\n\n");
    while let Some((before, link)) = text.split_once("`](") {
        text = format!("{before}`]{}", link.split_once(')').map_or("", |(_, after)| after));
    }
    text.replace("[`", "`").replace("`]", "`")
}
