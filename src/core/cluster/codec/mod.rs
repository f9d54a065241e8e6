//! The encoding of what nodes store and send to each other: MessagePack, in which every field has its name.
//!
//! A reader skips fields that it does not know, and `#[serde(default)]` fills in those that are missing. So a release can
//! add a field to a fact or a response. Commands are read with [`decode_exact`].

mod reader;
#[cfg(test)]
mod tests;
mod tokens;

use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use rmp_serde::decode::Error as DecodeError;
pub use rmp_serde::encode::Error as EncodeError;

use self::reader::Reader;

/// Encodes a value. Byte arrays, such as ids, are encoded as bytes and not as lists of numbers.
///
/// # Errors
/// The value's `Serialize` implementation fails, or a sequence does not tell its length.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::new();
    let serializer = rmp_serde::Serializer::new(&mut bytes).with_struct_map();
    value.serialize(&mut serializer.with_bytes(BytesMode::ForceAll))?;
    Ok(bytes)
}

/// Decodes the value at the start of `bytes`.
///
/// # Errors
/// The bytes end early or are no `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    T::deserialize(&mut Reader::new(bytes, false))
}

/// As [`decode`], but refuses fields that `T` does not have. A manager that skipped a field of a command would reach
/// another state than the others.
///
/// # Errors
/// As [`decode`], or there is such a field.
pub fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    T::deserialize(&mut Reader::new(bytes, true))
}
