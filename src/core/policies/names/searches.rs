//! Tells the names that programs ask for from the variants that their C library makes with search domains.
//!
//! A query does not say which it is, and a container may have search domains of its own. But the variants come right before or after
//! the name itself. So a lookup that has found nothing waits until those after it are known.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The queries of one search are at most so far apart, in time and in number.
const WINDOW: Duration = Duration::from_secs(2);
const NEIGHBOURS: usize = 32;
/// How many lookups of a container are remembered. In a flood, the further ones are left out.
const MAX_RECENT: usize = 4096;

/// The latest lookups of each container. `T` is what the caller needs to record one.
#[derive(Debug)]
pub struct Searches<T> {
    recent: BTreeMap<u32, VecDeque<Query<T>>>,
}

#[derive(Debug)]
struct Query<T> {
    name: String,
    is_found: bool,
    at: Duration,
    waiting: Option<T>,
}

impl<T> Default for Searches<T> {
    fn default() -> Self {
        Self { recent: BTreeMap::new() }
    }
}

impl<T> Searches<T> {
    /// Notes a lookup of a name in lower case. [`Searches::take_meant`] returns `waiting` later, unless the name is a variant.
    pub fn note(&mut self, container: u32, name: String, is_found: bool, waiting: Option<T>, now: Duration) {
        let recent = self.recent.entry(container).or_default();
        if recent.len() < MAX_RECENT {
            recent.push_back(Query { name, is_found, at: now, waiting });
        }
    }

    /// Whether it remembers no lookup.
    pub fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }

    /// The lookups that have waited long enough, and are no variants. `search` has the host's search domains.
    pub fn take_meant(&mut self, search: &[String], now: Duration) -> Vec<T> {
        let search = Vec::from_iter(search.iter().map(|domain| domain.to_ascii_lowercase()));
        let mut meant = Vec::new();
        for recent in self.recent.values_mut() {
            let queries = recent.make_contiguous();
            for index in 0..queries.partition_point(|query| query.at + WINDOW <= now) {
                let waiting = queries[index].waiting.take();
                meant.extend(waiting.filter(|_| is_meant(queries, index, &search)));
            }
            recent.retain(|query| now < query.at + 2 * WINDOW);
        }
        self.recent.retain(|_, recent| !recent.is_empty());
        meant
    }
}

fn is_meant<T>(queries: &[Query<T>], index: usize, search: &[String]) -> bool {
    let Query { name, at, .. } = &queries[index];
    let around = &queries[index.saturating_sub(NEIGHBOURS)..queries.len().min(index + NEIGHBOURS)];
    let around = around.iter().filter(|other| other.at.abs_diff(*at) <= WINDOW);
    let stems = around.clone().map(|other| other.name.as_str());
    let asked = stems.filter(|stem| domain_after(stem, name).is_some()).max_by_key(|stem| stem.len());
    let guessed = || search.iter().find_map(|domain| name.strip_suffix(domain.as_str())?.strip_suffix('.'));
    let stem = match asked.or_else(guessed) {
        // A single label is most likely the name of a container that does not run.
        None => return name.contains('.'),
        Some(stem) if asked.is_some() && stem.contains('.') => return false,
        Some(stem) => stem,
    };
    // No rule for a short name would help, so its first variant stands for the search, unless another one was found.
    let rank = |name: &str| {
        let domain = domain_after(stem, name)?;
        let position = search.iter().position(|it| it == domain);
        Some((position.or(asked.map(|_| usize::MAX))?, domain.to_owned()))
    };
    let own = rank(name);
    let mut variants = around.filter(|other| other.name != *name && rank(&other.name).is_some());
    !variants.any(|other| other.is_found || rank(&other.name) < own)
}

/// What follows `stem` and a dot in `name`.
fn domain_after<'a>(stem: &str, name: &'a str) -> Option<&'a str> {
    name.strip_prefix(stem)?.strip_prefix('.')
}
