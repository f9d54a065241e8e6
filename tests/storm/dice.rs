//! The seeded source of all random choices.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// Makes the same choices for the same seed.
pub(crate) struct Dice(StdRng);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    /// Returns a number below `limit`.
    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.0.random_range(0..limit)
    }

    /// Returns true in one of `cases` cases.
    pub(crate) fn one_in(&mut self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    /// Chooses one of the items, if there are any.
    pub(crate) fn choose<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items: Vec<_> = items.into_iter().collect();
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len())))
    }

    /// Chooses one of a fixed list. An item that stands there twice is twice as likely.
    pub(crate) fn pick<T: Copy, const N: usize>(&mut self, items: [T; N]) -> T {
        items[self.below(N)]
    }

    /// Chooses one of a fixed list in one of `cases` cases, and otherwise nothing.
    pub(crate) fn sometimes<T: Copy, const N: usize>(&mut self, cases: usize, items: [T; N]) -> Option<T> {
        self.one_in(cases).then(|| self.pick(items))
    }

    /// Chooses at most `count` different items.
    pub(crate) fn sample<T>(&mut self, mut items: Vec<T>, count: usize) -> Vec<T> {
        (0..count.min(items.len())).map(|_| items.swap_remove(self.below(items.len()))).collect()
    }
}
