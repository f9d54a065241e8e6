//! What the agent knows about a pinned map, apart from its keys and values.

/// A map that is pinned, and so outlives the agent.
#[derive(Debug, Clone, Copy)]
pub struct Pinned {
    /// Its name, of at most 15 letters.
    pub name: &'static str,
    /// If it begins small: its group, and its full size.
    pub growth: Option<(Group, u32)>,
    /// If it is a hash map whose use the metrics show: its full size.
    pub capacity: Option<u32>,
}

/// Maps that get their full size together, when one of them has no room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// Those that grow with the cluster's endpoints.
    Endpoints,
    /// Those that grow with its services.
    Services,
    /// Those that only session affinity needs.
    Affinity,
}

impl Pinned {
    pub(crate) const fn grows(self, group: Group, full_size: u32) -> Self {
        Self { growth: Some((group, full_size)), ..self }
    }

    pub(crate) const fn counted(self, full_size: u32) -> Self {
        Self { capacity: Some(full_size), ..self }
    }
}

/// Declares a constant with the name of each map, and their list `PINNED`. Methods of [`Pinned`] may follow a name.
macro_rules! pinned_maps {
    ($($(#[$doc:meta])* $name:ident $(.$method:ident($($argument:expr),*))*;)*) => {
        $($(#[$doc])* pub const $name: &str = stringify!($name);)*

        pub(crate) const PINNED: &[Pinned] =
            &[$(Pinned { name: $name, growth: None, capacity: None } $(.$method($($argument),*))*),*];
    };
}

pub(crate) use pinned_maps;

/// The number of maps in all lists.
pub(crate) const fn count(lists: &[&[Pinned]]) -> usize {
    match lists {
        [list, later @ ..] => list.len() + count(later),
        [] => 0,
    }
}

/// The names in lists that have `N` maps together.
pub(crate) const fn names<const N: usize>(mut lists: &[&[Pinned]]) -> [&'static str; N] {
    let (mut names, mut n) = ([""; N], 0);
    while let [list, later @ ..] = lists {
        let first = n;
        while n < first + list.len() {
            names[n] = list[n - first].name;
            n += 1;
        }
        lists = later;
    }
    names
}
