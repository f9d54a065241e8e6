//! What all tables have in common: how they are read, compared, written, and shown.
//!
//! A table is declared once, as a row of `tables!`. The agent says how the kernel holds it, by implementing [`Store`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{MacAddr, Vni};

use crate::cluster::diff::{changed, removed};
use crate::policies::RuleEntry;

/// A table that the reconciler keeps in the BPF maps.
pub trait Table {
    /// What names an entry.
    type Key: Ord + Copy;
    /// What an entry holds.
    type Value: PartialEq + Copy;
}

/// The content of a table.
pub type Entries<T> = BTreeMap<<T as Table>::Key, <T as Table>::Value>;

/// Holds the table `T`.
pub trait Store<T: Table> {
    /// Why the store refuses.
    type Error;

    /// Reads all entries.
    ///
    /// # Errors
    /// They cannot be read, or one is invalid.
    fn read(&self) -> Result<Entries<T>, Self::Error>;

    /// Writes an entry, which may exist already.
    ///
    /// # Errors
    /// There is no room, for example.
    fn put(&mut self, key: T::Key, value: T::Value) -> Result<(), Self::Error>;

    /// Removes an entry, which need not exist.
    ///
    /// # Errors
    /// The store refuses.
    fn delete(&mut self, key: T::Key) -> Result<(), Self::Error>;
}

/// Holds a value that is no entry of a table.
pub trait Set<V> {
    /// Why the store refuses.
    type Error;

    /// Writes the value.
    ///
    /// # Errors
    /// The store refuses.
    fn set(&mut self, value: V) -> Result<(), Self::Error>;
}

/// A part of the tables.
#[derive(Debug, Clone, Default)]
pub(in crate::datapath::reconcile) struct Keys {
    pub(in crate::datapath::reconcile) fdb: BTreeSet<(Vni, MacAddr)>,
    pub(in crate::datapath::reconcile) neighbours: BTreeSet<(Vni, IpAddr)>,
    pub(in crate::datapath::reconcile) rules: BTreeSet<RuleEntry>,
    pub(in crate::datapath::reconcile) security_identities: BTreeSet<(u32, Option<Vni>, IpNet)>,
    pub(in crate::datapath::reconcile) sources: BTreeSet<u32>,
    pub(in crate::datapath::reconcile) guards: BTreeSet<u32>,
    /// Whether all other tables belong to it.
    pub(in crate::datapath::reconcile) small_tables: bool,
}

/// The steps from some tables to others.
pub(in crate::datapath::reconcile) struct Steps<A> {
    /// Those that write new and changed entries, in the order of the tables.
    pub(in crate::datapath::reconcile) puts: Vec<A>,
    /// Those that remove old entries, in the reverse order of the tables.
    pub(in crate::datapath::reconcile) deletes: Vec<A>,
}

impl<A> Steps<A> {
    /// Adds those of the next table. `differing` has exactly the keys at which it differs, if these are known.
    pub(super) fn add<K: Ord + Copy, V: PartialEq + Copy>(
        &mut self,
        [desired, observed]: [&BTreeMap<K, V>; 2],
        differing: Option<&BTreeSet<K>>,
        put: fn(K, V) -> A,
        delete: fn(K) -> A,
    ) {
        if let Some(keys) = differing {
            self.puts.extend(keys.iter().filter_map(|key| Some(put(*key, *desired.get(key)?))));
            self.deletes
                .splice(..0, keys.iter().copied().filter(|key| !desired.contains_key(key)).map(delete));
        } else {
            self.puts.extend(changed(desired, observed).map(|(key, value)| put(*key, *value)));
            self.deletes.splice(..0, removed(desired, observed).copied().map(delete));
        }
    }
}

