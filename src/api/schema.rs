//! What the JSON Schemas of the types need besides `#[derive(JsonSchema)]`.

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde_json::Value;

/// Stands for an `IpNet` in `#[schemars(with)]`.
#[derive(JsonSchema)]
#[schemars(with = "String", inline, description = "", example = &"10.0.0.0/24")]
pub(crate) struct IpNetText;

/// Stands for a `SocketAddr` in `#[schemars(with)]`.
#[derive(JsonSchema)]
#[schemars(with = "String", inline, description = "", example = &"10.0.0.2:2377")]
pub(crate) struct SocketAddrText;

/// Gives a type of [`former`](crate::former) the descriptions of `T`, whose JSON it reads or writes. A field that `T` lacks is
/// the former place of an option.
pub(crate) fn documented_as<T: JsonSchema>(schema: &mut Schema) {
    let original =
        SchemaSettings::default().for_serialize().into_generator().into_root_schema_for::<T>().to_value();
    schema.insert("description".to_owned(), original["description"].clone());
    for (name, field) in schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten() {
        field["description"] = match original["properties"].get(name) {
            Some(same) => same["description"].clone(),
            None => format!("The same as `options.{name}`.").into(),
        };
    }
}
