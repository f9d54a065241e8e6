//! The labels of a service that are meant for `compose up`. Compose does not get them, so a change of one replaces no container.

use overlay_core::services::declared::{
    check_host_bits, empty_restriction, is_empty_restriction, stored_value,
};
use serde_json::Value;

use crate::compose::ComposeError;
use crate::compose::json::{entries, text};

const SPARES_LABEL: &str = "overlay.spares";

const HOLD_LABEL: &str = "overlay.hold";

pub(super) const OWN_LABELS: [&str; 2] = [SPARES_LABEL, HOLD_LABEL];

/// Whether new connections wait while the service's containers are replaced.
pub(super) fn is_held(service: &str, settings: &Value) -> Result<bool, ComposeError> {
    let Some(value) = read(service, settings, HOLD_LABEL)? else { return Ok(true) };
    value.parse().map_err(|_| {
        let cause = format!("{HOLD_LABEL}: {value:?} is neither true nor false");
        refusal(service, cause, "write it as in overlay.hold: false")
    })
}

/// How many spares the service asks for.
pub(super) fn spares(service: &str, settings: &Value) -> Result<usize, ComposeError> {
    match read(service, settings, SPARES_LABEL)? {
        None | Some("false") => Ok(0),
        Some("true") => Ok(1),
        Some(number) => number.parse().map_err(|_| {
            let cause = format!("{SPARES_LABEL}: {number:?} is not a number of spares");
            refusal(service, cause, "write it as in overlay.spares: 1")
        }),
    }
}

/// Refuses an empty or ambiguous restriction before a container is replaced by one that cannot start, or that an older node leaves open.
pub(super) fn check_restrictions(service: &str, settings: &Value) -> Result<(), ComposeError> {
    entries(&settings["labels"])
        .try_for_each(|(key, value)| check_host_bits(key, text(value)))
        .map_err(|slip| refusal(service, slip.cause, &slip.hint))?;
    let empty = entries(&settings["labels"]).find(|(key, value)| is_empty_restriction(key, text(value)));
    let Some(error) = empty.map(|(key, _)| empty_restriction(key)) else { return Ok(()) };
    Err(refusal(service, error.cause, &error.hint))
}

/// Respells the labels of all services, so that older hosts start the containers too.
pub(super) fn respell(services: &mut Value) {
    for settings in services.as_object_mut().into_iter().flat_map(|all| all.values_mut()) {
        for (key, value) in settings.get_mut("labels").and_then(Value::as_object_mut).into_iter().flatten() {
            let Value::String(value) = value else { continue };
            *value = stored_value(key, value);
        }
    }
}

/// The value of a label. One that is misspelt or misplaced is refused, because nothing else would show that it has no effect.
fn read<'a>(service: &str, settings: &'a Value, label: &str) -> Result<Option<&'a str>, ComposeError> {
    let means_label = |key: &&String| stem(key) == stem(label);
    let keys = |labels: &'a Value| entries(labels).map(|(key, _)| key).filter(means_label);
    if let Some(key) = keys(&settings["labels"]).find(|key| *key != label) {
        return Err(refusal(service, format!("{key} is unknown"), &format!("write {label}")));
    }
    if let Some(key) = keys(&settings["deploy"]["labels"]).next() {
        let hint = format!("move it to the service's own labels, as {label}");
        return Err(refusal(service, format!("{key} has no effect below deploy"), &hint));
    }
    Ok(settings["labels"].get(label).map(|value| text(value).trim()))
}

/// A key without what people get wrong: capitals, separators and the plural.
fn stem(key: &str) -> String {
    key.to_ascii_lowercase().replace(['.', '-', '_', ' '], "").trim_end_matches('s').to_owned()
}

fn refusal(service: &str, cause: String, hint: &str) -> ComposeError {
    ComposeError::of_service(service, "labels", cause, hint)
}
