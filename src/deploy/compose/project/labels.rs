//! The labels of a service that are meant for `compose up`. Compose does not get them, so a change of one replaces no container.

use overlay_core::services::declared::{
    check_host_bits, check_spelling, empty_restriction, is_empty_restriction, meant_restriction, stored_value,
};
use serde_json::Value;

use crate::compose::ComposeError;
use crate::compose::json::{entries, text};

const SPARES_LABEL: &str = "overlay.spares";

const HOLD_LABEL: &str = "overlay.hold";

pub(super) const MOVE_HINT: &str = "move it to the setting labels of the service";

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

/// Refuses a restriction that is empty, ambiguous, misspelt or misplaced, before a container is replaced by one that cannot start or is open.
pub(super) fn check_restrictions(service: &str, settings: &Value) -> Result<(), ComposeError> {
    for (key, value) in entries(&settings["labels"]) {
        let checked = if is_empty_restriction(key, text(value)) {
            Err(empty_restriction(key))
        } else {
            check_spelling(key).and(check_host_bits(key, text(value)))
        };
        checked.map_err(|error| refusal(service, error.cause, &error.hint))?;
    }
    for place in ["deploy.labels", "build.labels", "annotations"] {
        if let Some(cause) = misplaced(place.split('.').fold(settings, |value, key| &value[key])) {
            return Err(ComposeError::of_service(service, place, cause, MOVE_HINT));
        }
    }
    Ok(())
}

/// Names a restriction among labels that no container gets.
pub(super) fn misplaced(labels: &Value) -> Option<String> {
    let (key, _) = entries(labels).find(|(key, _)| meant_restriction(key).is_some())?;
    Some(format!("{key} restricts nothing here"))
}

/// Respells the labels of all services, because another spelling would replace the containers.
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

pub(super) fn refusal(service: &str, cause: String, hint: &str) -> ComposeError {
    ComposeError::of_service(service, "labels", cause, hint)
}
