//! The encoding of what nodes store and send to each other: MessagePack, in which every field has its name.
//!
//! A reader skips fields that it does not know, and `#[serde(default)]` fills in those that are missing. So a release can
//! add a field to a fact or a response. Commands are read with [`decode_exact`].

#[cfg(test)]
mod tests;

use rmp_serde::Deserializer;
use rmp_serde::config::BytesMode;
use rmp_serde::decode::ReadRefReader;
use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};

pub use rmp_serde::decode::Error as DecodeError;
pub use rmp_serde::encode::Error as EncodeError;

/// Deeper arrays and maps could overflow the stack. The library does not count variants, so a type that contains itself
/// must do so in a list, a map or a struct.
const MAX_DEPTH: usize = 64;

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
    read(&mut deserializer(bytes))
}

/// As [`decode`], but refuses fields that `T` does not have. A manager that skipped a field of a command would reach
/// another state than the others.
///
/// # Errors
/// As [`decode`], or there is such a field.
pub fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut unknown = None;
    // As a trait object, it has one type for all `T`.
    let mut note: &mut dyn FnMut(serde_ignored::Path<'_>) = &mut |path| {
        unknown.get_or_insert_with(|| path.to_string());
    };
    let value = read(serde_ignored::Deserializer::new(&mut deserializer(bytes), &mut note));
    match unknown {
        Some(field) => {
            Err(DecodeError::custom(format!("the field {field} needs a later version of overlayd")))
        }
        None => value,
    }
}

fn deserializer(bytes: &[u8]) -> Deserializer<ReadRefReader<'_, [u8]>> {
    let mut deserializer = Deserializer::from_read_ref(bytes);
    deserializer.set_max_depth(MAX_DEPTH);
    deserializer
}

/// Reads through a trait object. Otherwise the compiler would copy the library's decoder for each type, which takes twice as
/// long to build.
fn read<'de, T: DeserializeOwned>(deserializer: impl serde::Deserializer<'de>) -> Result<T, DecodeError> {
    erased_serde::deserialize(&mut <dyn erased_serde::Deserializer>::erase(deserializer))
        .map_err(DecodeError::custom)
}
