//! How long connections outlast a silence of their backend's node. A reset helps only a client that has somewhere else to go.

use std::time::Duration;

use overlay_api::model::{Endpoint, Labels, Seconds, Service};

/// The label of a service, or of its containers, that chooses how long connections wait although another backend could take
/// their clients. Without it, they are reset as soon as the node is lost.
pub const LABEL: &str = "overlay.reset-after";

/// How long they wait if no other backend could. Linux gives a connection up after about as long (`tcp_retries2`).
pub const LONGEST: Duration = Duration::from_mins(15);

/// Reads the label's value.
///
/// # Errors
/// It is no time, or a longer one than [`LONGEST`].
pub fn parse(text: &str) -> Result<Seconds, String> {
    let time = text.trim().parse::<Seconds>().map_err(|error| error.to_string())?;
    if time.duration() > LONGEST {
        return Err(format!("{text:?} is too long for connections to wait: use at most 15m"));
    }
    Ok(time)
}

/// The time that labels choose.
///
/// # Errors
/// As for [`parse`].
pub fn of_labels(labels: &Labels) -> Result<Option<Seconds>, String> {
    labels.get(LABEL).map(|text| parse(text)).transpose()
}

/// The time for a service with these backends. An operator's choice comes before that of the containers.
pub fn of_service<'a>(service: &Service, backends: impl Iterator<Item = &'a Endpoint>) -> Duration {
    let read = |labels| of_labels(labels).ok().flatten().map(Seconds::duration);
    read(&service.labels).or_else(|| backends.filter_map(|it| read(&it.labels)).max()).unwrap_or_default()
}
