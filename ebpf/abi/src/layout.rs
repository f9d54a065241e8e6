//! Pinned maps describe their own layout, so an agent can read the flows of any other release, also of a later one.
//!
//! A field keeps its value if both layouts have it under the same name and size. All other fields are zero. So fields may move,
//! but must keep their meaning, and zero must be a sound value for a new one.

/// A struct that knows its fields.
pub trait Described {
    /// Its name.
    const NAME: &str;
    /// The names and sizes of its fields, in their order. There is no room between them.
    const FIELDS: &[(&str, usize)];
}

shared! {
    /// A field of a struct. This layout is the same in every version.
    Field: 72 {
        /// The name of the struct, filled up with zeros.
        parent: [u8; 32] = 0,
        /// Its own name, filled up with zeros.
        name: [u8; 32] = 32,
        /// Its offset in bytes.
        offset: u32 = 64,
        /// Its size in bytes; 0 in an unused element.
        size: u32 = 68,
    }
}
