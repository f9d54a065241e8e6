//! How long connections wait for a backend whose node does not answer.

use std::time::Duration;

use overlay_api::model::Seconds;

/// The label of a service, or of its containers, that chooses how long connections wait although another backend could take
/// their clients. Without it, they are reset as soon as the node is lost.
pub const LABEL: &str = "overlay.reset-after";

/// How long they wait if no other backend could. Linux gives a connection up after about as long (`tcp_retries2`).
pub const LONGEST: Duration = Duration::from_mins(15);

/// Reads a value that a user has given.
///
/// # Errors
/// It is no time, or a longer one than [`LONGEST`].
pub fn parse(text: &str) -> Result<Seconds, String> {
    let time = text.parse::<Seconds>().map_err(|error| error.to_string())?;
    if time.duration() > LONGEST {
        return Err(format!("{text:?} is too long for connections to wait: use at most 15m"));
    }
    Ok(time)
}

/// Reads the value of the stored label.
pub(super) fn from_stored(text: &str) -> Result<Seconds, String> {
    Seconds::from_stored(text.trim()).map_err(|error| error.to_string()).and_then(|_| parse(text))
}
