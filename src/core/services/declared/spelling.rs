//! The keys of the labels that Overlay reads on a container, other spellings of keys and values, and mistakes in them.

use overlay_api::model::{
    Bandwidth, Direction, EGRESS_LABEL, Labels, Prefix, ResetAfter, Seconds, ServiceOptions, TAG_LABEL,
    WEIGHT_LABEL,
};
use overlay_api::text::Hinted;

use super::options::{OPTION_LABELS, OptionLabel, read_options};

/// The service whose backend the container is.
pub const SERVICE_LABEL: &str = "overlay.service";
/// The ports that the service publishes.
pub const PUBLISH_LABEL: &str = "overlay.publish";
/// What the labels of the container's image count for, whatever the cluster's option says.
pub const IMAGE_LABELS_LABEL: &str = "overlay.image-labels";
/// The label of an endpoint with the key of a label that its container seems to have misspelled.
pub const MISSPELLED_LABEL: &str = "docker.misspelled-label";
/// The label of an endpoint with the warning for a subnet with host bits in its container's `overlay.allow-from`.
pub const HOST_BITS_LABEL: &str = "docker.host-bits";
/// The labels that restrict what a container sends and gets.
pub(super) const LIMITS: [&str; 3] =
    [Bandwidth::label(Direction::In), Bandwidth::label(Direction::Out), EGRESS_LABEL];
/// The clients that may use the container's ports.
pub const ALLOW_FROM: &str = "overlay.allow-from";
/// The label of an endpoint with the ports that Docker itself publishes for its container.
pub const DOCKER_PORTS_LABEL: &str = "docker.ports";
const CONSTRAINTS: &str = "overlay.constraints";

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
        ResetAfter::LABEL,
        WEIGHT_LABEL,
    ])
}

pub(super) fn usual_spelling(key: &str) -> String {
    ALIASES.iter().find(|(alias, _)| *alias == key).map_or(key, |(_, key)| key).replace('_', "-")
}

/// Returns the value of a label in the spelling that stored labels have, such as `2m` for `2min`. Other values stay as they are.
pub fn stored_value(key: &str, value: &str) -> String {
    let time = |text: &str| Seconds::from_stored(text.trim()).err().and(text.parse::<Seconds>().ok());
    let rate = |text: &str| Bandwidth::from_stored(text).err().and(text.parse::<Bandwidth>().ok());
    let respelled = match usual_spelling(key).strip_prefix("overlay.").unwrap_or_default() {
        "bandwidth.in" | "bandwidth.out" => rate(value).map(|it| it.to_string()),
        "affinity" => value.strip_prefix("client-ip:").and_then(time).map(|it| format!("client-ip:{it}")),
        "health-interval" | "health-start-period" | "health-timeout" => time(value).map(|it| it.to_string()),
        "ephemeral" | "reset-after" | "stop-grace-period" => time(value).map(|it| it.to_string()),
        _ => None,
    };
    respelled.unwrap_or_else(|| value.to_owned())
}

/// The options that the labels of a file ask for, in any spelling.
pub fn options_in(labels: &Labels) -> ServiceOptions {
    let value = |label: &OptionLabel| {
        labels.iter().find(|(key, _)| usual_spelling(key) == label.key).map(|(_, value)| value)
    };
    read_options(&ServiceOptions::default(), value)
}

/// Gives each label that a user has written its [stored value](stored_value).
pub fn respell(labels: &mut Labels) {
    labels.iter_mut().for_each(|(key, value)| *value = stored_value(key, value));
}

/// Refuses a subnet with host bits in a label of a new container.
///
/// # Errors
/// The label admits clients, and has such a subnet.
pub fn check_host_bits(key: &str, value: &str) -> Result<(), Hinted> {
    let checked = if usual_spelling(key) == ALLOW_FROM { Prefix::check_host_bits(value) } else { Ok(()) };
    checked.map_err(|slip| Hinted::new(format!("the label {key}: {}", slip.cause), slip.hint))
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
    let nearest = known.min_by_key(mistakes).filter(|nearest| mistakes(nearest) <= MAX_MISTAKES);
    nearest.or_else(|| by_topic(&key.to_lowercase()).map(str::to_owned))
}

