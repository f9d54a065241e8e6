//! The OpenAPI description is derived from the types. Here a validator compares it with what a real agent sends.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Node, binaries, command};
use serde_json::{Value, json};

/// An object of the lab for each kind of path.
const REFERENCES: [(&str, &str); 7] = [
    ("policies", "web"),
    ("floating-addresses", "front"),
    ("nodes", "n1"),
    ("networks", "blue"),
    ("endpoints", "web1"),
    ("services", "web"),
    ("stats", "web"),
];

/// The paths whose `POST` only reads, and needs no body.
const QUERIES: [&str; 2] = ["/v1/doctor", "/v1/flows"];

/// Asks for these, and for each path that has `GET` and JSON.
pub(super) fn responses_match(lab: &Lab, node: &Node) -> Result<()> {
    let document: Value =
        serde_json::from_slice(&fs::read(binaries::workspace().join("docs/reference/openapi.json"))?)?;
    let mut schema = json!({"$schema": "https://json-schema.org/draft/2020-12/schema", "components": document["components"]});
    forbid_other_fields(&mut schema["components"]["schemas"]);
    node.ctl(&["policy", "create", "web", "--for=service=web", "--in=outside port 80", "--mode=audit"])?;
    node.ctl(&["address", "create", "front", "198.51.100.50"])?;
    let mut responses = json!({});
    for (path, item) in document["paths"].as_object().context("no paths")? {
        let method = if QUERIES.contains(&path.as_str()) { "post" } else { "get" };
        let Some(expected) = item[method].pointer("/responses/200/content/application~1json/schema") else {
            continue;
        };
        let path = REFERENCES.iter().fold(path.clone(), |path, (kind, name)| {
            path.replace(&format!("{kind}/{{reference}}"), &format!("{kind}/{name}"))
        });
        let mut curl = Command::new("curl");
        curl.args(["--request", &method.to_uppercase(), "--silent", "--fail-with-body", "--unix-socket"])
            .arg(node.socket());
        responses[&path] =
            serde_json::from_str(&command::output(curl.arg(format!("http://localhost{path}")))?)?;
        schema["properties"][&path] = expected.clone();
    }
    node.ctl(&["policy", "rm", "web"])?;
    node.ctl(&["address", "rm", "front"])?;
    ensure!(responses["/v1/services/web"]["backends"][0]["name"] == "web1", "{responses:#}");
    let (schema_file, responses_file) =
        (lab.folder().join("schema.json"), lab.folder().join("responses.json"));
    fs::write(&schema_file, schema.to_string())?;
    fs::write(&responses_file, responses.to_string())?;
    command::output(Command::new("/usr/bin/jsonschema").arg("-i").arg(responses_file).arg(schema_file))
        .map(drop)
}

/// The description allows further fields, which later versions add. This version must have none.
fn forbid_other_fields(schemas: &mut Value) {
    for schema in schemas.as_object_mut().into_iter().flat_map(|schemas| schemas.values_mut()) {
        if schema.get("properties").is_some() {
            schema["unevaluatedProperties"] = false.into();
        }
    }
}