/// Declares a struct of tables, and the enum of the steps that change it.
///
/// `struct` and `enum` list what is no table. Each row after them is a table: its field, a type that stands for it, its key and
/// its value. A table without a value is a set. Then come its two steps, each with the arguments of `write!` that show it. A large
/// table also names the field of `Keys` that tells where it differs.
///
/// Plans write the tables in the order of the rows, and remove entries in the reverse order. So a table comes after those that
/// its entries refer to.
macro_rules! tables {
    (
        $(#[$tables_meta:meta])*
        struct $Tables:ident { $($(#[$other_meta:meta])* $other:ident: $Other:ty,)* }

        $(#[$action_meta:meta])*
        enum $Action:ident {$(
            $(#[$step_meta:meta])*
            $Step:ident($($argument:ident: $Argument:ty),+) {
                shows($($step_text:tt)+),
                $(sets($target:ident = $new:expr),)?
            }
        )*}

        $(
            $(#[$table_meta:meta])*
            $field:ident: $Table:ident($($key:ident: $Key:ty),+) $(-> $value:ident: $Value:ty)? {
                $Put:ident($($put_text:tt)+),
                $Delete:ident($($delete_text:tt)+),
                $(differs_at($differing:ident),)?
            }
        )+
    ) => {
        $(#[$tables_meta])*
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub struct $Tables {
            $($(#[$other_meta])* pub $other: $Other,)*
            $($(#[$table_meta])* pub $field: Entries<$Table>,)+
        }

        $(#[$action_meta])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum $Action {
            $($(#[$step_meta])* $Step($($Argument),+),)*
            $(
                #[doc = concat!("Writes an entry of [`", stringify!($Table), "`].")]
                $Put($($Key),+ $(, $Value)?),
                #[doc = concat!("Removes an entry of [`", stringify!($Table), "`].")]
                $Delete($($Key),+),
            )+
        }

        $($(#[$table_meta])* pub enum $Table {})+

        #[allow(unused_parens, unused_variables, reason = "a key may have one part, and a text need not show all")]
        const _: () = {
            use std::fmt;

            use $crate::datapath::reconcile::tables::table::{Keys, Set, Steps, Store, Table};

            $(impl Table for $Table {
                type Key = ($($Key),+);
                type Value = ($($Value)?);
            })+

            impl $Tables {
                /// Reads all tables. The other fields have their defaults.
                ///
                /// # Errors
                /// Those of the store.
                pub fn read<E, S>(store: &S) -> Result<Self, E>
                where
                    $(S: Store<$Table, Error = E>,)+
                {
                    Ok(Self { $($other: Default::default(),)* $($field: Store::<$Table>::read(store)?,)+ })
                }

                /// Applies a step to the tables, with the same result as in the kernel.
                pub fn apply(&mut self, action: &$Action) {
                    match action {
                        $($Action::$Step($($argument),+) => { $(self.$target = $new;)? })*
                        $(
                            $Action::$Put($($key),+ $(, $value)?) => {
                                self.$field.insert(($(*$key),+), ($(*$value)?));
                            }
                            $Action::$Delete($($key),+) => {
                                self.$field.remove(&($(*$key),+));
                            }
                        )+
                    }
                }

                /// Returns the steps from `observed` to these tables. With `keys`, only that part is compared.
                pub(in crate::datapath::reconcile) fn steps(&self, observed: &Self, keys: Option<&Keys>) -> Steps<$Action> {
                    let mut steps = Steps { puts: Vec::new(), deletes: Vec::new() };
                    $(
                        let differing = None $(.or(keys.map(|keys| &keys.$differing)))?;
                        if differing.is_some() || keys.is_none_or(|keys| keys.small_tables) {
                            steps.add(
                                [&self.$field, &observed.$field],
                                differing,
                                |($($key),+), ($($value)?)| $Action::$Put($($key),+ $(, $value)?),
                                |($($key),+)| $Action::$Delete($($key),+),
                            );
                        }
                    )+
                    steps
                }
            }

            impl $Action {
                /// Carries out the step.
                ///
                /// # Errors
                /// Those of the store.
                pub fn write<E, S>(&self, store: &mut S) -> Result<(), E>
                where
                    $(S: Set<($($Argument),+), Error = E>,)*
                    $(S: Store<$Table, Error = E>,)+
                {
                    match self {
                        $(Self::$Step($($argument),+) => {
                            Set::<($($Argument),+)>::set(store, ($(Clone::clone($argument)),+))
                        })*
                        $(
                            Self::$Put($($key),+ $(, $value)?) => {
                                Store::<$Table>::put(store, ($(*$key),+), ($(*$value)?))
                            }
                            Self::$Delete($($key),+) => Store::<$Table>::delete(store, ($(*$key),+)),
                        )+
                    }
                }
            }

            impl fmt::Display for $Action {
                fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    match self {
                        $(Self::$Step($($argument),+) => write!(f, $($step_text)+),)*
                        $(
                            Self::$Put($($key),+ $(, $value)?) => write!(f, $($put_text)+),
                            Self::$Delete($($key),+) => write!(f, $($delete_text)+),
                        )+
                    }
                }
            }
        };
    };
}

pub(super) use tables;
