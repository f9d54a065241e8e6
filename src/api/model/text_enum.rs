//! Enums whose variants users write as keywords, like `tcp` or `ingress`.

/// Defines an enum with one keyword for each variant, and uses the keyword in `Display`, `FromStr` and all serialized
/// formats. Users may write it in upper case too. The first argument names the kind of value in error messages.
macro_rules! text_enum {
    (
        $(#[$doc:meta])*
        $what:literal,
        pub enum $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)+ }
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, schemars::JsonSchema)]
        pub enum $name { $($(#[$variant_doc])* #[schemars(rename = $word)] $variant,)+ }

        impl $name {
            /// All keywords.
            pub const VALUES: &[&str] = &[$($word),+];

            /// Returns the variant's keyword.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word,)+ }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::model::Invalid;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                match text {
                    $(_ if text.eq_ignore_ascii_case($word) => Ok(Self::$variant),)+
                    _ => Err($crate::model::Invalid::new(format!(
                        "{text:?} is not a valid {}: use one of {}", $what, Self::VALUES.join(", ")
                    ))),
                }
            }
        }

        $crate::model::serde_as_text!($name);
    };
}

pub(crate) use text_enum;
