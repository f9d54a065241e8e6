//! Generates `docs/reference/openapi.json` from the declarations of the routes, and from the doc comments of their types.

use anyhow::Result;
use heck::ToLowerCamelCase as _;
use overlay_api::http::{Description, RouteInfo};
use overlay_api::model::{Labels, ServiceOptions};
use overlay_api::{API_VERSION, ApiError, Applied, ServiceRow, Status, Trace, routes};
use schemars::SchemaGenerator;
use serde_json::{Value, json};

use crate::Lines;
use crate::fields::Direction;
use crate::schema::{self, Components};

const DESCRIPTION: &str = "\
The API of the agent overlayd, which overlayctl and the plugins use: HTTP on the Unix socket \
`/run/overlay/overlayd.sock`. Whoever may open the socket may do everything.

    curl --unix-socket /run/overlay/overlayd.sock http://localhost/v1/status

Later versions add routes, fields and values, and remove none. A request's body must not contain unknown fields, and an \
empty body stands for `{}`.

If the node cannot reach the managers, it answers `GET` with what it last knew, and gives the reason in the header \
`overlay-stale`. If a change raises the level of the cluster, the header `overlay-level-rise` has a warning; \
`/v1/apply` has it in `warnings`.";

const REFERENCE: &str = "A name, an id, or the start of an id. An endpoint may also be `network/name`, with `%2F` for the \
slash.";

#[test]
fn the_reference_is_current() -> Result<()> {
    let text = serde_json::to_string_pretty(&document())? + "\n";
    overlay_reference::check_files("docs/reference", "openapi", &[("openapi.json".to_owned(), text)].into());
    Ok(())
}

#[test]
fn each_type_and_field_has_a_description_and_a_name_of_its_own() {
    let document = document();
    let schemas = &document["components"]["schemas"];
    for (name, schema) in schemas.as_object().unwrap() {
        // `schemars` numbers types of the same name.
        assert!(
            name.strip_suffix('2').is_none_or(|name| schemas.get(name).is_none()),
            "two types are called {name}"
        );
        assert!(schema["description"].is_string(), "{name}");
        let mut variants = schema["anyOf"].as_array().into_iter().flatten();
        assert!(variants.all(|variant| variant["type"] != "object"), "a variant of {name} has no name");
        for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
            assert!(schema["description"].is_string(), "{name}.{field}");
        }
    }
}

/// Lists the names of the schemas, and the one in each body. Generators of clients name their types after them.
pub(crate) fn lines() -> Lines {
    let document = document();
    let mut lines = Lines::from_iter(
        entries(&document["components"]["schemas"]).map(|(name, _)| format!("schema {name}")),
    );
    for RouteInfo { method, path, .. } in routes::all().map(|route| route.info) {
        let operation = &document["paths"][path][method.as_str().to_lowercase()];
        let path = path.replace("{reference}", "*");
        for (verb, body) in [("takes", &operation["requestBody"]), ("gives", &operation["responses"]["200"])]
        {
            for (_, content) in entries(&body["content"]) {
                let schema = content["schema"].get("items").unwrap_or(&content["schema"]);
                let name = schema["$ref"].as_str().and_then(|it| it.rsplit('/').next());
                lines.extend(name.map(|name| format!("{method} {path} {verb} schema {name}")));
            }
        }
    }
    lines
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Adds the schemas that earlier releases have named, and to which no route refers today.
fn add_former_schemas(requests: &mut SchemaGenerator, responses: &mut SchemaGenerator) {
    requests.subschema_for::<ServiceOptions>();
    responses.subschema_for::<(Applied, ServiceRow, Status, Trace)>();
    let mut labels = responses.subschema_for::<Labels>().to_value();
    labels["description"] = "Key-value pairs that users attach to an object.".into();
    responses.definitions_mut().insert("Labels".to_owned(), labels);
}

fn document() -> Value {
    let (mut requests, mut responses) = (schema::generator(Direction::In), schema::generator(Direction::Out));
    let error = schema::of(&mut responses, SchemaGenerator::subschema_for::<ApiError>);
    let with_bodies = |route: &'static Description| {
        let request = route.request.map(|request| schema::of(&mut requests, request));
        (route, request, route.response.map(|response| schema::of(&mut responses, response)))
    };
    let routes: Vec<_> = routes::all().map(with_bodies).collect();
    add_former_schemas(&mut requests, &mut responses);
    let components = Components::new(requests, responses);
    let mut paths = json!({});
    for (route, request, response) in routes {
        let mut operation = operation(route, response);
        if let Some(request) = request.map(|request| components.in_request(&request)) {
            let required = components.resolve(&request).get("required").is_some();
            operation["requestBody"] =
                json!({"required": required, "content": {"application/json": {"schema": request}}});
        }
        paths[route.info.path][route.info.method.as_str().to_lowercase()] = operation;
    }
    let error = json!({
        "description": "The request was refused, or failed. `code` determines the status.",
        "content": {"application/json": {"schema": error}},
    });
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Overlay's local API", "version": API_VERSION, "description": DESCRIPTION},
        "servers": [{"url": "http://localhost"}],
        "paths": paths,
        "components": {"schemas": components.schemas, "responses": {"Error": error}},
    })
}

/// Describes a route, but for the body of its request.
fn operation(route: &Description, response: Option<Value>) -> Value {
    let (RouteInfo { method, path, .. }, description) = (route.info, schema::prose(route.doc));
    let summary = description.split('\n').next().and_then(|it| it.split(". ").next()).unwrap_or_default();
    let words = path.trim_start_matches("/v1").replace('{', "by ");
    let content = response.map_or(json!({}), |schema| json!({"schema": schema}));
    let (status, success) = match route.media_type {
        Some(media_type) => ("200", json!({"description": "Success.", "content": {media_type: content}})),
        None => ("101", json!({"description": "The connection has changed its protocol."})),
    };
    let mut operation = json!({
        "operationId": format!("{method} {words}").to_lower_camel_case(),
        "tags": [path.split('/').nth(2)],
        "summary": summary.trim_end_matches('.'),
        "responses": {
            status: success,
            "default": {"$ref": "#/components/responses/Error"},
        },
    });
    if summary != description {
        operation["description"] = description.as_str().into();
    }
    if path.contains("{reference}") {
        operation["parameters"] = json!([
            {"name": "reference", "in": "path", "required": true, "description": REFERENCE, "schema": {"type": "string"}}
        ]);
    }
    operation
}
