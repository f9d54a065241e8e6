//! Gives tokens to serde.
//!
//! The compiler copies a method of [`Deserializer`] for each type that calls it, with each method of the type's visitor that it may call.
//! `rmp_serde` offers every kind of token to every visitor, which would be a sixth of the agent's code. This reader offers only the kind that
//! the type asks for, which is the kind that [`encode`](super::encode) writes for it.

use rmp::Marker;
use serde::de::{
    DeserializeSeed, EnumAccess, Error as _, Expected, MapAccess, SeqAccess, Unexpected, VariantAccess,
    Visitor,
};
use serde::{Deserializer, forward_to_deserialize_any};

use super::DecodeError;
use super::tokens::{Token, Tokens};

type Result<T> = std::result::Result<T, DecodeError>;

/// Deeper arrays and maps could overflow the stack.
const MAX_DEPTH: usize = 128;

pub(super) struct Reader<'de> {
    tokens: Tokens<'de>,
    /// The arrays, maps and variants that are being read, the innermost last.
    open: Vec<Open<'de>>,
    /// The name of the field or variant that is being read.
    name: &'de str,
    /// Whether a field that its type does not have is an error.
    is_exact: bool,
}

struct Open<'de> {
    name: &'de str,
    unread: usize,
}

impl<'de> Reader<'de> {
    pub(super) const fn new(bytes: &'de [u8], is_exact: bool) -> Self {
        Self { tokens: Tokens::new(bytes), open: Vec::new(), name: "", is_exact }
    }

    fn text(&mut self, expected: &dyn Expected) -> Result<&'de str> {
        match self.tokens.next()? {
            Token::Text(text) => Ok(text),
            other => Err(other.is_not(expected)),
        }
    }

    fn open_array(&mut self, expected: &dyn Expected) -> Result<()> {
        match self.tokens.next_as_array()? {
            Token::Array(length) => self.open(length),
            other => Err(other.is_not(expected)),
        }
    }

    fn open_map(&mut self, expected: &dyn Expected) -> Result<()> {
        match self.tokens.next()? {
            Token::Map(length) => self.open(length),
            other => Err(other.is_not(expected)),
        }
    }

    fn open(&mut self, length: usize) -> Result<()> {
        self.open.push(Open { name: self.name, unread: length });
        if self.open.len() > MAX_DEPTH { Err(DecodeError::DepthLimitExceeded) } else { Ok(()) }
    }

    /// Whether the innermost array or map has another element, which then counts as read.
    fn advance(&mut self) -> bool {
        self.open.last_mut().filter(|open| open.unread > 0).map(|open| open.unread -= 1).is_some()
    }

    fn unread(&self) -> Option<usize> {
        self.open.last().map(|open| open.unread)
    }

    fn close(&mut self) -> Result<()> {
        let Some(Open { name, unread: 0 }) = self.open.pop() else {
            return Err(DecodeError::custom("an array or a map is longer than its type"));
        };
        self.name = name;
        Ok(())
    }

    fn skip_field(&mut self) -> Result<()> {
        if !self.is_exact {
            return self.tokens.skip();
        }
        let names = self.open.iter().map(|open| open.name).chain([self.name]);
        let mut path: Vec<_> = names.filter(|name| !name.is_empty()).collect();
        // An element has the name of its array.
        path.dedup();
        Err(DecodeError::Syntax(format!("the field {} needs a later version of overlayd", path.join("."))))
    }
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = DecodeError;

    fn is_human_readable(&self) -> bool {
        false
    }

    // Few types ask for these, so their copies cost little.
    forward_to_deserialize_any! { bool u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 char bytes byte_buf unit }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let value = match self.tokens.next()? {
            Token::Nil => return visitor.visit_unit(),
            Token::Bool(value) => return visitor.visit_bool(value),
            Token::Unsigned(value) => return visitor.visit_u64(value),
            Token::Signed(value) => return visitor.visit_i64(value),
            Token::Float(value) => return visitor.visit_f64(value),
            Token::Text(text) => return visitor.visit_borrowed_str(text),
            Token::Bytes(bytes) => return visitor.visit_borrowed_bytes(bytes),
            Token::Array(length) => self.open(length).and_then(|()| visitor.visit_seq(&mut *self))?,
            Token::Map(length) => self.open(length).and_then(|()| visitor.visit_map(&mut *self))?,
        };
        self.close().map(|()| value)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.tokens.next()? {
            Token::Bytes(bytes) if let Ok(bytes) = bytes.try_into() => {
                visitor.visit_u128(u128::from_be_bytes(bytes))
            }
            other => Err(other.is_not(&visitor)),
        }
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i128(<u128 as serde::Deserialize>::deserialize(self)?.cast_signed())
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.skip_field()?;
        visitor.visit_unit()
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.name = self.text(&"a name")?;
        visitor.visit_borrowed_str(self.name)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let text = self.text(&visitor)?;
        visitor.visit_borrowed_str(text)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.tokens.next_if(Marker::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        match self.tokens.next()? {
            Token::Nil | Token::Array(0) => visitor.visit_unit(),
            other => Err(other.is_not(&visitor)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.open_array(&visitor)?;
        let value = visitor.visit_seq(&mut *self)?;
        self.close()?;
        Ok(value)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.open_map(&visitor)?;
        let value = visitor.visit_map(&mut *self)?;
        self.close()?;
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_map(visitor)
    }

    /// A variant is its name, or a map from its name to its content.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let has_content = self.tokens.next_if(Marker::FixMap(1));
        self.open(0)?;
        let value = visitor.visit_enum(Variant { reader: &mut *self, has_content })?;
        self.close()?;
        Ok(value)
    }
}

impl<'de> SeqAccess<'de> for Reader<'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        if self.advance() { Ok(Some(seed.deserialize(self)?)) } else { Ok(None) }
    }

    fn size_hint(&self) -> Option<usize> {
        self.unread()
    }
}

impl<'de> MapAccess<'de> for Reader<'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(self)
    }

    fn size_hint(&self) -> Option<usize> {
        self.unread()
    }
}

pub(super) struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Reader<'de>> {
        let lacking = || DecodeError::invalid_type(Unexpected::UnitVariant, &"a variant with content");
        self.has_content.then_some(self.reader).ok_or_else(lacking)
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<()> {
        if self.has_content { serde::Deserialize::deserialize(self.reader) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_map(visitor)
    }
}
