//! Limits on the bandwidth of a container.

use std::fmt;
use std::str::FromStr;

use super::{Direction, Invalid, Labels};

/// A limit in bits per second. Users write it as in `500kbit`, `1.5gbit` or `10Mbps`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bandwidth(u64);

const UNITS: [(&str, u64); 4] = [("gbit", 1_000_000_000), ("mbit", 1_000_000), ("kbit", 1000), ("bit", 1)];

impl Bandwidth {
    const LOWEST: Self = Self(10_000);
    const HIGHEST: Self = Self(1_000_000_000_000);

    /// Makes a limit of so many bits per second.
    ///
    /// # Errors
    /// It is out of range.
    pub fn new(bits: u64) -> Result<Self, Invalid> {
        if (Self::LOWEST..=Self::HIGHEST).contains(&Self(bits)) {
            return Ok(Self(bits));
        }
        Err(Invalid::new(format!(
            "{} is out of range: use {} to {}",
            Self(bits),
            Self::LOWEST,
            Self::HIGHEST
        )))
    }

    /// The bits per second.
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Reads the value of a stored label. Old entries of the log must keep their meaning, so later spellings do not count.
    ///
    /// # Errors
    /// It is no limit, or has a later spelling such as `10Mbps`.
    pub fn from_stored(text: &str) -> Result<Self, Invalid> {
        let limit = text.parse()?;
        if text.to_ascii_lowercase().contains("bit") {
            return Ok(limit);
        }
        Err(Invalid::new(format!("{text:?} must be stored as {limit}")))
    }

    /// The label of a container, an endpoint or a service that limits the packets of one direction.
    pub const fn label(direction: Direction) -> &'static str {
        match direction {
            Direction::In => "overlay.bandwidth.in",
            Direction::Out => "overlay.bandwidth.out",
        }
    }

    /// The limit that stored labels set.
    ///
    /// # Errors
    /// The label is invalid.
    pub fn of_labels(labels: &Labels, direction: Direction) -> Result<Option<Self>, Invalid> {
        let label = Self::label(direction);
        let read = labels.get(label).map(|text| Self::from_stored(text)).transpose();
        read.map_err(|error| Invalid::new(format!("the label {label}: {error}")))
    }
}

impl fmt::Display for Bandwidth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, size) =
            UNITS.into_iter().find(|(_, size)| self.0.is_multiple_of(*size)).unwrap_or(("bit", 1));
        write!(f, "{}{unit}", self.0 / size)
    }
}

impl FromStr for Bandwidth {
    type Err = Invalid;

    /// `Mbps` and `Mb/s` are bits. `MBps`, `M` and the `mbps` of `tc` are refused, because their authors may mean bytes.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        let count = ["bps", "b/s"].into_iter().find_map(|unit| text.trim().strip_suffix(unit));
        let count = count.filter(|count| !count.ends_with(['m', 'g']));
        let lower = count.map_or(text.trim().to_owned(), |count| format!("{count}bit")).to_ascii_lowercase();
        let lower = lower.strip_suffix("/s").unwrap_or(&lower);
        let bits = UNITS.into_iter().find_map(|(unit, size)| {
            let count = lower.strip_suffix(unit)?.trim().parse::<f64>().ok()?;
            (count.is_finite() && count >= 0.0).then(|| (count * size as f64).round() as u64)
        });
        Self::new(bits.ok_or_else(|| {
            Invalid::new(format!(
                "{text:?} is not a bandwidth: write bits per second, as in 500kbit, 10mbit or 10Mbps"
            ))
        })?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bandwidth_is_in_bits_and_says_so() {
        for (text, shown) in [("10mbit", "10mbit"), (" 1.5 Gbit/s", "1500mbit"), ("64000bit", "64kbit")] {
            assert_eq!(text.parse::<Bandwidth>().unwrap().to_string(), shown);
        }
        for bad in ["", "10", "10M", "10mbps", "0mbit", "-1mbit", "infbit", "9kbit", "1001gbit"] {
            assert!(bad.parse::<Bandwidth>().is_err(), "{bad}");
        }
    }

    #[test]
    fn people_may_write_more_than_a_stored_label_may_have() {
        for (text, stored) in [("10Mbps", "10mbit"), ("500 kbps", "500kbit"), ("2.5Gb/s ", "2500mbit")] {
            assert_eq!(text.parse::<Bandwidth>().unwrap(), Bandwidth::from_stored(stored).unwrap());
            assert!(Bandwidth::from_stored(text).is_err(), "{text}");
        }
        for bytes in ["10MBps", "10MB/s", "10MBPS", "1gbps", "10Mb", "10mbitbps"] {
            assert!(bytes.parse::<Bandwidth>().is_err(), "{bytes}");
        }
    }
}
