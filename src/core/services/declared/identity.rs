//! The labels that hold for a container whether it declares a service or not: its identity for policies, its limits on bandwidth,
//! and its egress IP.

use std::net::IpAddr;

use overlay_api::model::{EGRESS_LABEL, IDENTITY_LABEL, Labels, Name, Selector, TAG_LABEL};
use overlay_api::text::Hinted;

use super::spelling::{LIMITS, stored_value};
use crate::cluster::model::LabelledFields;

/// The size of a container's tags in bytes. They travel in the record of each of its endpoints.
const MAX_TAG_BYTES: usize = 400;

/// Compose gives a container these, and none to the images that it builds.
pub(super) const OF_COMPOSE: [&str; 2] = ["com.docker.compose.oneoff", "com.docker.compose.config-hash"];

/// Whether an endpoint has this label from [`labels`].
pub(super) fn is_own(key: &str) -> bool {
    key == IDENTITY_LABEL || key.starts_with(TAG_LABEL) || LIMITS.contains(&key)
}

/// The labels for the endpoints of a container. `given` are the container's labels that do not come from its image, whatever the
/// cluster's option says: an image must not choose whom policies take it for.
pub(super) fn labels<'a>(
    container: &str,
    all: &Labels,
    given: impl Iterator<Item = (&'a str, &'a str)> + Clone,
) -> Labels {
    let is_of_compose = given.clone().any(|(key, _)| OF_COMPOSE.contains(&key));
    let [project, service] = ["project", "service"].map(|key| all.get(&format!("com.docker.compose.{key}")));
    let identity = match project.zip(service).filter(|_| is_of_compose) {
        Some((project, service)) => format!("{}/{}", project.trim(), service.trim()),
        None => container.trim_start_matches('/').to_owned(),
    };
    let own = given
        .filter(|(key, _)| is_own(key))
        .map(|(key, value)| (key.to_owned(), stored_value(key, value.trim())));
    own.chain([(IDENTITY_LABEL.to_owned(), identity)]).collect()
}

/// Checks the tags and the options among the labels of an endpoint.
///
/// # Errors
/// One is invalid, or the tags are too large.
pub fn check_identity(labels: &Labels) -> Result<(), Hinted> {
    if let Some(invalid) = LabelledFields::of_container(labels).invalid.into_iter().next() {
        return Err(Hinted::new(invalid.cause, invalid.hint));
    }
    if let Some(text) =
        labels.get(EGRESS_LABEL).map(|it| it.trim()).filter(|it| it.parse::<IpAddr>().is_err())
    {
        let hint = "give it the name of a floating IP, as `overlayctl address ls` shows it";
        let choice = text.parse::<Name>();
        choice.map_err(|error| Hinted::new(format!("the label {EGRESS_LABEL}: {error}"), hint))?;
    }
    let tags = || labels.iter().filter_map(|(key, value)| Some((key.strip_prefix(TAG_LABEL)?, value)));
    if let Some((key, _)) = tags().find(|(key, value)| !Selector::is_word(key) || !Selector::is_word(value)) {
        let cause =
            format!("the label {TAG_LABEL}{} is not a tag that a policy could name", key.escape_debug());
        return Err(Hinted::new(cause, "give it a key and a value of letters, digits and _.-/:@+"));
    }
    match tags().map(|(key, value)| key.len() + value.len()).sum::<usize>() {
        ..=MAX_TAG_BYTES => Ok(()),
        bytes => Err(Hinted::new(
            format!("the tags have {bytes} bytes, and may have {MAX_TAG_BYTES}"),
            "shorten or remove some",
        )),
    }
}
