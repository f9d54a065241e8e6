//! The macro that makes the code from the table of the cluster's options.

use crate::model::Level;

/// What the table says about an option, besides its type and its default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterOption {
    /// The name in JSON.
    pub key: &'static str,
    /// The level that a cluster needs for another value than the default.
    pub level: Level,
    /// The name of the flag: the key, with dashes for its underscores.
    pub flag: &'static str,
    /// What the help calls the flag's value.
    pub value_name: &'static str,
    /// The help of the flag.
    pub help: &'static str,
    /// What messages call the option.
    pub meaning: &'static str,
    /// The words before a value: a subject of at most nine letters, which is the label in `status`, and the rest of the sentence.
    pub shown_as: (&'static str, &'static str),
    /// A value other than the default, as users write it. Tests and the seeds of the fuzzer use it.
    pub example: &'static str,
}

/// Defines a struct in which each option may be missing. An option's type has `FromStr` and `Display` for the text of its flag.
macro_rules! cluster_options {
    ($(#[$meta:meta])* $visibility:vis struct $name:ident {$(
        $(#[$doc:meta])+ $key:ident: $type:ty = $default:expr, ClusterOption { $($about:tt)+ };
    )+}) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[non_exhaustive]
        $visibility struct $name {$(
            $(#[$doc])+
            // Nodes of a lower level refuse a field that they do not know.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            $visibility $key: Option<$type>,
        )+}

        impl $name {
            /// The rows of the table.
            $visibility const ALL: &[ClusterOption] = &[$(ClusterOption { key: stringify!($key), $($about)+ },)+];

            $(
                $(#[$doc])+
                $visibility fn $key(&self) -> $type {
                    self.$key.clone().unwrap_or_else(|| $default)
                }
            )+

            /// Reads the value of one option, as users write it.
            ///
            /// # Errors
            /// The text for the user, if the value is invalid or there is no such option.
            $visibility fn parse(key: &str, text: &str) -> Result<Self, String> {
                let mut options = Self::default();
                match key {
                    $(stringify!($key) => {
                        options.$key = Some(text.parse::<$type>().map_err(|error| format!("{error:#}"))?);
                    })+
                    _ => return Err(format!("the cluster has no option {key}")),
                }
                Ok(options)
            }

            /// The options that are given, with their values as users write them.
            $visibility fn given(&self) -> impl Iterator<Item = (&'static ClusterOption, String)> + use<> {
                let values = [$(self.$key.as_ref().map(ToString::to_string),)+];
                Self::ALL.iter().zip(values).filter_map(|(option, value)| Some((option, value?)))
            }

            /// Whether no option is given.
            $visibility fn is_empty(&self) -> bool {
                *self == Self::default()
            }

            /// The level that a cluster needs for the options that are given.
            $visibility fn level(&self) -> Level {
                self.given().map(|(option, _)| option.level).fold(Level::SEVENTH, Level::max)
            }

            /// Takes the options that are not given here from `others`.
            #[must_use]
            $visibility fn or(self, others: Self) -> Self {
                Self { $($key: self.$key.or(others.$key),)+ }
            }

            /// Gives all options: those that are missing get their defaults.
            #[must_use]
            $visibility fn with_defaults(&self) -> Self {
                Self { $($key: Some(self.$key()),)+ }
            }

            /// Keeps only the options that would change `present`.
            #[must_use]
            $visibility fn differing_from(self, present: &Self) -> Self {
                Self { $($key: self.$key.filter(|value| *value != present.$key()),)+ }
            }
        }
    };
}
pub(super) use cluster_options;
