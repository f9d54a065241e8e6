//! The levels of the packages of 0.1.0 to 0.6.0. A package's version does not name its level.

use overlay_api::model::Level;

use super::survey::numbers;

/// The highest level that a package of this version can support, if it is of an earlier release.
pub(super) fn highest_level(version: &str) -> Option<Level> {
    match numbers(version)[..] {
        [0, 1, ..] => Some(Level::FOURTH),
        [0, 2..=4, ..] => Some(Level::FIFTH),
        [0, 5, ..] => Some(Level::SIXTH),
        [0, 6, ..] => Some(Level::SEVENTH),
        _ => None,
    }
}
