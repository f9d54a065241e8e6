//! Generates `docs/reference/openapi.json` from the agent's router and the doc comments of its handlers.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use heck::ToLowerCamelCase as _;
use overlay_harness::binaries;
use serde_json::{Value, json};
use syn::{FnArg, ReturnType, parse_quote};

use crate::api::{self, Route};
use crate::fields::Direction;
use crate::schema::Schemas;
use crate::source::{doc, name_and_argument};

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

/// The handlers' result types that are not one JSON value, and their media types.
const STREAMS: &[(&str, &str)] =
    &[("PcapngResult", "application/x-pcapng"), ("JsonLinesResult", "application/x-ndjson")];

#[test]
fn the_reference_is_current() -> Result<()> {
    let text = serde_json::to_string_pretty(&document(binaries::workspace())?)? + "\n";
    overlay_reference::check_files("docs/reference", "openapi", &[("openapi.json".to_owned(), text)].into());
    Ok(())
}

fn document(root: &Path) -> Result<Value> {
    let (types, routes) = (api::types(root)?, api::routes(root)?);
    let mut schemas = Schemas::new(&types);
    let error = schemas.of(&parse_quote!(ApiError), Direction::Out)?;
    // Responses come first: they keep the plain name of a type that requests have, too.
    for response in routes.iter().flat_map(|route| &route.response) {
        schemas.of(response, Direction::Out)?;
    }
    let mut paths = json!({});
    for route in &routes {
        paths[&route.path][&route.method] =
            operation(route, &mut schemas).with_context(|| format!("{} {}", route.method, route.path))?;
    }
    let error = json!({
        "description": "The request was refused, or failed. `code` determines the status.",
        "content": {"application/json": {"schema": error}},
    });
    Ok(json!({
        "openapi": "3.1.0",
        "info": {"title": "Overlay's local API", "version": "v1", "description": DESCRIPTION},
        "servers": [{"url": "http://localhost"}],
        "paths": paths,
        "components": {"schemas": schemas.components(), "responses": {"Error": error}},
    }))
}

fn operation(route: &Route, schemas: &mut Schemas<'_>) -> Result<Value> {
    let description = doc(&route.handler.attrs);
    ensure!(!description.is_empty(), "no description\nhint: give the route's handler a doc comment");
    let summary = description.split('\n').next().and_then(|it| it.split(". ").next()).unwrap_or_default();
    let words = route.path.trim_start_matches("/v1").replace('{', "by ");
    let (status, success) = match response(route, schemas)? {
        Some(content) => ("200", json!({"description": "Success.", "content": content})),
        None => ("101", json!({"description": "The connection has changed its protocol."})),
    };
    let mut operation = json!({
        "operationId": format!("{} {words}", route.method).to_lower_camel_case(),
        "tags": [route.path.split('/').nth(2)],
        "summary": summary.trim_end_matches('.'),
        "responses": {
            status: success,
            "default": {"$ref": "#/components/responses/Error"},
        },
    });
    if summary != description {
        operation["description"] = description.as_str().into();
    }
    let parameters = parameters(route, schemas)?;
    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
    }
    if let Some(request) = &route.request {
        let schema = schemas.of(request, Direction::In)?;
        let required = schemas.resolve(&schema).get("required").is_some();
        operation["requestBody"] =
            json!({"required": required, "content": {"application/json": {"schema": schema}}});
    } else {
        ensure!(
            arguments(route).all(|(name, _)| name != "Body"),
            "the body's type is unknown\nhint: read it with `let request: TYPE = parse(&body)?;`"
        );
    }
    Ok(operation)
}

/// The content of a successful response. There is none if the route changes the protocol.
fn response(route: &Route, schemas: &mut Schemas<'_>) -> Result<Option<Value>> {
    let ReturnType::Type(_, result) = &route.handler.sig.output else { bail!("no result") };
    let (name, _) = name_and_argument(result)?;
    let stream = STREAMS.iter().find(|(stream, _)| *stream == name).map(|(_, media_type)| *media_type);
    Ok(Some(match (stream, &route.response) {
        _ if name == "Upgraded" => return Ok(None),
        (_, Some(ty)) => {
            json!({stream.unwrap_or("application/json"): {"schema": schemas.of(ty, Direction::Out)?}})
        }
        (Some(media_type), None) => json!({media_type: {}}),
        (None, None) => {
            bail!("the media type of {name} is unknown\nhint: add it to STREAMS in tests/interface")
        }
    }))
}

/// The parameters in the path and in the query.
fn parameters(route: &Route, schemas: &mut Schemas<'_>) -> Result<Vec<Value>> {
    let in_path = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<_> = in_path
        .map(|name| json!({"name": name, "in": "path", "required": true, "description": REFERENCE, "schema": {"type": "string"}}))
        .collect();
    for query in arguments(route).filter(|(name, _)| name == "Query").filter_map(|(_, query)| query) {
        let query = schemas.of(query, Direction::In)?;
        let query = schemas.resolve(&query);
        for (name, schema) in query["properties"].as_object().into_iter().flatten() {
            let required = query["required"].as_array().is_some_and(|all| all.iter().any(|it| it == name));
            parameters.push(json!({"name": name, "in": "query", "required": required, "schema": schema}));
        }
    }
    Ok(parameters)
}

/// The types of a handler's arguments, such as `Query` and `T` for `Query<T>`.
fn arguments(route: &Route) -> impl Iterator<Item = (String, Option<&syn::Type>)> {
    route.handler.sig.inputs.iter().filter_map(|argument| match argument {
        FnArg::Typed(it) => name_and_argument(&it.ty).ok(),
        FnArg::Receiver(_) => None,
    })
}
