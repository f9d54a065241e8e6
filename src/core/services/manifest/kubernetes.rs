//! Recognizes the objects of Kubernetes, so that their users are not told of unknown keys one by one.

use overlay_api::ApiError;

use super::entry::Entry;
use super::misplaced::{COMPOSE_KEY, MANIFEST_KEY};
use crate::services::yaml::{Document, Value};

const HINT: &str = "write it as in `db: {for: service=db, in: [{from: service=api, ports: [5432]}]}`, where `for` is the \
                    podSelector, `in` the ingress and `out` the egress; `overlayctl policy learn` finds the rules for you";

/// Refuses a file that has such an object. It names a policy rather than the objects around it.
pub(super) fn check(file: &str, documents: &[Document]) -> Result<(), ApiError> {
    let tops = Vec::from_iter(documents.iter().map(|(value, lines)| Entry::top(file, value, lines)));
    tops.iter().try_for_each(check_policies)?;
    match tops.iter().find_map(|top| Some((top, kind(top)?))) {
        Some((top, kind)) => Err(top.error(
            format!("this is a Kubernetes {}, which Overlay does not read", kind.escape_debug()),
            "`overlayctl apply --help` shows a manifest, and `overlayctl compose up` takes a Compose file",
        )),
        None => Ok(()),
    }
}

/// Looks at a value, into the lists of Kubernetes, and at the places of our policies.
fn check_policies(entry: &Entry<'_>) -> Result<(), ApiError> {
    for object in entry.items() {
        check_object(&object)?;
        for (key, inner) in object.fields() {
            if ["items", MANIFEST_KEY, COMPOSE_KEY].contains(&key) {
                check_policies(&inner)?;
                inner.fields().try_for_each(|(_, named)| check_object(&named))?;
            }
        }
    }
    Ok(())
}

fn check_object(object: &Entry<'_>) -> Result<(), ApiError> {
    let spec = object.value.get("spec").unwrap_or(object.value);
    let kind = match kind(object) {
        Some(kind) if kind.contains("NetworkPolicy") => kind,
        None if spec.get("podSelector").is_some() => "NetworkPolicy".to_owned(),
        _ => return Ok(()),
    };
    let version = object.value.get("apiVersion").and_then(Value::text).unwrap_or_default();
    let maker = if version.contains("calico") { " of Calico" } else { "" };
    let cause = format!("this is a Kubernetes {}{maker}, which Overlay does not read", kind.escape_debug());
    Err(object.error(cause, HINT))
}

fn kind(object: &Entry<'_>) -> Option<String> {
    object.value.get("apiVersion").or_else(|| object.value.get("spec"))?;
    object.value.get("kind")?.text()
}
