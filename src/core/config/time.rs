//! Settings that are times.

use std::fmt;

use overlay_api::model::Seconds;
use serde::de::{Deserializer, Error, Visitor};

/// Reads a number of seconds, or a text with units: `30`, `"30"` or `"30s"`. It is for `#[serde(deserialize_with)]`.
pub(super) fn seconds<'de, D: Deserializer<'de>, T: TryFrom<i64>>(deserializer: D) -> Result<T, D::Error> {
    let seconds = deserializer.deserialize_any(Time)?;
    T::try_from(seconds)
        .map_err(|_| Error::custom(format!("{seconds} seconds are out of this setting's range")))
}

struct Time;

impl Visitor<'_> for Time {
    type Value = i64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"a time such as 30, "30s" or "1m30s""#)
    }

    fn visit_i64<E: Error>(self, seconds: i64) -> Result<i64, E> {
        Ok(seconds)
    }

    fn visit_u64<E: Error>(self, seconds: u64) -> Result<i64, E> {
        seconds.try_into().map_err(E::custom)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<i64, E> {
        text.parse().map(|Seconds(seconds)| seconds.into()).map_err(E::custom)
    }
}
