//! Levels, by which nodes of different versions agree on what commands and stored data mean.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A set of commands, fields and rules. A cluster works at one level, and an agent supports all levels up to its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Level(pub u8);

impl Level {
    /// The rules for the log entries of release 3b8f79e.
    pub const FIRST: Self = Self(1);
    /// The level of release 98b5dfd, and of everything that names none.
    pub const BASE: Self = Self(2);
    /// The level of commands that change several networks and services at once.
    pub const THIRD: Self = Self(3);
    /// The level of encryption, of constraints, and of the limits on workers.
    pub const FOURTH: Self = Self(4);
    /// The level of policies, and of the command that sets any option of the cluster.
    pub const FIFTH: Self = Self(5);
    /// The level of the table of Compose projects.
    pub const SIXTH: Self = Self(6);
    /// The level of release 0.6.0, and the lowest one at which a cluster stays. The lower ones are for stored data.
    pub const SEVENTH: Self = Self(7);
    /// The level of release 0.7.0.
    pub const EIGHTH: Self = Self(8);
    /// The highest level that this build supports.
    pub const SUPPORTED: Self = Self::EIGHTH;

    const IN_VERSION: &str = ".level";

    /// The version of this build, like `0.7.0+1a2b3c4.level8`.
    pub fn version_of_build(build_id: &str) -> String {
        format!("{}+{build_id}{}{}", env!("CARGO_PKG_VERSION"), Self::IN_VERSION, Self::SUPPORTED)
    }

    /// The highest level that an agent of this version supports.
    pub fn of_version(version: &str) -> Self {
        let named = version.rsplit_once(Self::IN_VERSION).and_then(|(_, level)| level.parse().ok());
        named.map_or(Self::BASE, Self).max(Self::BASE)
    }

    /// Whether this is [`Level::BASE`].
    pub fn is_base(&self) -> bool {
        *self == Self::BASE
    }

    /// The number of the format in which data of this level is stored. So an agent writes nothing that its former
    /// version cannot read, until the cluster's level rises.
    pub const fn format(self) -> u8 {
        if self.0 < Self::BASE.0 { Self::BASE.0 } else { self.0 }
    }

    /// Checks that this build can work in a cluster of this level.
    ///
    /// # Errors
    /// The level is above [`Level::SUPPORTED`].
    pub fn check_supported(self) -> Result<(), UnsupportedLevel> {
        if self <= Self::SUPPORTED { Ok(()) } else { Err(UnsupportedLevel(self)) }
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::BASE
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The error for a cluster whose level is above this build's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the cluster has level {}, and this agent supports only level {}: upgrade it", .0, Level::SUPPORTED)]
pub struct UnsupportedLevel(pub Level);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_tells_its_level() {
        assert_eq!(Level::of_version(&Level::version_of_build("1a2b3c4")), Level::SUPPORTED);
        assert_eq!(Level::of_version("1.4.0+1a2b3c4-dirty-00ff.level17"), Level(17));
        for version in ["0.1.0", "", "1+x.level", "1+x.level999", "1+x.level0", "1+x.levelé"] {
            assert_eq!(Level::of_version(version), Level::BASE, "{version}");
        }
    }
}
