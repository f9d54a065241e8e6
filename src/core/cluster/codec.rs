//! The encoding of what nodes store and send to each other: MessagePack, in which every field has its name.
//!
//! A reader skips fields that it does not know, and `#[serde(default)]` fills in those that are missing. So a release can
//! add a field to a fact or a response. Commands are read with [`decode_exact`].

use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use rmp_serde::decode::Error as DecodeError;
pub use rmp_serde::encode::Error as EncodeError;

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
    rmp_serde::from_slice(bytes)
}

/// As [`decode`], but refuses fields that `T` does not have. A manager that skipped a field of a command would reach
/// another state than the others.
///
/// # Errors
/// As [`decode`], or there is such a field.
pub fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut unknown = None;
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    // A closure would have another type for each `T`, so the compiler would copy the decoders of all fields for each.
    let note: &mut dyn FnMut(serde_ignored::Path<'_>) = &mut |path| unknown = Some(path.to_string());
    let value = serde_ignored::deserialize(&mut deserializer, note)?;
    match unknown {
        None => Ok(value),
        Some(field) => {
            Err(DecodeError::Syntax(format!("the field {field} needs a later version of overlayd")))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
    struct Old {
        id: [u8; 2],
    }

    #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
    struct New {
        id: [u8; 2],
        #[serde(default)]
        note: Option<String>,
    }

    #[test]
    fn fields_can_be_added() {
        let old = encode(&Old { id: [1, 255] }).unwrap();
        assert_eq!(old, [&[0x81, 0xa2][..], b"id", &[0xc4, 2, 1, 255]].concat());
        assert_eq!(decode::<New>(&old).unwrap(), New { id: [1, 255], note: None });
        let new = encode(&New { id: [1, 255], note: Some("new".to_owned()) }).unwrap();
        assert_eq!(decode::<Old>(&new).unwrap(), Old { id: [1, 255] });
    }
}
