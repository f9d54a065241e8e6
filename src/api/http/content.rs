//! What the body of a request or a response is. These types only name it in a route, and have no values.

use std::marker::PhantomData;

use schemars::{JsonSchema, Schema, SchemaGenerator};

/// Returns the JSON Schema of a body.
pub(super) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// A kind of body.
pub trait Content {
    /// The value of the header `Content-Type`.
    const MEDIA_TYPE: Option<&'static str> = None;
    /// The schema of its JSON values.
    const SCHEMA: Option<SchemaFn> = None;
}

/// A request without a body.
pub enum Empty {}

impl Content for Empty {}

/// One JSON value. Clients have it as a `T`. The agent has it as an `InAgent`, which is another type only if the JSON also has
/// a [former](crate::former) form, or [later fields](super::Call::in_full).
pub struct Json<T, InAgent = T>(PhantomData<(T, InAgent)>);

impl<T, InAgent: JsonSchema> Content for Json<T, InAgent> {
    const MEDIA_TYPE: Option<&'static str> = Some("application/json");
    const SCHEMA: Option<SchemaFn> = Some(SchemaGenerator::subschema_for::<InAgent>);
}

/// A response that streams one JSON value on each line.
pub struct JsonLines<T>(PhantomData<T>);

impl<T: JsonSchema> Content for JsonLines<T> {
    const MEDIA_TYPE: Option<&'static str> = Some("application/x-ndjson");
    const SCHEMA: Option<SchemaFn> = Some(SchemaGenerator::subschema_for::<T>);
}

/// A response that streams packets.
pub enum Pcapng {}

impl Content for Pcapng {
    const MEDIA_TYPE: Option<&'static str> = Some("application/x-pcapng");
}

/// A response after which the connection has another protocol (RFC 9110, section 7.8).
pub enum Upgrade {}

impl Content for Upgrade {}
