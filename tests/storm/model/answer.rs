//! Logic with three values. While a change spreads, and where the manual is silent, both outcomes are right.

use std::ops::{BitAnd, BitOr, Not};

/// What the manual says about an outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Answer {
    No,
    Maybe,
    Yes,
}

impl Answer {
    /// Returns the answer on which all cases agree, and otherwise `Maybe`.
    pub(crate) fn common(cases: impl IntoIterator<Item = Self>) -> Self {
        let merge = |one, other| if one == other { one } else { Self::Maybe };
        cases.into_iter().reduce(merge).unwrap_or(Self::No)
    }

    /// Whether any of the conditions holds.
    pub(crate) fn any(conditions: impl IntoIterator<Item = Self>) -> Self {
        conditions.into_iter().max().unwrap_or(Self::No)
    }

    /// Returns `Yes` if the manual makes a promise, and `Maybe` if it is silent.
    pub(crate) const fn promised_if(condition: bool) -> Self {
        if condition { Self::Yes } else { Self::Maybe }
    }
}

impl From<bool> for Answer {
    fn from(condition: bool) -> Self {
        if condition { Self::Yes } else { Self::No }
    }
}

impl<T: Into<Self>> BitAnd<T> for Answer {
    type Output = Self;

    fn bitand(self, other: T) -> Self {
        self.min(other.into())
    }
}

impl<T: Into<Self>> BitOr<T> for Answer {
    type Output = Self;

    fn bitor(self, other: T) -> Self {
        self.max(other.into())
    }
}

impl Not for Answer {
    type Output = Self;

    fn not(self) -> Self {
        match self {
            Self::No => Self::Yes,
            Self::Maybe => Self::Maybe,
            Self::Yes => Self::No,
        }
    }
}
