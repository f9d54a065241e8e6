//! How the agent reads the body of a request, and how a request gets more fields.

use std::collections::BTreeSet;
use std::fmt::Display;

use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_ignored::Path;

use crate::error::{ApiError, ErrorCode};

/// A request that also takes the fields of another type. Both parts share one JSON object, so they have
/// no key in common.
///
/// A route that `takes Json<Extended<Base, More>>` still takes a `Base` alone, because each field of `More` has a default. A
/// field that has its default is not written, so that earlier agents take the request, too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "{Base}", description = "")]
pub struct Extended<Base, More> {
    /// The request's own fields.
    #[serde(flatten)]
    pub base: Base,
    /// The further ones.
    #[serde(flatten)]
    pub more: More,
}

/// The keys and indexes that lead to a field.
type FieldPath = Vec<String>;

/// The list of unknown fields takes many times their size in the body, so it has a limit.
const MAX_UNKNOWN: usize = 1000;

/// The most entries in all lists and objects of a request. All rules that a cluster may have fit into one.
const MAX_VALUES: usize = 500_000;

/// What the body of a request can be read as.
pub trait RequestBody: Sized {
    /// Reads the value, and lists the fields that it does not have.
    ///
    /// # Errors
    /// The JSON is not such a value.
    fn read(json: &[u8]) -> serde_json::Result<(Self, Vec<FieldPath>)>;
}

impl<T: DeserializeOwned> RequestBody for T {
    fn read(json: &[u8]) -> serde_json::Result<(Self, Vec<FieldPath>)> {
        let (mut json, mut unknown) = (serde_json::Deserializer::from_slice(json), Vec::new());
        // A closure would have another type for each `T`, so the compiler would copy the readers of all fields for each.
        let note: &mut dyn FnMut(Path<'_>) =
            &mut |path| unknown.extend((unknown.len() <= MAX_UNKNOWN).then(|| keys(&path)));
        let value = serde_ignored::deserialize(&mut json, note)?;
        if unknown.len() > MAX_UNKNOWN {
            return Err(serde::de::Error::custom(format!("more than {MAX_UNKNOWN} unknown fields")));
        }
        json.end().map(|()| (value, unknown))
    }
}

/// Each part reads the whole body. With `#[serde(flatten)]`, nobody would notice unknown fields.
impl<Base: RequestBody, More: RequestBody> RequestBody for Extended<Base, More> {
    fn read(json: &[u8]) -> serde_json::Result<(Self, Vec<FieldPath>)> {
        let ((base, not_in_base), (more, not_in_more)) = (Base::read(json)?, More::read(json)?);
        let unknown = within(&not_in_base, &not_in_more).chain(within(&not_in_more, &not_in_base));
        Ok((Self { base, more }, unknown.cloned().collect()))
    }
}

/// Those of `fields` that are one of `others`, or inside of one.
fn within<'a>(fields: &'a [FieldPath], others: &'a [FieldPath]) -> impl Iterator<Item = &'a FieldPath> {
    let others: BTreeSet<_> = others.iter().map(Vec::as_slice).collect();
    fields.iter().filter(move |field| (1..=field.len()).any(|length| others.contains(&field[..length])))
}

fn keys(path: &Path<'_>) -> FieldPath {
    match path {
        Path::Root => Vec::new(),
        Path::Seq { parent, index } => [keys(parent), vec![index.to_string()]].concat(),
        Path::Map { parent, key } => [keys(parent), vec![key.clone()]].concat(),
        Path::Some { parent } | Path::NewtypeStruct { parent } | Path::NewtypeVariant { parent } => {
            keys(parent)
        }
    }
}

/// Parses the body of a request. An empty body stands for `{}`.
///
/// # Errors
/// The body is invalid, or has a field that this version does not know: the user's wish would be ignored.
pub fn parse_body<T: RequestBody>(body: &[u8]) -> Result<T, ApiError> {
    let (request, unknown) =
        T::read(if body.is_empty() { b"{}" } else { body }).map_err(|error| invalid(&error))?;
    match unknown.first() {
        Some(field) => Err(invalid(&format!("unknown field `{}`", field.join(".")))),
        None => Ok(request),
    }
}

/// Refuses a body with more values than a request may have. Once they are parsed, they take many times the body's size.
///
/// # Errors
/// Its lists and objects have too many entries.
pub fn check_values(json: &[u8]) -> Result<(), ApiError> {
    let (mut is_text, mut is_escaped, mut values) = (false, false, 0);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_text = !is_text,
            b',' | b'[' | b'{' if !is_text => values += 1,
            _ => {}
        }
    }
    if values <= MAX_VALUES {
        return Ok(());
    }
    let cause =
        format!("the request has {values} entries in its lists and objects, and the limit is {MAX_VALUES}");
    Err(ApiError::new(ErrorCode::Invalid, cause).hint("split it into several requests"))
}

fn invalid(cause: &dyn Display) -> ApiError {
    ApiError::new(ErrorCode::Invalid, format!("the request's body is invalid for this path: {cause}"))
        .hint("use the overlayctl of the agent's version; /usr/share/doc/overlayd/openapi.json describes the bodies")
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;
    use crate::ClusterLeave;
    use crate::former::ServiceUpdateBody;

    #[test]
    fn the_entries_of_lists_have_a_limit_and_the_commas_of_a_file_have_none() {
        let check = |body: serde_json::Value| check_values(body.to_string().as_bytes());
        assert_eq!(check(json!(vec![0; MAX_VALUES])), Ok(()));
        let refusal = check(json!({"text": "\\", "services": vec![0; MAX_VALUES]})).unwrap_err();
        assert!(refusal.error.contains("has 500002 entries"), "{refusal:?}");
        assert_eq!(check(json!({"text": "\",".repeat(2 * MAX_VALUES)})), Ok(()));
    }

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct More {
        #[serde(skip_serializing_if = "Option::is_none")]
        limit: Option<Limit>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Limit {
        rate: u32,
    }

    #[test]
    fn a_request_and_its_extension_share_one_object() {
        let base = ClusterLeave { force: true };
        for (limit, json) in
            [(Some(Limit { rate: 5 }), json!({"force": true, "limit": {"rate": 5}})), (None, json!(base))]
        {
            let request = Extended { base, more: More { limit } };
            assert_eq!(json!(request), json);
            assert_eq!(parse_body(json.to_string().as_bytes()), Ok(request));
        }
        assert_eq!(parse_body(b""), Ok(Extended::<ClusterLeave, More>::default()));
    }

    #[test]
    fn countless_unknown_fields_are_not_listed() {
        let body = format!("{{{}\"force\":true}}", "\"a\":0,".repeat(5000));
        let error = parse_body::<Extended<ClusterLeave, More>>(body.as_bytes()).unwrap_err();
        assert!(error.error.ends_with("more than 1000 unknown fields"), "{error}");
    }

    #[test]
    fn a_field_that_neither_part_has_is_refused() {
        for (body, field) in [
            (json!({"labels_rm": [], "limit": null, "typo": 1}), "typo"),
            (json!({"options": {"typo": 1}}), "options.typo"),
            (json!({"publish_rm": [{"published": "80", "typo": 1}]}), "publish_rm.0.typo"),
            (json!({"limit": {"rate": 5, "typo": 1}}), "limit.typo"),
            (json!({"limit": {"rate": 5}, "limit.rate": 1}), "limit.rate"),
        ] {
            let error =
                parse_body::<Extended<ServiceUpdateBody, More>>(body.to_string().as_bytes()).unwrap_err();
            assert!(error.error.ends_with(&format!("unknown field `{field}`")), "{error}");
        }
    }
}
