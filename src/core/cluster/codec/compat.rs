//! For programs that use `overlay::codec` of the releases up to 0.5.0. Its decoders also read MessagePack that [`super::encode`] never
//! writes, such as a struct in an array. The agent does not call them, and so does not carry their code.

use serde::de::DeserializeOwned;

pub use super::{DecodeError, EncodeError, encode};

/// Decodes the value at the start of `bytes`.
///
/// # Errors
/// The bytes end early or are no `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    rmp_serde::from_slice(bytes)
}

/// As [`decode`], but refuses fields that `T` does not have.
///
/// # Errors
/// As [`decode`], or there is such a field.
pub fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut unknown = None;
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    let value = serde_ignored::deserialize(&mut deserializer, |path| unknown = Some(path.to_string()))?;
    match unknown {
        None => Ok(value),
        Some(field) => {
            Err(DecodeError::Syntax(format!("the field {field} needs a later version of overlayd")))
        }
    }
}
