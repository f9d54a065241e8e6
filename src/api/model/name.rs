//! The names that users give to networks, endpoints and services.

use std::fmt;
use std::str::FromStr;

use siphasher::sip::SipHasher;

use schemars::JsonSchema;

use super::{Invalid, serde_as_text};

/// A name. It starts with a letter or digit, goes on with letters, digits, `_`, `.` or `-`, and has at most 63
/// characters, the length of a DNS label (RFC 1035, section 2.3.4).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(with = "String")]
pub struct Name(String);

impl Name {
    /// The maximum length in bytes.
    pub const MAX: usize = 63;

    /// Makes a name of any text. If the text is no valid name, the name is its valid start and a hash of the whole, so
    /// that different texts get different names.
    pub fn fit(text: &str) -> Self {
        text.parse().unwrap_or_else(|_| {
            let hash = format!("{:08x}", SipHasher::new().hash(text.as_bytes()) >> 32);
            let start = text.trim_start_matches(|letter: char| !letter.is_ascii_alphanumeric());
            let start = start.bytes().take_while(is_valid).take(Self::MAX - hash.len() - 1);
            let start: String = start.map(char::from).collect();
            Self(if start.is_empty() { hash } else { format!("{start}-{hash}") })
        })
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether both names are equal in DNS, which ignores the case of letters.
    pub fn eq_ignore_case(&self, other: &Self) -> bool {
        self.0.eq_ignore_ascii_case(&other.0)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl FromStr for Name {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let first = text.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric());
        let rest = text.bytes().all(|byte| is_valid(&byte));
        if !first || !rest || text.len() > Self::MAX {
            return Err(Invalid::new(format!(
                "{text:?} is not a valid name: it must start with a letter or digit, go on with letters, digits, '_', '.' or '-', and have at most {} characters",
                Self::MAX
            )));
        }
        Ok(Self(text.to_owned()))
    }
}

serde_as_text!(Name);

fn is_valid(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_.-".contains(byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_suit_dns_are_valid() {
        for good in ["mynet", "a", "0-a_b.c", &"x".repeat(63)] {
            assert!(good.parse::<Name>().is_ok(), "{good}");
        }
        for bad in ["", "-a", ".", "a b", "a/b", "ä", "a\n", &"x".repeat(64)] {
            assert!(bad.parse::<Name>().is_err(), "{bad}");
            assert!(Name::fit(bad).as_str().parse::<Name>().is_ok(), "{bad}");
        }
    }

    #[test]
    fn long_texts_with_the_same_start_get_different_names() {
        let [one, two] = ["1", "2"].map(|end| Name::fit(&("x".repeat(Name::MAX) + end)));
        assert_ne!(one, two);
        assert_eq!(Name::fit("web").as_str(), "web");
    }
}
