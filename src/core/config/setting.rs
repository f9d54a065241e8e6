//! What a row of the table of settings says, and the macros that make the code from the rows.
//!
//! ```text
//! /// The description, in Markdown. Its links start from `docs/reference`.
//! key: Type = DEFAULT, default "TEXT", flag("VALUE_NAME", "Help", env = "VARIABLE");
//! ```
//!
//! - Without `= DEFAULT`, the field is an `Option<Type>` that is `None` by default.
//! - `default "TEXT"` is for a default that the agent finds out by itself. The reference shows the text.
//! - `flag(…)` gives `overlayd` a flag with the name of the key. Its help ends with the default, if that is one value.

use serde::Serialize;
use serde_json::Value;

/// The description of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Setting {
    /// The key in the file.
    pub key: &'static str,
    /// What the setting means, in Markdown.
    pub description: &'static str,
    /// The default. It is null if there is none, and an object if the setting is a table of further settings.
    pub default: Value,
    /// What holds without a value, if that is more than nothing.
    pub default_text: Option<&'static str>,
}

/// The help of a flag, with its default.
pub fn flag_help(help: &str, default: &impl Serialize) -> String {
    match serde_json::to_value(default) {
        Ok(Value::String(text)) => format!("{help} [default: {text}]"),
        Ok(value @ (Value::Number(_) | Value::Bool(_))) => format!("{help} [default: {value}]"),
        _ => help.to_owned(),
    }
}

/// Defines a struct of settings with its defaults, and the list of their descriptions.
macro_rules! settings {
    ($(#[$meta:meta])* pub struct $name:ident {$(
        $(#[doc = $doc:literal])+ $(#[serde $serde:tt])?
        $key:ident: $type:ty $(= $default:expr)? $(, default $text:literal)?;
    )+}) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(default, deny_unknown_fields)]
        pub struct $name {$(
            $(#[doc = $doc])+ $(#[serde $serde])?
            pub $key: settings!(@type $type $(, $default)?),
        )+}

        impl Default for $name {
            fn default() -> Self {
                Self { $($key: settings!(@or_none $($default)?),)+ }
            }
        }

        impl $name {
            /// Describes the settings, in the order of their table.
            pub fn settings() -> Vec<$crate::config::Setting> {
                let defaults = Self::default();
                vec![$($crate::config::Setting {
                    key: stringify!($key),
                    description: concat!($($doc),+).trim_start(),
                    default: serde_json::json!(defaults.$key),
                    default_text: settings!(@or_none $(Some($text))?),
                },)+]
            }
        }
    };
    (@type $type:ty) => { Option<$type> };
    (@type $type:ty, $default:expr) => { $type };
    (@or_none) => { None };
    (@or_none $value:expr) => { $value };
}
pub(super) use settings;

/// As [`settings`], and defines how flags override the settings.
macro_rules! settings_with_flags {
    ($(#[$meta:meta])* pub struct $name:ident {$(
        $(#[doc = $doc:literal])+ $(#[serde $serde:tt])?
        $key:ident: $type:ty $(= $default:expr)? $(, default $text:literal)? $(, flag $flag:tt)?;
    )+}) => {
        settings! { $(#[$meta])* pub struct $name {$(
            $(#[doc = $doc])+ $(#[serde $serde])?
            $key: $type $(= $default)? $(, default $text)?;
        )+}}

        /// Values that override those of the configuration file.
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub struct Overrides { $($(#[doc = $doc])+ pub $key: Option<$type>,)+ }

        impl Overrides {
            pub(super) fn write_to(self, config: &mut $name) {
                $(if let Some(value) = self.$key {
                    config.$key = value.into();
                })+
            }
        }

        /// Calls a macro with a row `key: Type, (…);` for each setting that has a flag. So the agent defines its flags from the
        /// table, and the core needs no parser of command lines.
        #[macro_export]
        macro_rules! with_flags_of_settings {
            ($define:ident) => { $define! { $($($key: $type, $flag;)?)+ } };
        }
    };
}
pub(super) use settings_with_flags;
