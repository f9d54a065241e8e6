//! The tags, the limits on bandwidth, the egress IP and the weight that a runtime gives a container. They have the keys of Docker's labels.

use overlay_api::model::{
    Bandwidth, Direction, EGRESS_LABEL, Invalid, Labels, TAG_LABEL, WEIGHT_LABEL, Weights,
};
use overlay_api::text::Hinted;
use overlay_core::services::declared::{check_identity, meant_restriction};

/// The keys, for hints.
pub(super) const KEYS: &str =
    "overlay.tag.KEY, overlay.egress, overlay.weight, overlay.bandwidth.in and overlay.bandwidth.out";

/// Whether a key is meant as one of these labels. It may still be misspelled.
pub(super) fn is_meant(key: &str) -> bool {
    key.starts_with("overlay.tag")
        || key.starts_with("overlay.bandwidth")
        || key.starts_with(EGRESS_LABEL)
        || key.starts_with(WEIGHT_LABEL)
}

/// Picks the labels from all that a runtime tells. Of several limits for one direction, the lowest counts, and of several weights the last.
///
/// # Errors
/// A label is invalid, or a tag has two values. So a container cannot replace a tag that its network gives it.
pub(super) fn pick<'a>(told: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Labels, Hinted> {
    let mut labels = Labels::new();
    // A restriction that these plugins cannot obey is refused like a misspelled one.
    let counts = |key: &str| is_meant(key) || key.contains("overl") && meant_restriction(key).is_some();
    for (key, value) in told.into_iter().filter(|(key, _)| counts(key)) {
        let invalid = |error: Invalid| Hinted::new(format!("{key}: {error}"), "correct or remove it");
        let direction = [Direction::In, Direction::Out].into_iter().find(|it| Bandwidth::label(*it) == key);
        if let Some(direction) = direction {
            let limit: Bandwidth = value.parse().map_err(invalid)?;
            let earlier = Bandwidth::of_labels(&labels, direction).ok().flatten();
            labels.insert(key.to_owned(), earlier.unwrap_or(limit).min(limit).to_string());
        } else if key == WEIGHT_LABEL {
            let weight = Weights::parse_one(value).map_err(invalid)?;
            labels.insert(key.to_owned(), weight.to_string());
        } else if !key.starts_with(TAG_LABEL) && key != EGRESS_LABEL {
            return Err(Hinted::new(
                format!("Overlay has no label {key:?} for this runtime"),
                format!("use {KEYS}"),
            ));
        } else if let Some(other) = labels.insert(key.to_owned(), value.to_owned()).filter(|it| it != value) {
            let cause = format!("the label {key:?} is both {other:?} and {value:?}");
            return Err(Hinted::new(cause, "give it to the network or to the container, and not to both"));
        }
    }
    check_identity(&labels).map(|()| labels)
}