/// The restriction that a key such as `overlay.allowed-ips` is about.
fn by_topic(key: &str) -> Option<&'static str> {
    let name = key.rsplit_once("overlay.").map(|(_, name)| name);
    let name = name.or((usual_spelling(key) == "allow-from").then_some(key))?;
    let topics = [
        ("allow", ALLOW_FROM),
        ("service.allow", ALLOW_FROM),
        ("whitelist", ALLOW_FROM),
        ("deny", ALLOW_FROM),
        ("constraint", CONSTRAINTS),
        ("bandwidth", LIMITS[0]),
        ("egress", EGRESS_LABEL),
    ];
    topics.into_iter().find(|(topic, _)| name.starts_with(topic)).map(|(_, label)| label)
}

/// Whether a known label restricts a container or its service. A tag does, because policies select by it.
pub(super) fn is_restriction(key: &str) -> bool {
    key.starts_with(TAG_LABEL)
        || LIMITS.contains(&key)
        || [ALLOW_FROM, CONSTRAINTS].contains(&usual_spelling(key).as_str())
}

/// Returns the restricting label that a key is, or seems to mean.
pub fn meant_restriction(key: &str) -> Option<String> {
    Some(meant(key).unwrap_or_else(|| key.to_owned())).filter(|label| is_restriction(label))
}

/// Refuses a key that seems to mean a restriction, and would restrict nothing.
///
/// # Errors
/// The key is misspelled.
pub fn check_spelling(key: &str) -> Result<(), Hinted> {
    let Some(label) = meant(key).filter(|label| is_restriction(label)) else { return Ok(()) };
    Err(Hinted::new(
        format!("Overlay has no label {key:?}, so it would restrict nothing"),
        format!("write {label:?}; if it is meant for another program, give it a name that differs more"),
    ))
}

/// Refuses a restriction among the labels of a service itself, if it would restrict nothing there.
///
/// # Errors
/// The key is that of a label for containers, or a misspelled one.
pub fn check_on_service(key: &str) -> Result<(), Hinted> {
    let flag = match meant_restriction(key).as_deref().map(usual_spelling).as_deref() {
        Some(ALLOW_FROM) => "--allow-from",
        Some(CONSTRAINTS) => "--constraint",
        Some(label) if LIMITS.contains(&label) => return check_spelling(key),
        _ => return Ok(()),
    };
    Err(Hinted::new(
        format!("the label {key:?} would restrict nothing on a service, only on a container"),
        format!("use the service's option instead, as {flag} sets it"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_spellings_that_an_older_node_would_refuse_are_rewritten() {
        for (key, value, stored) in [
            ("overlay.bandwidth.in", "10Mbps", "10mbit"),
            ("overlay.bandwidth.out", "1.5 Gbit/s", "1.5 Gbit/s"),
            ("overlay.bandwidth.out", "10MB", "10MB"),
            ("overlay.ephemeral", "1 day", "24h"),
            ("overlay.ephemeral", "1d", "1d"),
            ("overlay.reset-after", " 90s", " 90s"),
            ("overlay.health_interval", "2min", "2m"),
            ("overlay.affinity", "client-ip:1w", "client-ip:168h"),
            ("overlay.tag.time", "2min", "2min"),
            ("reset-after", "2min", "2min"),
        ] {
            assert_eq!(stored_value(key, value), stored);
        }
    }

    #[test]
    fn each_option_that_takes_a_time_is_rewritten() {
        let takes_time = |label: &&OptionLabel| (label.read)("2min", &mut Default::default()).is_ok();
        for label in OPTION_LABELS.iter().filter(takes_time) {
            assert_eq!(stored_value(label.key, "2min"), "2m", "{}", label.key);
        }
    }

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
