//! The keys of the labels that Overlay reads on a container, their other spellings, and mistakes in them.

use overlay_api::model::{Labels, TAG_LABEL};

use super::identity::LIMITS;
use super::options::OPTION_LABELS;
use crate::services::reset_after;

/// The service whose backend the container is.
pub const SERVICE_LABEL: &str = "overlay.service";
/// The ports that the service publishes.
pub const PUBLISH_LABEL: &str = "overlay.publish";
/// What the labels of the container's image count for, whatever the cluster's option says.
pub const IMAGE_LABELS_LABEL: &str = "overlay.image-labels";
/// The label of an endpoint with the key of a label that its container seems to have misspelled.
pub const MISSPELLED_LABEL: &str = "docker.misspelled-label";

/// Other spellings of labels: those of the flags.
const ALIASES: [(&str, &str); 2] =
    [("overlay.return", "overlay.return-path"), ("overlay.constraint", "overlay.constraints")];

/// A key with more wrong letters is the user's own.
const MAX_MISTAKES: usize = 2;
/// The maximum length of a key that can count as misspelled.
pub(super) const MAX_KEY_BYTES: usize = 100;

fn keys_of_service() -> impl Iterator<Item = &'static str> {
    OPTION_LABELS.iter().map(|it| it.key).chain([
        SERVICE_LABEL,
        PUBLISH_LABEL,
        IMAGE_LABELS_LABEL,
        reset_after::LABEL,
    ])
}

pub(super) fn usual_spelling(key: &str) -> String {
    ALIASES.iter().find(|(alias, _)| *alias == key).map_or(key, |(_, key)| key).replace('_', "-")
}

/// Whether Overlay reads the label with this key.
pub(super) fn is_known(key: &str) -> bool {
    key.starts_with(TAG_LABEL)
        || LIMITS.contains(&key)
        || key.starts_with("overlay.") && keys_of_service().any(|known| known == usual_spelling(key))
}

/// The keys of the labels that have a value.
pub(super) fn given(labels: &Labels) -> impl Iterator<Item = &str> {
    labels.iter().filter(|(_, value)| !value.trim().is_empty()).map(|(key, _)| key.as_str())
}

/// The known key that was probably meant by an unknown one.
pub(super) fn meant(key: &str) -> Option<String> {
    if key.len() > MAX_KEY_BYTES || is_known(key) {
        return None;
    }
    let tag = key.splitn(3, '.').nth(2).map(|name| format!("{TAG_LABEL}{name}"));
    let mistakes = |known: &String| {
        // A limit without its direction.
        let is_cut = key != "overlay" && known.rsplit_once('.').is_some_and(|(start, _)| start == key);
        if is_cut { 1 } else { strsim::osa_distance(&key.to_lowercase(), &known.to_lowercase()) }
    };
    let known = keys_of_service().chain(LIMITS).map(str::to_owned).chain(tag);
    known.min_by_key(mistakes).filter(|nearest| mistakes(nearest) <= MAX_MISTAKES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_misspelled_only_if_it_is_nearly_a_known_one() {
        for (key, expected) in [
            ("overlay.publsh", "overlay.publish"),
            ("Overlay.Service", "overlay.service"),
            ("overly.egres", "overlay.egress"),
            ("overlay_publish", "overlay.publish"),
            ("overlay.bandwidth", "overlay.bandwidth.in"),
            ("overlay.bandwith.out", "overlay.bandwidth.out"),
            ("overlay.tags.Role", "overlay.tag.Role"),
        ] {
            assert_eq!(meant(key).as_deref(), Some(expected));
        }
        let others =
            ["overlay", "overlay.colour", "overlay.volumes", "overlay.compose.image", "traefik.http.x", "é"];
        for key in
            keys_of_service().chain(others).chain(["overlay.allow_from", "overlay.return", "overlay.tag.a"])
        {
            assert_eq!(meant(key), None, "{key}");
        }
    }
}
