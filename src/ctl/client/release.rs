//! The order of Overlay's releases.

use std::fmt;

use overlay_api::model::Level;

/// The numbers of a version, and its level. Only the level tells the builds of 0.1.0 apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Release([u32; 3], Level);

/// The last build of 0.1.0.
pub(super) const BUILD_0B44F1C: Release = Release([0, 1, 0], Level::FOURTH);
pub(crate) const V0_2_0: Release = Release([0, 2, 0], Level::BASE);
pub(super) const V0_3_0: Release = Release([0, 3, 0], Level::BASE);
pub(super) const V0_5_0: Release = Release([0, 5, 0], Level::BASE);
pub(super) const V0_6_0: Release = Release([0, 6, 0], Level::BASE);
pub(crate) const V0_7_0: Release = Release([0, 7, 0], Level::BASE);

impl Release {
    /// Reads a version such as `0.2.0+173ed4e.level5`.
    pub(super) fn of_version(version: &str) -> Option<Self> {
        let numbers = version.split(['+', '-']).next()?.split('.').map(|number| number.parse().ok());
        let numbers: Vec<u32> = numbers.collect::<Option<_>>()?;
        Some(Self(numbers.try_into().ok()?, Level::of_version(version)))
    }

    /// Whether an agent of this version has all that this release has. One whose version cannot be read does not.
    pub(crate) fn is_in(self, version: &str) -> bool {
        Self::of_version(version).is_some_and(|release| release >= self)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        let build = if *self == BUILD_0B44F1C { "+0b44f1c" } else { "" };
        write!(f, "{major}.{minor}.{patch}{build}")
    }
}
