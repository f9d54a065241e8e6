//! Durations that users set.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;

use super::{Invalid, serde_as_text};

/// The length of each unit in milliseconds, and its names.
const UNITS: [(u64, &[&str]); 6] = [
    (604_800_000, &["w", "week", "weeks"]),
    (86_400_000, &["d", "day", "days"]),
    (3_600_000, &["h", "hr", "hrs", "hour", "hours"]),
    (60_000, &["m", "min", "mins", "minute", "minutes"]),
    (1000, &["s", "sec", "secs", "second", "seconds"]),
    (1, &["ms"]),
];

/// A whole number of seconds. Users write the number, or one of Docker's durations: `90`, `90s`, `1m30s` or `2h`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(with = "String")]
pub struct Seconds(pub u32);

impl Seconds {
    /// Converts to a `Duration`.
    pub const fn duration(self) -> Duration {
        Duration::from_secs(self.0 as u64)
    }

    /// Reads the value of a stored label. Old entries of the log must keep their meaning, so later spellings do not count.
    ///
    /// # Errors
    /// It is no time, or has a later spelling such as `2min`.
    pub fn from_stored(text: &str) -> Result<Self, Invalid> {
        let time = text.parse()?;
        let mut units = text.split(|letter: char| letter.is_ascii_digit() || letter == '.');
        if units.all(|unit| ["", "d", "h", "m", "s", "ms"].contains(&unit)) {
            return Ok(time);
        }
        Err(Invalid::new(format!("{text:?} must be stored as {time}")))
    }
}

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (hours, minutes, seconds) = (self.0 / 3600, self.0 / 60 % 60, self.0 % 60);
        for (count, unit) in [(hours, 'h'), (minutes, 'm')] {
            if count > 0 {
                write!(f, "{count}{unit}")?;
            }
        }
        if seconds > 0 || self.0 == 0 { write!(f, "{seconds}s") } else { Ok(()) }
    }
}

impl FromStr for Seconds {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let whole = parse_duration(text).filter(|time| time.subsec_nanos() == 0);
        whole.and_then(|time| time.as_secs().try_into().ok()).map(Self).ok_or_else(|| {
            Invalid::new(format!("{text:?} is not a whole number of seconds like 30, 30s, 1m30s or 2h"))
        })
    }
}

/// Parses a time: a number of seconds, or numbers with units from the largest to the smallest, as in `1m30s`, `1.5h`, `2min`
/// or `1 day 12 hours`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    } else if let Some(millis) = in_millis(text, 1000) {
        return Some(Duration::from_millis(millis));
    }
    let mut units = UNITS.into_iter();
    let (mut rest, mut total) = (text, 0_u64);
    loop {
        let (count, after) = rest.split_at(rest.find(|letter: char| letter.is_ascii_alphabetic())?);
        let (unit, after) =
            after.split_at(after.find(|letter: char| !letter.is_ascii_alphabetic()).unwrap_or(after.len()));
        // `M` means months to systemd.
        let is_unit = |name: &&str| name.eq_ignore_ascii_case(unit) && unit != "M";
        let (length, _) = units.find(|(_, names)| names.iter().any(is_unit))?;
        total = total.checked_add(in_millis(count.trim(), length)?)?;
        if after.is_empty() {
            return Some(Duration::from_millis(total));
        }
        rest = after;
    }
}

/// Multiplies a decimal number with the length of its unit, if that gives whole milliseconds.
fn in_millis(count: &str, length: u64) -> Option<u64> {
    let (whole, fraction) = count.split_once('.').unwrap_or((count, ""));
    let digits = format!("{whole}{fraction}");
    let scaled = digits.parse::<u64>().ok().filter(|_| !digits.starts_with('+'))?.checked_mul(length)?;
    let scale = 10_u64.checked_pow(fraction.len().try_into().ok()?)?;
    scaled.is_multiple_of(scale).then(|| scaled / scale)
}

serde_as_text!(Seconds);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_back() {
        for (text, seconds, shown) in [
            ("0s", 0, "0s"),
            ("90s", 90, "1m30s"),
            ("1m30s", 90, "1m30s"),
            ("90", 90, "1m30s"),
            ("1.5m", 90, "1m30s"),
            ("2000ms", 2, "2s"),
            ("1d", 86_400, "24h"),
            ("2h", 7200, "2h"),
            ("1h1s", 3601, "1h1s"),
            ("4294967295s", u32::MAX, "1193046h28m15s"),
        ] {
            let parsed: Seconds = text.parse().unwrap();
            assert_eq!((parsed, parsed.to_string().as_str()), (Seconds(seconds), shown));
            assert_eq!(shown.parse(), Ok(parsed));
        }
        for bad in [
            "",
            ".",
            "1m30",
            "1 0s",
            "1s1s",
            "s",
            "-1s",
            "+1s",
            "1s1m",
            "1.5s",
            "500ms",
            "4294967296s",
            "1193047h",
            "1M",
            "1min1m",
            "1 month",
        ] {
            assert!(bad.parse::<Seconds>().is_err(), "{bad}");
        }
    }

    #[test]
    fn people_may_write_more_than_a_stored_label_may_have() {
        for (text, seconds) in [
            ("2min", 120),
            ("1 s", 1),
            (" 30", 30),
            ("+30", 30),
            ("1w", 604_800),
            ("1H", 3600),
            ("1h 30m", 5400),
            ("1 day 12 Hours", 129_600),
        ] {
            assert_eq!(text.parse(), Ok(Seconds(seconds)), "{text}");
            assert!(Seconds::from_stored(text).is_err(), "{text}");
            assert_eq!(Seconds::from_stored(&Seconds(seconds).to_string()), Ok(Seconds(seconds)));
        }
        for text in ["90", "90.0", "1.5m", "1d2h3m4s5000ms"] {
            assert_eq!(Seconds::from_stored(text).unwrap(), text.parse().unwrap());
        }
    }
}
