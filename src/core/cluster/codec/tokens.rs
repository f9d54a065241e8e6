//! Splits MessagePack into tokens. Nothing here is generic, so the program has it once.

use std::io::ErrorKind;

use rmp::Marker;
use serde::de::{Error as _, Expected, Unexpected};

use super::DecodeError;

/// A plain value, or the beginning of an array or a map with its length.
#[derive(Debug, Clone, Copy)]
pub(super) enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'de str),
    Bytes(&'de [u8]),
    Array(usize),
    Map(usize),
}

impl Token<'_> {
    /// The error for a token of the wrong kind.
    #[cold]
    pub(super) fn is_not(self, expected: &dyn Expected) -> DecodeError {
        let found = match self {
            Self::Nil => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Unsigned(value) => Unexpected::Unsigned(value),
            Self::Signed(value) => Unexpected::Signed(value),
            Self::Float(value) => Unexpected::Float(value),
            Self::Text(text) => Unexpected::Str(text),
            Self::Bytes(bytes) => Unexpected::Bytes(bytes),
            Self::Array(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
        };
        DecodeError::invalid_type(found, expected)
    }
}

/// The bytes that are not read yet.
pub(super) struct Tokens<'de> {
    rest: &'de [u8],
    /// So many of these bytes are elements of a byte string, which is being read as an array. They have no markers.
    bare: usize,
}

impl<'de> Tokens<'de> {
    pub(super) const fn new(bytes: &'de [u8]) -> Self {
        Self { rest: bytes, bare: 0 }
    }

    pub(super) fn next(&mut self) -> Result<Token<'de>, DecodeError> {
        let [first] = self.fixed()?;
        if self.bare > 0 {
            self.bare -= 1;
            return Ok(Token::Unsigned(first.into()));
        }
        Ok(match Marker::from_u8(first) {
            Marker::Null => Token::Nil,
            Marker::True => Token::Bool(true),
            Marker::False => Token::Bool(false),
            Marker::FixPos(value) => Token::Unsigned(value.into()),
            Marker::U8 => Token::Unsigned(self.number(1)?),
            Marker::U16 => Token::Unsigned(self.number(2)?),
            Marker::U32 => Token::Unsigned(self.number(4)?),
            Marker::U64 => Token::Unsigned(self.number(8)?),
            Marker::FixNeg(value) => Token::Signed(value.into()),
            Marker::I8 => Token::Signed(i8::from_be_bytes(self.fixed()?).into()),
            Marker::I16 => Token::Signed(i16::from_be_bytes(self.fixed()?).into()),
            Marker::I32 => Token::Signed(i32::from_be_bytes(self.fixed()?).into()),
            Marker::I64 => Token::Signed(i64::from_be_bytes(self.fixed()?)),
            Marker::F32 => Token::Float(f32::from_be_bytes(self.fixed()?).into()),
            Marker::F64 => Token::Float(f64::from_be_bytes(self.fixed()?)),
            Marker::FixStr(length) => Token::Text(str::from_utf8(self.take(length.into())?)?),
            Marker::Str8 => Token::Text(str::from_utf8(self.counted(1)?)?),
            Marker::Str16 => Token::Text(str::from_utf8(self.counted(2)?)?),
            Marker::Str32 => Token::Text(str::from_utf8(self.counted(4)?)?),
            Marker::Bin8 => Token::Bytes(self.counted(1)?),
            Marker::Bin16 => Token::Bytes(self.counted(2)?),
            Marker::Bin32 => Token::Bytes(self.counted(4)?),
            Marker::FixArray(length) => Token::Array(length.into()),
            Marker::Array16 => Token::Array(self.length(2)?),
            Marker::Array32 => Token::Array(self.length(4)?),
            Marker::FixMap(length) => Token::Map(length.into()),
            Marker::Map16 => Token::Map(self.length(2)?),
            Marker::Map32 => Token::Map(self.length(4)?),
            extension => return Err(DecodeError::TypeMismatch(extension)),
        })
    }

    /// As [`Self::next`], but a byte string counts as an array of numbers.
    pub(super) fn next_as_array(&mut self) -> Result<Token<'de>, DecodeError> {
        let before = self.rest;
        let token = self.next()?;
        let Token::Bytes(bytes) = token else { return Ok(token) };
        (self.rest, self.bare) = (&before[before.len() - self.rest.len() - bytes.len()..], bytes.len());
        Ok(Token::Array(bytes.len()))
    }

    /// Takes the next token only if it has this marker.
    pub(super) fn next_if(&mut self, marker: Marker) -> bool {
        let is_next = self.bare == 0 && self.rest.first() == Some(&marker.to_u8());
        self.rest = &self.rest[is_next.into()..];
        is_next
    }

    /// Skips one value with all that it contains.
    pub(super) fn skip(&mut self) -> Result<(), DecodeError> {
        let mut pending = 1_usize;
        while pending > 0 {
            pending = (pending - 1).saturating_add(match self.next()? {
                Token::Array(length) => length,
                Token::Map(length) => length.saturating_mul(2),
                _ => 0,
            });
        }
        Ok(())
    }

    /// Takes bytes whose count stands before them, in a number of this width.
    fn counted(&mut self, width: usize) -> Result<&'de [u8], DecodeError> {
        let length = self.length(width)?;
        self.take(length)
    }

    fn length(&mut self, width: usize) -> Result<usize, DecodeError> {
        self.number(width)?.try_into().map_err(|_| DecodeError::OutOfRange)
    }

    fn number(&mut self, width: usize) -> Result<u64, DecodeError> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn fixed<const LENGTH: usize>(&mut self) -> Result<[u8; LENGTH], DecodeError> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(ends_early)?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn take(&mut self, length: usize) -> Result<&'de [u8], DecodeError> {
        self.rest.split_off(..length).ok_or_else(ends_early)
    }
}

#[cold]
fn ends_early() -> DecodeError {
    DecodeError::InvalidDataRead(ErrorKind::UnexpectedEof.into())
}
